//! The setup of rustls: its crypto provider, root certificates and client certificate. It is not
//! public API, and can change in any release.

pub mod pem;

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use crate::connection::Certificates;
use crate::error::{Error, Result};

/// Returns the process's crypto provider, or else ring if a store's `tls` feature has enabled it.
pub fn provider() -> Option<Arc<CryptoProvider>> {
    CryptoProvider::get_default().cloned().or_else(|| ring().map(Arc::new))
}

/// Like [`provider`], for a driver that only uses the process's provider, and panics without one.
pub fn install_provider() -> Option<&'static CryptoProvider> {
    if CryptoProvider::get_default().is_none() {
        // This fails only if another thread was faster.
        let _ = ring()?.install_default();
    }
    CryptoProvider::get_default().map(Arc::as_ref)
}

#[allow(clippy::unnecessary_wraps, reason = "it depends on a feature")]
#[allow(deprecated, reason = "rustls prefers aws-lc, which `tls-no-provider` allows")]
fn ring() -> Option<CryptoProvider> {
    #[cfg(feature = "__ring")]
    return Some(rustls::crypto::ring::default_provider());
    #[cfg(not(feature = "__ring"))]
    None
}

/// Starts a client configuration.
///
/// # Errors
///
/// Fails if the provider supports no safe protocol version.
pub fn builder(
    provider: Arc<CryptoProvider>,
) -> Result<ConfigBuilder<ClientConfig, WantsVerifier>> {
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::misconfigured("unusable crypto provider").with_source(error))
}

/// Completes a configuration with the client's certificate and key, if `files` has them.
///
/// # Errors
///
/// Fails if either is unusable, or if they do not belong together.
pub fn identify(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    files: &Certificates,
) -> Result<ClientConfig> {
    let Some((chain, key)) = pem::identity(files)? else {
        return Ok(builder.with_no_client_auth());
    };
    let key = key.into_key().ok_or_else(|| Error::misconfigured("the key in `key` is damaged"))?;
    builder.with_client_auth_cert(chain.into_certificates(), key).map_err(|error| {
        let cause = error.to_string();
        let message = if cause.contains("UnsupportedCertVersion") {
            "the certificate in `cert` is X.509 version 1; reissue it with extensions"
        } else if cause.contains("failed to parse private key") {
            "the type of `key` is not supported; use RSA, Ed25519, or the curve P-256 or P-384"
        } else {
            "`cert` must contain a certificate in PEM that matches `key`"
        };
        Error::misconfigured(message).with_source(error)
    })
}

/// Returns the roots in `ca`, or the system's if that is not set.
///
/// # Errors
///
/// Fails if there is no usable root.
pub fn roots(files: &Certificates) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    match pem::roots(files)? {
        Some(ca) => roots.add_parsable_certificates(ca.into_certificates()),
        None => roots.add_parsable_certificates(system_roots()),
    };
    if roots.is_empty() { Err(no_roots()) } else { Ok(roots) }
}

/// Loads the system's root certificates, except those that rustls cannot parse.
pub fn system_roots() -> impl Iterator<Item = CertificateDer<'static>> {
    let roots = rustls_native_certs::load_native_certs().certs.into_iter();
    roots.filter(|root| RootCertStore::empty().add(root.clone()).is_ok())
}

/// Returns the error for a configuration that could verify no server.
pub fn no_roots() -> Error {
    let message = "found no root certificate to verify the server with; set `ca` to a PEM file";
    Error::misconfigured(message)
}
