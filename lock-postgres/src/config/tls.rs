//! TLS settings, and the connector that implements them.

use lock_core::connection::{TlsFiles, TlsMode};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

#[cfg(feature = "tls-no-provider")]
pub(crate) use enabled::connector;

/// The TLS settings that the driver's `Config` does not cover.
#[derive(Clone, Default)]
pub(crate) struct Tls {
    pub(crate) files: TlsFiles,
    /// Whether `ca` adds to the system's roots instead of replacing them, as `PGSSLROOTCERT` does.
    pub(crate) keeps_system_roots: bool,
    /// Whether the user asked for `prefer`. The driver's `Config` cannot tell, since that is its
    /// default.
    pub(crate) is_preferred: bool,
    /// Whether the user asked for `verify-full`, so that even a pinned certificate must be for the
    /// host.
    pub(crate) checks_pinned_name: bool,
    /// The application's own configuration, which replaces `files`.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) custom: Option<tokio_postgres_rustls::MakeRustlsConnect>,
}

impl Tls {
    /// Returns the mode for connections to `server`.
    pub(crate) fn mode(&self, server: &Config) -> TlsMode {
        match server.get_ssl_mode() {
            SslMode::Require => TlsMode::Require,
            SslMode::Prefer if is_socket(server) => TlsMode::Disable,
            SslMode::Prefer if self.is_preferred => TlsMode::Prefer,
            #[cfg(feature = "tls-no-provider")]
            SslMode::Prefer if self.custom.is_some() => TlsMode::Require,
            _ => TlsMode::Disable,
        }
    }
}

/// Returns whether `server` is reached only through Unix sockets, where PostgreSQL offers no TLS.
pub(crate) fn is_socket(server: &Config) -> bool {
    server.get_hostaddrs().is_empty()
        && !server.get_hosts().iter().any(|host| matches!(host, Host::Tcp(_)))
}

#[cfg(not(feature = "tls-no-provider"))]
pub(crate) fn connector(
    _: &Tls,
    mode: TlsMode,
    _: &lock_core::connection::Certificates,
) -> lock_core::Result<tokio_postgres::NoTls> {
    match mode {
        TlsMode::Require => Err(lock_core::connection::tls_not_enabled("lock-postgres")),
        _ => Ok(tokio_postgres::NoTls),
    }
}

#[cfg(feature = "tls-no-provider")]
mod enabled {
    use std::sync::{Arc, Once};

    use lock_core::__transport::tls as setup;
    use lock_core::Result;
    use lock_core::connection::{Certificates, TlsMode, no_crypto_provider};
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
    use rustls::crypto::{self, CryptoProvider};
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
    use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
    use tokio_postgres_rustls::MakeRustlsConnect;

    use super::Tls;
    use crate::config::host_name;

    /// Returns the connector for the current contents of the certificate files.
    pub(crate) fn connector(
        tls: &Tls,
        mode: TlsMode,
        files: &Certificates,
    ) -> Result<MakeRustlsConnect> {
        match &tls.custom {
            Some(custom) => Ok(custom.clone()),
            None => files.connector(|files| build(tls, mode, files).map(MakeRustlsConnect::new)),
        }
    }

    fn build(tls: &Tls, mode: TlsMode, files: &Certificates) -> Result<ClientConfig> {
        let provider = setup::provider().ok_or_else(no_crypto_provider)?;

        let pinned = setup::certificates("ca", files.ca().unwrap_or_default())?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pinned.clone());
        if files.ca().is_none() || tls.keeps_system_roots {
            roots.add_parsable_certificates(setup::system_roots());
        }
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        let webpki = webpki.build().ok();

        let is_optional = mode == TlsMode::Prefer && files.ca().is_none();
        if webpki.is_none() && !is_optional {
            return Err(setup::no_roots());
        }

        let verifier = Verifier {
            webpki,
            pinned,
            checks_pinned_name: tls.checks_pinned_name,
            is_optional,
            warning: Once::new(),
            provider: provider.clone(),
        };
        let builder = setup::builder(provider)?.dangerous();
        setup::identify(
            builder.with_custom_certificate_verifier(Arc::new(verifier)),
            files.client(),
        )
    }

    /// Verifies certificates as rustls does, with two exceptions.
    #[derive(Debug)]
    struct Verifier {
        /// `None` if there are no roots.
        webpki: Option<Arc<WebPkiServerVerifier>>,
        /// The certificates in `ca`. A server may present one of them, which rustls would reject if
        /// it is self-signed. The handshake still proves that the server has the key.
        pinned: Vec<CertificateDer<'static>>,
        checks_pinned_name: bool,
        /// Whether a failed verification is only logged, as for `prefer` without `ca`. An impostor
        /// could simply decline TLS in that mode, so rejecting it would protect nothing.
        is_optional: bool,
        warning: Once,
        provider: Arc<CryptoProvider>,
    }

    impl ServerCertVerifier for Verifier {
        fn verify_server_cert(
            &self,
            server: &CertificateDer<'_>,
            intermediates: &[CertificateDer<'_>],
            name: &ServerName<'_>,
            ocsp: &[u8],
            now: UnixTime,
        ) -> Result<ServerCertVerified, rustls::Error> {
            let verified = match &self.webpki {
                _ if self.pinned.contains(server) => {
                    if self.checks_pinned_name && !host_name::is_for(server, &name.to_str()) {
                        return Err(rustls::CertificateError::NotValidForName.into());
                    }
                    Ok(ServerCertVerified::assertion())
                }
                Some(webpki) => webpki.verify_server_cert(server, intermediates, name, ocsp, now),
                None => Err(rustls::CertificateError::UnknownIssuer.into()),
            };

            match verified {
                Err(error) if self.is_optional => {
                    let message = "`sslmode=prefer`: the server's certificate is not verified";
                    self.warning.call_once(|| tracing::warn!(%error, "{message}"));
                    Ok(ServerCertVerified::assertion())
                }
                verified => verified,
            }
        }

        fn verify_tls12_signature(
            &self,
            message: &[u8],
            server: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            crypto::verify_tls12_signature(message, server, signed, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            server: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            crypto::verify_tls13_signature(message, server, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    }
}
