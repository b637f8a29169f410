//! How the program ends.

use std::fmt;

use leasehold::{Error, ErrorKind};

pub(crate) const USAGE: u8 = 64;
pub(crate) const LOST: u8 = 76;
const DATA: u8 = 65;
pub(crate) const UNAVAILABLE: u8 = 69;
const BUSY: u8 = 75;
const DENIED: u8 = 77;
const CONFIG: u8 = 78;

/// Ends the program with a message and an exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) message: String,
    pub(crate) code: u8,
    /// Somebody else has the lock.
    pub(crate) is_busy: bool,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { message: message.into(), code, is_busy: false }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(USAGE, message)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error.kind() {
            ErrorKind::Contended | ErrorKind::TimedOut => BUSY,
            ErrorKind::Lost => LOST,
            ErrorKind::Denied => DENIED,
            ErrorKind::Misconfigured | ErrorKind::Unsupported => CONFIG,
            ErrorKind::Invalid => USAGE,
            ErrorKind::Foreign | ErrorKind::Corrupt => DATA,
            _ => UNAVAILABLE,
        };
        Self { message: format!("{error:#}"), code, is_busy: code == BUSY }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;
