//! TLS, with certificates that are always verified.

use lock_core::Result;

use crate::config::Certificates;
use crate::error::misconfigured;

#[cfg(not(feature = "tls"))]
pub(crate) fn tls(_: &Certificates) -> Result<tokio_postgres::NoTls> {
    Err(misconfigured("TLS requires the `tls` feature of `leasehold` or `lock-postgres`"))
}

#[cfg(feature = "tls")]
pub(crate) use verified::tls;

#[cfg(feature = "tls")]
mod verified {
    use std::path::Path;
    use std::sync::Arc;

    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem};
    use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
    use tokio_postgres_rustls::MakeRustlsConnect;

    use super::{Certificates, Result, misconfigured};

    /// Creates the TLS connector.
    pub(crate) fn tls(given: &Certificates) -> Result<MakeRustlsConnect> {
        let known = given.ca.as_deref().map(|file| certificates("ca", file)).transpose()?;
        let mut roots = RootCertStore::empty();
        let trusted =
            known.clone().unwrap_or_else(|| rustls_native_certs::load_native_certs().certs);
        if roots.add_parsable_certificates(trusted).0 == 0 {
            return Err(misconfigured("there is no root certificate to verify the server against"));
        }
        let cannot = |error: Error| misconfigured("TLS cannot be set up").with_source(error);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let usual =
            WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
        let usual = usual.build().map_err(|error| cannot(Error::General(error.to_string())))?;
        let verifier = Verifier { usual, known: known.unwrap_or_default() };
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(cannot)?
            .dangerous() // the verifier is ours
            .with_custom_certificate_verifier(Arc::new(verifier));
        let client = match &given.client {
            None => client.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = certificates("cert", certificate)?;
                let key = PrivateKeyDer::from_pem_file(key)
                    .map_err(|error| unreadable("key", key, error))?;
                client.with_client_auth_cert(chain, key).map_err(|error| {
                    let message = match error.to_string().contains("UnsupportedCertVersion") {
                        true => {
                            "the certificate in `cert` has the outdated version 1; make a new one, with \
                             extensions"
                        }
                        false => "`cert` and `key` do not fit together",
                    };
                    misconfigured(message).with_source(error)
                })?
            }
        };
        Ok(MakeRustlsConnect::new(client))
    }

    fn certificates(name: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>> {
        let all = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
        all.map_err(|error| unreadable(name, file, error))
    }

    fn unreadable(name: &str, file: &Path, error: pem::Error) -> lock_core::Error {
        let file = file.display();
        misconfigured(format!("the file `{file}` in `{name}` cannot be read")).with_source(error)
    }

    /// Verifies a server as usual, and also accepts one whose own certificate is in `ca`. Only that
    /// server has the key for it. `rustls` itself refuses a certificate that has signed itself.
    #[derive(Debug)]
    struct Verifier {
        usual: Arc<WebPkiServerVerifier>,
        known: Vec<CertificateDer<'static>>,
    }

    impl ServerCertVerifier for Verifier {
        fn verify_server_cert(
            &self,
            server: &CertificateDer<'_>,
            intermediates: &[CertificateDer<'_>],
            name: &ServerName<'_>,
            ocsp: &[u8],
            now: UnixTime,
        ) -> Result<ServerCertVerified, Error> {
            if self.known.contains(server) {
                return Ok(ServerCertVerified::assertion());
            }
            self.usual.verify_server_cert(server, intermediates, name, ocsp, now)
        }

        fn verify_tls12_signature(
            &self,
            message: &[u8],
            server: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.usual.verify_tls12_signature(message, server, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            server: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.usual.verify_tls13_signature(message, server, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.usual.supported_verify_schemes()
        }
    }
}
