//! Provider configuration, which comes from a URL.

use std::fmt;

use lock_cloud::Settings;
use lock_core::backend::ProviderUrl;
use lock_core::{Error, Result};

use crate::clouds::{self, Cloud};

/// The longest path. An object's whole name can have 1,024 bytes, and a record's takes 257.
const MAX_PATH: usize = 750;

/// The longest segment of a path, since some servers make a directory of each.
const MAX_SEGMENT: usize = 255;

/// How the clouds' host names end. Their consoles show those more often than a bucket's own URL.
const HOSTS: [&str; 3] = [".amazonaws.com", ".core.windows.net", ".googleapis.com"];

/// Configuration for an [`ObjectStoreProvider`](crate::ObjectStoreProvider).
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_object_store as object_store; }
/// use leasehold::backend::ProviderUrl;
/// use leasehold::object_store::ObjectStoreConfig;
///
/// # #[cfg(feature = "s3")]
/// let config = ObjectStoreConfig::from_url(&ProviderUrl::parse("s3://my-bucket/locks")?)?;
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone)]
#[must_use = "a configuration does nothing until it is passed to `connect`"]
pub struct ObjectStoreConfig {
    pub(crate) cloud: Cloud,
    pub(crate) bucket: String,
    /// What the names of all objects start with. It is empty, or ends with `/`.
    pub(crate) path: String,
    pub(crate) settings: Settings,
}

impl ObjectStoreConfig {
    /// Parses a URL of the form `s3://bucket[/path]`, `az://container[/path]` or
    /// `gs://bucket[/path]`.
    ///
    /// All take the options `endpoint`, `prefix`, `queue`, `poll_interval`, `skew`, `ca` and
    /// `connect_timeout`. S3 also has `region`, `profile`, `path_style` and `write_interval`, and
    /// Azure has `account`. Other settings come from the cloud's usual variables and files.
    ///
    /// On Azure and Google Cloud, the password from the URL's
    /// [credential source](ProviderUrl::with_credentials) is used as a bearer token.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL is invalid, or if
    /// its cloud's feature is not enabled.
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let (cloud, settings) = clouds::parse(url)?;
        settings.check()?;

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let bucket = match url.hosts() {
            [(name, None)] if name.len() >= 3 && name.bytes().all(is_allowed) => name,
            _ => {
                return Err(Error::misconfigured(format!(
                    "expected the name of one {} and no host, as in `{}://my-name/locks`; for \
                     another server, add `?endpoint=http://localhost:9000`",
                    cloud.dialect().bucket,
                    url.scheme(),
                )));
            }
        };

        // No cloud has names with capitals, and a host name would ignore them anyway.
        let bucket = bucket.to_ascii_lowercase();
        if HOSTS.iter().any(|domain| bucket.ends_with(domain)) {
            return Err(Error::misconfigured(format!(
                "write the name of the {}, not its host name, as in `{}://my-name/locks`",
                cloud.dialect().bucket,
                url.scheme(),
            )));
        }

        let config = Self { cloud, bucket, path: normalize(&url.path())?, settings };
        config.cloud.check(&config).map(|()| config)
    }
}

/// Gives each spelling of a path the same form, so that all of them name the same locks.
fn normalize(path: &str) -> Result<String> {
    let segments = Vec::from_iter(path.split('/').filter(|it| !matches!(*it, "" | ".")));
    let path: String = segments.iter().flat_map(|segment| [segment, "/"]).collect();

    // Azure drops a dot at the end of a segment, and reads a backslash as a slash.
    let is_ambiguous = |segment: &&str| {
        segment.ends_with('.') || segment.contains(['\\', char::REPLACEMENT_CHARACTER])
    };
    if segments.iter().any(is_ambiguous) || path.contains(char::is_control) {
        return Err(Error::misconfigured(
            "invalid path; it must be UTF-8 without control characters and backslashes, and no \
             segment may end with a dot",
        ));
    }

    if path.len() > MAX_PATH || segments.iter().any(|segment| segment.len() > MAX_SEGMENT) {
        return Err(Error::misconfigured(format!(
            "the path is too long; it can have {MAX_PATH} bytes, and each segment {MAX_SEGMENT}"
        )));
    }

    Ok(path)
}

impl fmt::Debug for ObjectStoreConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectStoreConfig")
            .field("bucket", &self.bucket)
            .field("path", &self.path)
            .field("prefix", &self.settings.prefix)
            .finish_non_exhaustive()
    }
}
