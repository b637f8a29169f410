//! A store's URL and its components.

mod mistakes;
mod options;
mod parse;
mod query;

use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, OnceLock};

use percent_encoding::percent_decode_str;
use url::Url;

pub use self::options::UrlOptions;
use crate::connection::CredentialSource;
use crate::error::{Error, Result};

/// A parsed store URL.
///
/// A URL may list several comma-separated hosts, for clusters. `Debug` and `Display` show the
/// scheme, hosts and path, but never the user, password or options.
///
/// # Examples
///
/// ```
/// use lock_core::backend::ProviderUrl;
///
/// let url = ProviderUrl::parse("redis://app:s3cret@db-1:6380/2?prefix=app:")?;
/// assert_eq!(url.password().as_deref(), Some("s3cret"));
/// assert_eq!(url.options(&["prefix"])?.get("prefix"), Some("app:"));
/// assert_eq!(format!("{url} {url:?}"), "redis://db-1:6380/2 ProviderUrl(redis://db-1:6380/2)");
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone)]
pub struct ProviderUrl {
    /// The URL with only the first host, and without credentials or options.
    url: Url,
    /// The path and the options as they were written, which shows what the user has escaped.
    written_path: String,
    query: String,
    /// The options whose value had a line break.
    wrapped_options: Vec<String>,
    has_variable: bool,
    has_warned: Arc<OnceLock<()>>,
    username: String,
    password: String,
    hosts: Vec<(String, Option<u16>)>,
    /// Options that the registry removed. The backend never sees them, but errors still list them
    /// as known.
    separated: Vec<String>,
    credential_source: Option<CredentialSource>,
}

impl ProviderUrl {
    /// Returns the scheme, in lower case.
    pub fn scheme(&self) -> &str {
        self.url.scheme()
    }

    /// Returns a copy of the URL with a different scheme.
    pub(crate) fn with_scheme(&self, scheme: &str) -> Result<Self> {
        let rest = self.url.as_str().strip_prefix(self.url.scheme()).unwrap_or_default();
        let url = Url::parse(&format!("{scheme}{rest}")).map_err(|source| {
            Error::misconfigured("the provider URL is malformed").with_source(source)
        })?;
        Ok(Self { url, ..self.clone() })
    }

    /// Returns the hosts and their ports, with IPv6 addresses in brackets. Hosts are
    /// percent-decoded, so a host can be a path, for example to a Unix socket.
    pub fn hosts(&self) -> &[(String, Option<u16>)] {
        &self.hosts
    }

    /// Returns the decoded user name.
    pub fn username(&self) -> Option<String> {
        (!self.username.is_empty()).then(|| self.username.clone())
    }

    /// Returns the decoded password.
    pub fn password(&self) -> Option<String> {
        (!self.password.is_empty()).then(|| self.password.clone())
    }

    /// Returns the source of credentials that replace those in the URL, if there is one.
    ///
    /// A factory passes it to [`Login::with_source`](crate::connection::Login::with_source).
    pub fn credential_source(&self) -> Option<&CredentialSource> {
        self.credential_source.as_ref()
    }

    /// Attaches a source of credentials, which replace those in the URL.
    #[must_use]
    pub fn with_credentials(mut self, source: CredentialSource) -> Self {
        self.credential_source = Some(source);
        self
    }

    /// Returns the decoded path, including its leading slash.
    pub fn path(&self) -> String {
        percent_decode_str(self.url.path()).decode_utf8_lossy().into_owned()
    }
}

/// Percent-decodes a URL component.
fn decoded(what: &str, text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(Cow::into_owned).map_err(|_| {
        Error::misconfigured(format!(
            "{what} in the provider URL is not valid UTF-8 after decoding; write a literal `%` as \
             `%25`"
        ))
    })
}

impl fmt::Display for ProviderUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://", self.url.scheme())?;
        for (n, (host, port)) in self.hosts.iter().enumerate() {
            f.write_str(if n > 0 { "," } else { "" })?;
            f.write_str(&host.replace('/', "%2F"))?;
            if let Some(port) = port {
                write!(f, ":{port}")?;
            }
        }
        f.write_str(self.url.path())
    }
}

impl fmt::Debug for ProviderUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ProviderUrl({self})")
    }
}
