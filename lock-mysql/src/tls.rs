//! TLS configuration.

use lock_core::Result;
use lock_core::backend::UrlOptions;
use mysql_async::OptsBuilder;

use crate::error::misconfigured;

/// Applies a URL's TLS options to the driver options.
pub(crate) fn configure(server: OptsBuilder, options: &UrlOptions) -> Result<OptsBuilder> {
    let client = options.pair("cert", "key")?;
    let mode = options.get("sslmode").map(|mode| mode.to_lowercase().replace('_', "-"));
    match mode.as_deref() {
        None | Some("disable" | "disabled" | "false") => {
            if options.get("ca").is_some() || client.is_some() {
                let message = "`ca`, `cert` and `key` require TLS; add `sslmode=require`";
                return Err(misconfigured(message));
            }
            Ok(server)
        }
        Some("require" | "required" | "verify-ca" | "verify-full" | "verify-identity" | "true") => {
            if options.get("socket").is_some() {
                let message = "TLS is not used over a Unix `socket`; remove `sslmode`";
                return Err(misconfigured(message));
            }
            enable(server, options.get("ca"), client)
        }
        Some(_) => Err(misconfigured(
            "invalid value for `sslmode`: expected `disable` or `require`; modes that fall back to \
             plain text, such as `preferred`, are not supported",
        )),
    }
}

#[cfg(not(feature = "tls"))]
fn enable(_: OptsBuilder, _: Option<&str>, _: Option<(&str, &str)>) -> Result<OptsBuilder> {
    Err(misconfigured("TLS requires the `tls` feature of `leasehold` or `lock-mysql`"))
}

#[cfg(feature = "tls")]
fn enable(
    server: OptsBuilder,
    ca: Option<&str>,
    client: Option<(&str, &str)>,
) -> Result<OptsBuilder> {
    use mysql_async::{ClientIdentity, SslOpts};

    let read = |name: &str, file: &str| {
        std::fs::read(file).map_err(|error| {
            misconfigured(format!("the `{name}` file `{file}` cannot be read")).with_source(error)
        })
    };
    let mut tls = SslOpts::default();
    if let Some(file) = ca {
        let roots = read("ca", file)?;
        // The driver treats anything that is not PEM as DER, and then blames the server.
        let is_der = roots.starts_with(&[0x30]);
        if !is_der && !String::from_utf8_lossy(&roots).contains("BEGIN CERTIFICATE") {
            let message = format!("the `ca` file `{file}` has no certificate; use a PEM file");
            return Err(misconfigured(message));
        }
        tls = tls.with_root_certs(vec![roots.into()]).with_disable_built_in_roots(true);
    }
    if let Some((certificate, key)) = client {
        let identity =
            ClientIdentity::new(read("cert", certificate)?.into(), read("key", key)?.into());
        tls = tls.with_client_identity(Some(identity));
    }
    Ok(server.ssl_opts(tls))
}

/// Installs a default crypto provider, without which `rustls` can panic. Does nothing if the
/// application has already installed one.
#[cfg(feature = "tls")]
pub(crate) fn install_crypto_provider() {
    let _ = rustls::crypto::ring::default_provider().install_default();
}
