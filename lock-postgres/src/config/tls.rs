//! TLS settings, and the connector that implements them.

use lock_core::connection::{TlsFiles, TlsMode};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};
#[cfg(feature = "tls-no-provider")]
use tokio_postgres_rustls::MakeRustlsConnect;

/// The TLS settings that the driver's `Config` does not cover.
#[derive(Clone, Default)]
pub(crate) struct Tls {
    pub(crate) files: TlsFiles,
    /// Whether `ca` adds to the system's roots instead of replacing them, as `PGSSLROOTCERT` does.
    pub(crate) keeps_system_roots: bool,
    /// Whether the URL or the application named one of `files`, which rules out plain text.
    pub(crate) has_own_files: bool,
    /// Whether the client certificate is from `PGSSLCERT`, although no mode asked for TLS.
    pub(crate) has_optional_client: bool,
    /// The mode in the URL or in `PGSSLMODE`. The driver's `Config` cannot tell `prefer` from its
    /// default.
    pub(crate) asked: Option<TlsMode>,
    /// Whether the user asked for `verify-full`, so that even a pinned certificate must be for the
    /// host.
    pub(crate) checks_pinned_name: bool,
    /// The application's own configuration, which replaces `files`.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) custom: Option<MakeRustlsConnect>,
}

impl Tls {
    /// Returns the mode for connections to `server`.
    pub(crate) fn mode(&self, server: &Config) -> TlsMode {
        match server.get_ssl_mode() {
            SslMode::Require => TlsMode::Require,
            SslMode::Prefer if is_socket(server) => TlsMode::Disable,
            SslMode::Prefer if self.has_own_files => TlsMode::Require,
            #[cfg(feature = "tls-no-provider")]
            SslMode::Prefer if self.custom.is_some() && self.asked != Some(TlsMode::Prefer) => {
                TlsMode::Require
            }
            #[cfg(feature = "tls-no-provider")]
            SslMode::Prefer if self.asked != Some(TlsMode::Disable) => TlsMode::Prefer,
            _ => TlsMode::Disable,
        }
    }

    /// Returns whether the certificate of `server` is accepted without any check. That is so unless
    /// the user asked for more than `prefer`, where an impostor could simply decline TLS.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn is_unverified(&self, server: &Config) -> bool {
        server.get_ssl_mode() != SslMode::Require
            && self.files.ca.is_none()
            && self.custom.is_none()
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
    _: &Config,
    _: &lock_core::connection::Certificates,
) -> lock_core::Result<tokio_postgres::NoTls> {
    Err(lock_core::connection::tls_not_enabled("lock-postgres"))
}

/// Returns the connector for the current contents of the certificate files.
#[cfg(feature = "tls-no-provider")]
pub(crate) fn connector(
    tls: &Tls,
    server: &Config,
    files: &lock_core::connection::Certificates,
) -> lock_core::Result<MakeRustlsConnect> {
    match &tls.custom {
        Some(custom) => Ok(custom.clone()),
        None => files.connector(|files| {
            super::verifier::client_config(tls, server, files).map(MakeRustlsConnect::new)
        }),
    }
}
