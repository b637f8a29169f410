//! TLS settings, independent of any TLS library.

use std::any::Any;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::__private::without_settings;
use crate::error::{Error, Result};

/// Whether connections use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// Plain text.
    Disable,
    /// TLS if it works with the server, and otherwise plain text. The certificate is not verified,
    /// since an impostor could decline TLS anyway. Setting `ca` or `cert` rules out plain text, and
    /// `ca` is verified against. A store whose protocol cannot negotiate TLS rejects this mode.
    Prefer,
    /// TLS only, with the certificate and host name verified.
    Require,
}

impl TlsMode {
    /// Parses the value of the option or environment variable `name`.
    ///
    /// Case is ignored, and `_` is equivalent to `-`.
    ///
    /// | mode | spellings |
    /// |---|---|
    /// | `Disable` | `disable`, `disabled`, `false`, `0`, and `allow`, which sqlx also treats as plain text |
    /// | `Prefer` | `prefer`, `preferred` |
    /// | `Require` | `require`, `required`, `verify-ca`, `verify-full`, `verify-identity`, `strict`, `true`, `1` |
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](crate::ErrorKind::Misconfigured) for any other value.
    pub fn parse(name: &str, value: &str) -> Result<Self> {
        match &*value.to_lowercase().replace('_', "-") {
            "disable" | "disabled" | "false" | "0" | "allow" => Ok(Self::Disable),
            "prefer" | "preferred" => Ok(Self::Prefer),
            "require" | "required" | "verify-ca" | "verify-full" | "verify-identity" | "strict"
            | "true" | "1" => Ok(Self::Require),
            _ => Err(Error::misconfigured(format!(
                "invalid value for `{name}`: expected `disable`, `prefer` or `require`; with \
                 `require`, certificates are always verified, against `ca` if that is set"
            ))),
        }
    }
}

/// The paths of a connection's certificate files.
///
/// As in sqlx, a value that starts with `-----BEGIN` is the PEM text itself rather than a path.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsFiles {
    /// The root certificates to trust instead of the store's default ones.
    pub ca: Option<PathBuf>,
    /// The client's certificate chain and its private key.
    pub client: Option<(PathBuf, PathBuf)>,
}

impl TlsFiles {
    /// Returns `true` if no file is set.
    pub fn is_empty(&self) -> bool {
        self.ca.is_none() && self.client.is_none()
    }

    pub(super) fn has_stream(&self) -> bool {
        let client = self.client.iter().flat_map(|(certificate, key)| [certificate, key]);
        self.ca.iter().chain(client).any(|file| is_stream(file))
    }

    /// Reads the files. A [`Login`](super::Login) does this by itself.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](crate::ErrorKind::Misconfigured), naming the option and the path,
    /// if a file cannot be read.
    pub fn read(&self) -> Result<Certificates> {
        let ca = self.ca.as_ref().map(|file| read("ca", file)).transpose()?;
        let client = match &self.client {
            Some((certificate, key)) => Some((read("cert", certificate)?, read("key", key)?)),
            None => None,
        };
        Ok(Certificates { files: self.clone(), ca, client, connector: OnceLock::new() })
    }
}

/// Returns whether `file` is a pipe or a device, where a second read could block forever.
pub(super) fn is_stream(file: &Path) -> bool {
    file.metadata().is_ok_and(|metadata| !metadata.is_file())
}

fn read(option: &str, file: &Path) -> Result<Vec<u8>> {
    if let Some(pem) = inline(file) {
        return Ok(pem.trim().into());
    }
    crate::text::read_file(file).map_err(|error| {
        Error::misconfigured(format!("{} cannot be read", describe(option, file)))
            .with_source(error)
    })
}

fn inline(file: &Path) -> Option<&str> {
    file.to_str().filter(|text| text.contains("-----BEGIN"))
}

/// Names a file in an error, without quoting inline PEM text, which may be a private key.
pub(crate) fn describe(option: &str, file: &Path) -> String {
    match inline(file) {
        Some(_) => format!("the text in `{option}`"),
        None => format!("the `{option}` file `{}`", without_settings(&file.to_string_lossy())),
    }
}

impl fmt::Debug for TlsFiles {
    /// Omits the key, which may be given inline.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_client = self.client.is_some();
        f.debug_struct("TlsFiles").field("ca", &self.ca).field("client", &has_client).finish()
    }
}

/// The contents of [`TlsFiles`], not yet parsed.
pub struct Certificates {
    #[cfg_attr(not(feature = "__tls"), allow(dead_code, reason = "it is for parsing errors"))]
    pub(crate) files: TlsFiles,
    ca: Option<Vec<u8>>,
    client: Option<(Vec<u8>, Vec<u8>)>,
    connector: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl Certificates {
    /// Returns the root certificates.
    pub fn ca(&self) -> Option<&[u8]> {
        self.ca.as_deref()
    }

    /// Returns the client's certificate chain and its private key.
    pub fn client(&self) -> Option<(&[u8], &[u8])> {
        self.client.as_ref().map(|(certificate, key)| (&**certificate, &**key))
    }

    /// Returns the driver's TLS connector, calling `build` only if there is none yet for these
    /// contents. This avoids loading the system's roots for every connection.
    ///
    /// # Errors
    ///
    /// Returns the error from `build`, which is not cached.
    pub fn connector<T: Clone + Send + Sync + 'static>(
        &self,
        build: impl FnOnce(&Self) -> Result<T>,
    ) -> Result<T> {
        if let Some(built) = self.connector.get().and_then(|built| built.downcast_ref::<T>()) {
            return Ok(built.clone());
        }
        let built = build(self)?;
        self.connector.get_or_init(|| Box::new(built.clone()));
        Ok(built)
    }
}

impl PartialEq for Certificates {
    fn eq(&self, other: &Self) -> bool {
        self.ca == other.ca && self.client == other.client
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}
