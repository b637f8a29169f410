//! The crypto provider and the certificates of TLS connections.

#[cfg(feature = "tls-no-provider")]
use lock_core::{__tls::pem, connection::Certificates};
use lock_core::{Result, connection};

/// Makes sure that the process has a crypto provider. The driver cannot be given one, and panics
/// if it finds none.
#[cfg(feature = "tls-no-provider")]
pub(crate) fn require_provider() -> Result<()> {
    lock_core::__tls::install_provider().map(drop).ok_or_else(connection::no_crypto_provider)
}

#[cfg(not(feature = "tls-no-provider"))]
pub(crate) fn require_provider() -> Result<()> {
    let message = connection::tls_not_enabled("lock-redis").to_string();
    Err(lock_core::Error::new(lock_core::ErrorKind::Unsupported, message))
}

/// Converts the certificate files for the driver, which would accept one without certificates.
#[cfg(feature = "tls-no-provider")]
pub(super) fn certificates(files: &Certificates) -> Result<redis::TlsCertificates> {
    let root_cert = pem::roots(files)?.map(|roots| roots.encode());
    let client_tls = pem::identity(files)?.map(|(chain, key)| redis::ClientTlsConfig {
        client_cert: chain.encode(),
        client_key: key.encode(),
    });
    Ok(redis::TlsCertificates { client_tls, root_cert })
}
