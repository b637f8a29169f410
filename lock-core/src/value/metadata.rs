//! Metadata that an owner stores with a lock.

use std::fmt;
use std::sync::Arc;

use crate::__private::is_unprintable;
use crate::error::{Error, ErrorKind, Result};

/// Arbitrary bytes that an owner stores with its lock, typically to say who holds it, such as
/// `"billing@host-3"`.
///
/// **Never put secrets in metadata.** Any process that can inspect the key can read it.
///
/// **Treat metadata that you read as untrusted**, since another process wrote it. `Display` and
/// `Debug` escape unprintable characters.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::Metadata;
///
/// let metadata = Metadata::new("worker-7")?;
/// println!("held by {metadata}");
/// assert!(Metadata::new(vec![0; 100_000]).unwrap_err().is_invalid());
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Metadata(Option<Arc<[u8]>>);

impl Metadata {
    /// The maximum length of metadata, in bytes.
    pub const MAX_LEN: usize = 4096;

    /// Creates metadata from bytes or text.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] if it is longer than [`Metadata::MAX_LEN`].
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self> {
        let bytes = bytes.as_ref();
        if bytes.len() > Self::MAX_LEN {
            return Err(Error::new(
                ErrorKind::Invalid,
                format!("the metadata has {} bytes; the limit is {}", bytes.len(), Self::MAX_LEN),
            ));
        }
        Ok(Self((!bytes.is_empty()).then(|| bytes.into())))
    }

    /// Creates metadata from a stored value, truncating it to [`Metadata::MAX_LEN`].
    ///
    /// Values written by other libraries may exceed the limit.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::Metadata;
    ///
    /// let metadata = Metadata::from_stored(b"another library\x1b[31m");
    /// assert_eq!(metadata.to_string(), r"another library\u{1b}[31m"); // escaped
    /// ```
    pub fn from_stored(stored: &[u8]) -> Self {
        let kept = &stored[..stored.len().min(Self::MAX_LEN)];
        Self((!kept.is_empty()).then(|| kept.into()))
    }

    /// Returns the metadata as bytes.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns `true` if the metadata is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl fmt::Display for Metadata {
    /// Formats the metadata with unprintable characters escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.as_bytes().utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    _ if c.is_ascii() => write!(f, "{}", c.escape_debug())?,
                    _ if is_unprintable(c) => write!(f, "{}", c.escape_unicode())?,
                    _ => write!(f, "{c}")?,
                }
            }
            write!(f, "{}", chunk.invalid().escape_ascii())?;
        }
        Ok(())
    }
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Metadata(\"{self}\")")
    }
}

impl TryFrom<&str> for Metadata {
    type Error = Error;

    fn try_from(bytes: &str) -> Result<Self> {
        Self::new(bytes)
    }
}

impl TryFrom<String> for Metadata {
    type Error = Error;

    fn try_from(bytes: String) -> Result<Self> {
        Self::new(bytes)
    }
}

impl TryFrom<&[u8]> for Metadata {
    type Error = Error;

    fn try_from(bytes: &[u8]) -> Result<Self> {
        Self::new(bytes)
    }
}

impl TryFrom<Vec<u8>> for Metadata {
    type Error = Error;

    fn try_from(bytes: Vec<u8>) -> Result<Self> {
        Self::new(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_metadata_is_escaped_for_display() {
        let bytes = Metadata::from_stored(b"a\x1b[31m\n\xff");
        assert_eq!(bytes.to_string(), r"a\u{1b}[31m\n\xff");
        assert_eq!(Metadata::from_stored(&[b'x'; 9000]).as_bytes().len(), Metadata::MAX_LEN);
    }

    #[test]
    fn words_with_combining_marks_stay_readable() {
        let metadata = Metadata::from_stored("नमस्ते e\u{301}\u{a0}\u{202e}".as_bytes());
        assert_eq!(metadata.to_string(), "नमस्ते e\u{301}\\u{a0}\\u{202e}");
    }
}
