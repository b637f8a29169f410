//! Exit codes, which follow `sysexits.h`, and the failures that carry them.

use std::fmt;
use std::time::Duration;

use leasehold::{Error, ErrorKind};
use lock_core::__private::Topic;

pub(crate) const USAGE: u8 = 64;
const DATA: u8 = 65;
pub(crate) const UNAVAILABLE: u8 = 69;
pub(crate) const OS: u8 = 71;
pub(crate) const IO: u8 = 74;
const BUSY: u8 = 75;
pub(crate) const LOST: u8 = 76;
const DENIED: u8 = 77;
const CONFIG: u8 = 78;

/// An error message and the exit code that goes with it.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) message: String,
    pub(crate) code: u8,
    /// Whether the cause is that another owner holds the lock.
    pub(crate) is_busy: bool,
    /// How long the store has asked to be left alone.
    pub(crate) pause: Duration,
    /// Whether running the command again would end in the same way.
    pub(crate) is_final: bool,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            code,
            is_busy: false,
            pause: Duration::ZERO,
            is_final: false,
        }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(USAGE, message)
    }

    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self::new(CONFIG, message)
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

        let mut message = format!("{error:#}");
        // The stores' own advice is aimed at Rust programmers.
        if code == CONFIG && error.topic() == Some(&Topic::NeedsMigration) {
            message += "; from the command line, run `lockctl migrate`";
        }

        Self { is_busy: code == BUSY, pause: error.store_pause(), ..Self::new(code, message) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;
