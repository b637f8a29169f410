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
    /// Whether to use plain text if the server offers no TLS. An impostor could exploit that, so
    /// verifying its certificate would protect nothing, and is done only if `ca` is set.
    pub(crate) is_optional: bool,
}

impl Tls {
    /// Parses a URL's TLS options, and returns `None` for plain text.
    pub(crate) fn from_options(options: &UrlOptions) -> Result<Option<Self>> {
        let files = options.tls_files()?;
        let has_socket = options.get("socket").is_some();

        match options.tls_mode()?.unwrap_or(TlsMode::Disable) {
            TlsMode::Disable if files.is_empty() => Ok(None),
            TlsMode::Disable => Err(Error::misconfigured(
                "`ca`, `cert` and `key` require TLS; add `sslmode=require`",
            )),
            TlsMode::Prefer if has_socket => Ok(None),
            _ if has_socket => {
                Err(Error::misconfigured("TLS is not used over a Unix `socket`; remove `sslmode`"))
            }
            TlsMode::Prefer if cfg!(not(feature = "tls-no-provider")) && files.is_empty() => {
                tracing::warn!("`sslmode=prefer`: this build has no TLS; using plain text");
                Ok(None)
            }
            _ if cfg!(not(feature = "tls-no-provider")) => {
                Err(connection::tls_not_enabled("lock-mysql"))
            }
            mode => Ok(Some(Self { files, is_optional: mode == TlsMode::Prefer })),
        }
    }

    #[cfg(not(feature = "tls-no-provider"))]
    #[allow(clippy::unused_self, reason = "the signature is the same with and without TLS")]
    pub(crate) fn apply(&self, _: &Opts, _: &Certificates) -> Result<Opts> {
        Err(connection::tls_not_enabled("lock-mysql"))
    }

    /// Returns `server` with TLS enabled, given the current contents of the files.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn apply(&self, server: &Opts, contents: &Certificates) -> Result<Opts> {
        use mysql_async::{ClientIdentity, OptsBuilder, SslOpts};

        let is_unverified = self.is_optional && contents.ca().is_none();
        if is_unverified {
            tracing::warn!(
                "`sslmode=prefer`: the server's certificate is not verified without `ca`"
            );
        }

        let roots = match contents.ca() {
            Some(ca) => vec![self.check_ca(ca)?.to_vec().into()],
            None if is_unverified => Vec::new(),
            None => lock_core::__transport::tls::system_roots()
                .map(|root| root.to_vec().into())
                .collect(),
        };
        let identity = contents.client().map(|(certificate, key)| {
            ClientIdentity::new(certificate.to_vec().into(), key.to_vec().into())
        });

        let tls = SslOpts::default()
            .with_root_certs(roots)
            .with_disable_built_in_roots(contents.ca().is_some())
            .with_danger_accept_invalid_certs(is_unverified)
            .with_client_identity(identity);
        Ok(OptsBuilder::from_opts(server.clone()).ssl_opts(tls).into())
    }

    /// The driver treats anything that is not PEM as DER, and then blames the server.
    #[cfg(feature = "tls-no-provider")]
    fn check_ca<'a>(&self, ca: &'a [u8]) -> Result<&'a [u8]> {
        let is_der = ca.starts_with(&[0x30]);
        if is_der || String::from_utf8_lossy(ca).contains("BEGIN CERTIFICATE") {
            return Ok(ca);
        }
        // Inline PEM text is left out, since it may be a private key.
        let path = self.files.ca.as_deref().map(std::path::Path::to_string_lossy);
        let path = path.filter(|path| !path.contains("-----BEGIN")).unwrap_or("…".into());
        let message = format!("the `ca` file `{path}` has no certificate; use a PEM file");
        Err(Error::misconfigured(message))
    }
}

/// Makes sure that the process has a default crypto provider. The driver cannot be given one, and
/// may panic if there is none.
#[allow(clippy::unnecessary_wraps, reason = "it can fail only with `tls-no-provider`")]
pub(crate) fn ensure_crypto_provider() -> Result<()> {
    #[cfg(feature = "tls-no-provider")]
    lock_core::__transport::tls::install_provider().ok_or_else(connection::no_crypto_provider)?;
    Ok(())
}
