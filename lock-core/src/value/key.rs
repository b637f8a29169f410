//! Lock keys and their limits.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use crate::error::{Error, ErrorKind, Result};

/// The name of a lock.
///
/// Keys are compared byte by byte and never normalized (guarantee K1). `"A"` and `"a"` are
/// different locks, as are the composed and decomposed forms of an accented letter.
///
/// A key is 1 to [`LockKey::MAX_LEN`] bytes of UTF-8 without control characters, which leaves
/// backends free to use those to separate internal keys from user keys.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::LockKey;
///
/// assert_eq!(LockKey::new("invoice/{42}")?.as_str(), "invoice/{42}");
/// assert!(LockKey::new("").unwrap_err().is_invalid());
/// assert!(LockKey::new("line\nbreak").unwrap_err().is_invalid());
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LockKey(Arc<str>);

impl LockKey {
    /// The maximum length of a key, in bytes.
    pub const MAX_LEN: usize = 1024;

    /// Validates and creates a key.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] if `key` is empty, is longer than [`LockKey::MAX_LEN`] bytes,
    /// or contains a control character. The message says which.
    pub fn new(key: impl AsRef<str>) -> Result<Self> {
        let key = key.as_ref();
        let reject = |why: String| Err(Error::new(ErrorKind::Invalid, why));
        if key.is_empty() {
            return reject("the lock key is empty; it must have at least one byte".into());
        }
        if key.len() > Self::MAX_LEN {
            return reject(format!(
                "the lock key has {} bytes; the limit is {}",
                key.len(),
                Self::MAX_LEN
            ));
        }

        // Most keys are printable ASCII, which needs no decoding.
        if !key.bytes().all(|byte| matches!(byte, b' '..=b'~'))
            && let Some((at, c)) = key.char_indices().find(|(_, c)| c.is_control())
        {
            return reject(format!(
                "the lock key has the control character {c:?} at byte {at}; use printable characters"
            ));
        }

        Ok(Self(key.into()))
    }

    /// Returns the key as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the underlying string, so that it can be shared without copying.
    pub(crate) fn as_arc(&self) -> &Arc<str> {
        &self.0
    }
}

impl fmt::Display for LockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for LockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockKey({:?})", &*self.0)
    }
}

/// A key hashes like its string, so a map of keys can be queried with a `&str`.
impl Borrow<str> for LockKey {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for LockKey {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl TryFrom<&str> for LockKey {
    type Error = Error;

    fn try_from(key: &str) -> Result<Self> {
        Self::new(key)
    }
}

impl TryFrom<String> for LockKey {
    type Error = Error;

    fn try_from(key: String) -> Result<Self> {
        Self::new(key)
    }
}

impl TryFrom<&String> for LockKey {
    type Error = Error;

    fn try_from(key: &String) -> Result<Self> {
        Self::new(key)
    }
}

impl From<&LockKey> for LockKey {
    fn from(key: &LockKey) -> Self {
        key.clone()
    }
}

/// Checks the length of a key prefix, in bytes.
pub(crate) fn check_prefix_len(len: usize) -> Result<()> {
    const MAX: usize = 256;
    if len > MAX {
        let message = format!("the key prefix has {len} bytes; the limit is {MAX}");
        return Err(Error::misconfigured(message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers K1, B-L30.
    #[test]
    fn keys_are_byte_exact_and_case_sensitive() {
        let key = |s: &str| LockKey::new(s).unwrap();
        assert_ne!(key("A"), key("a"));
        assert_ne!(key("\u{e9}"), key("e\u{301}"));
        assert_eq!(key(" a b ").as_str(), " a b ");
    }

    /// Covers K1.
    #[test]
    fn rejected_keys_explain_why() {
        let why = |s: &str| LockKey::new(s).unwrap_err().to_string();
        assert!(why("").contains("is empty"));
        assert!(why(&"k".repeat(1 << 20)).contains("1048576 bytes; the limit is 1024"));
        assert!(why("a\nb").contains(r"'\n' at byte 1"));
        assert!(why("a\0b").contains(r"'\0' at byte 1"));
        assert!(why(&"k".repeat(1 << 20)).len() < 200, "the key itself is not repeated");
        assert!(LockKey::new("k".repeat(LockKey::MAX_LEN)).is_ok());
        assert!(LockKey::new("k".repeat(LockKey::MAX_LEN + 1)).is_err());
    }
}
