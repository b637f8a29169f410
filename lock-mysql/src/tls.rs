//! TLS configuration.

use lock_core::backend::UrlOptions;
use lock_core::connection::{self, Certificates, TlsFiles, TlsMode};
use lock_core::{Error, Result};
use mysql_async::Opts;

/// The TLS settings of a URL. They become driver options only when a connection is opened, because
/// the files may change.
#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) files: TlsFiles,
    /// The mode in the URL. The default is like `prefer`, but needs no crypto provider.
    pub(crate) asked: Option<TlsMode>,
}

impl Tls {
    /// Parses a URL's TLS options, and returns `None` for plain text.
    pub(crate) fn from_options(options: &UrlOptions) -> Result<Option<Self>> {
        let files = options.tls_files()?;
        let has_socket = options.get("socket").is_some();
        let has_tls = cfg!(feature = "tls-no-provider");

        match options.tls_mode()? {
            None | Some(TlsMode::Disable) if !files.is_empty() => Err(Error::misconfigured(
                "`ca`, `cert` and `key` require TLS; add `sslmode=require`",
            )),
            Some(TlsMode::Disable) => Ok(None),
            None | Some(TlsMode::Prefer) if has_socket => Ok(None),
            _ if has_socket => {
                Err(Error::misconfigured("TLS is not used over a Unix `socket`; remove `sslmode`"))
            }
            asked if has_tls => Ok(Some(Self { files, asked })),
            None => Ok(None),
            Some(TlsMode::Prefer) if files.is_empty() => {
                tracing::warn!("`sslmode=prefer`: this build has no TLS; using plain text");
                Ok(None)
            }
            Some(_) => Err(connection::tls_not_enabled("lock-mysql")),
        }
    }

    /// Returns whether the mode is `require`, which verifies the certificate even without `ca`.
    pub(crate) fn is_strict(&self) -> bool {
        self.asked == Some(TlsMode::Require)
    }

    /// Returns whether to use plain text if TLS does not work with the server.
    pub(crate) fn is_optional(&self) -> bool {
        !self.is_strict() && self.files.is_empty()
    }

    #[cfg(not(feature = "tls-no-provider"))]
    #[allow(clippy::unused_self, reason = "the signature is the same with and without TLS")]
    pub(crate) fn apply(&self, _: &Opts, _: &Certificates) -> Result<Opts> {
        Err(connection::tls_not_enabled("lock-mysql"))
    }

    /// Returns `server` with TLS enabled, given the current contents of the files.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn apply(&self, server: &Opts, contents: &Certificates) -> Result<Opts> {
        use lock_core::__tls::{self as tls, pem};
        use mysql_async::{ClientIdentity, OptsBuilder, SslOpts};

        // Verifying a certificate protects nothing if an impostor could decline TLS.
        let is_unverified = !self.is_strict() && contents.ca().is_none();
        let roots = match pem::roots(contents)? {
            Some(ca) => vec![ca.encode().into()],
            None if is_unverified => Vec::new(),
            None => tls::system_roots().map(|root| root.to_vec().into()).collect(),
        };
        let identity = pem::identity(contents)?
            .map(|(chain, key)| ClientIdentity::new(chain.encode().into(), key.encode().into()));

        let tls = SslOpts::default()
            .with_root_certs(roots)
            .with_disable_built_in_roots(contents.ca().is_some())
            .with_danger_accept_invalid_certs(is_unverified)
            .with_client_identity(identity);
        Ok(OptsBuilder::from_opts(server.clone()).ssl_opts(tls).into())
    }
}

/// Makes sure that the process has a default crypto provider. The driver cannot be given one, and
/// may panic if there is none.
#[allow(clippy::unnecessary_wraps, reason = "it can fail only with `tls-no-provider`")]
pub(crate) fn ensure_crypto_provider() -> Result<()> {
    #[cfg(feature = "tls-no-provider")]
    lock_core::__tls::install_provider().ok_or_else(connection::no_crypto_provider)?;
    Ok(())
}
