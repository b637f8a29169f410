//! Fenced values and their versions.

use std::fmt;
use std::time::SystemTime;

use super::FencingToken;

/// Identifies one write of a [`FencedValue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ValueVersion {
    /// The fencing token of the lease under which the value was written.
    pub token: FencingToken,
    /// A random number that distinguishes the writes made under one token. It uses all 64 bits.
    pub nonce: u64,
}

impl ValueVersion {
    /// Creates a version from its parts.
    pub const fn new(token: FencingToken, nonce: u64) -> Self {
        Self { token, nonce }
    }
}

/// A small durable value that belongs to a lock key, and outlives the lock.
///
/// `Debug` shows the length of the value, but never its contents.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FencedValue {
    /// The write that produced this value.
    pub version: ValueVersion,
    /// The contents, which may be empty and need not be text.
    pub bytes: Vec<u8>,
}

impl FencedValue {
    /// The maximum length of a value in bytes: 64 KiB.
    pub const MAX_LEN: usize = 64 * 1024;

    /// Creates a value from its parts.
    pub fn new(version: ValueVersion, bytes: impl Into<Vec<u8>>) -> Self {
        Self { version, bytes: bytes.into() }
    }
}

impl fmt::Debug for FencedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FencedValue")
            .field("version", &self.version)
            .field("len", &self.bytes.len())
            .finish()
    }
}

/// The result of reading a key's [`FencedValue`].
///
/// The default is the snapshot of a key without a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueSnapshot {
    /// The value, or `None` if it was never written or has expired.
    pub value: Option<FencedValue>,
    /// The store's wall-clock time during the read, if the store has a clock.
    pub now: Option<SystemTime>,
}

impl ValueSnapshot {
    /// Creates a snapshot from its parts.
    pub const fn new(value: Option<FencedValue>, now: Option<SystemTime>) -> Self {
        Self { value, now }
    }

    /// Returns the contents of the value, if there is one.
    pub fn bytes(&self) -> Option<&[u8]> {
        self.value.as_ref().map(|value| value.bytes.as_slice())
    }

    /// Returns the version of the value, if there is one.
    pub fn version(&self) -> Option<ValueVersion> {
        self.value.as_ref().map(|value| value.version)
    }
}
