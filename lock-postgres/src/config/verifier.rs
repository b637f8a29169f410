//! Configures rustls, and verifies the server's certificate as far as the settings ask for.

use std::sync::Arc;

use lock_core::__tls::{self as setup, pem};
use lock_core::Result;
use lock_core::connection::{Certificates, TlsMode, no_crypto_provider};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};

use crate::config::host_name;
use crate::config::tls::Tls;

pub(super) fn client_config(
    tls: &Tls,
    server: &Config,
    files: &Certificates,
) -> Result<ClientConfig> {
    let provider = setup::provider().ok_or_else(no_crypto_provider)?;
    let trust = match tls.is_unverified(server) {
        true => None,
        false => Some(Trust::new(tls, server, files)?),
    };
    let checks_key = trust.is_some() || server.get_channel_binding() == ChannelBinding::Require;
    let verifier = Arc::new(Verifier { trust, checks_key, provider: Arc::clone(&provider) });
    let builder = setup::builder(provider)?.dangerous().with_custom_certificate_verifier(verifier);

    match setup::identify(builder.clone(), files) {
        // The certificate in `PGSSLCERT` may be meant for another client.
        Err(error) if tls.has_optional_client => {
            tracing::debug!(%error, "ignoring `PGSSLCERT` and `PGSSLKEY`");
            Ok(builder.with_no_client_auth())
        }
        config => config,
    }
}

/// The certificates that a server may present.
#[derive(Debug)]
struct Trust {
    roots: RootCertStore,
    /// The certificates in `ca`. A server may present one of them, which rustls would reject if it
    /// is self-signed. The handshake still proves that the server has the key.
    pinned: Vec<CertificateDer<'static>>,
    checks_pinned_name: bool,
    /// Whether other certificates must be for the host. As in libpq, `ca` alone does not ask for
    /// that.
    checks_name: bool,
}

impl Trust {
    fn new(tls: &Tls, server: &Config, files: &Certificates) -> Result<Self> {
        let pinned = match pem::roots(files) {
            Err(error) if tls.keeps_system_roots => {
                tracing::warn!(%error, "ignoring `PGSSLROOTCERT`");
                None
            }
            pinned => pinned?,
        };
        let pinned = pinned.map(pem::Sections::into_certificates).unwrap_or_default();

        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pinned.clone());
        if files.ca().is_none() || tls.keeps_system_roots {
            roots.add_parsable_certificates(setup::system_roots());
        }
        if roots.is_empty() {
            return Err(setup::no_roots());
        }

        Ok(Self {
            roots,
            pinned,
            checks_pinned_name: tls.checks_pinned_name,
            checks_name: server.get_ssl_mode() == SslMode::Require
                || tls.asked == Some(TlsMode::Prefer),
        })
    }
}

#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    trust: Option<Trust>,
    /// Whether the server must prove that it has the certificate's key, on which trust and channel
    /// binding both rely. rustls cannot read the key from a version 1 certificate.
    checks_key: bool,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trust) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        if trust.pinned.contains(server) {
            if trust.checks_pinned_name && !host_name::is_for(server, &name.to_str()) {
                return Err(CertificateError::NotValidForName.into());
            }
            return Ok(ServerCertVerified::assertion());
        }

        let server = ParsedCertificate::try_from(server)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &server,
            &trust.roots,
            intermediates,
            now,
            algorithms,
        )?;
        if trust.checks_name {
            verify_server_name(&server, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if !self.checks_key {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, server, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if !self.checks_key {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, server, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
