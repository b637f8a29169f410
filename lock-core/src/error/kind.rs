//! Error categories.

use std::fmt;

/// The category of an [`Error`](crate::Error) (guarantee W3).
///
/// | what to do | kinds |
/// |---|---|
/// | try again later | [`Contended`](Self::Contended), [`TimedOut`](Self::TimedOut), [`Unavailable`](Self::Unavailable) |
/// | fix the configuration of the service or the store | [`Misconfigured`](Self::Misconfigured), [`Denied`](Self::Denied), [`Unsupported`](Self::Unsupported) |
/// | read the value again | [`Conflict`](Self::Conflict) |
/// | fix the request | [`Invalid`](Self::Invalid) |
/// | examine the data in the store | [`Foreign`](Self::Foreign), [`Corrupt`](Self::Corrupt) |
/// | stop the work, or check what it has done | [`Lost`](Self::Lost), [`Cancelled`](Self::Cancelled) |
///
/// # HTTP status
///
/// A service that turns lock errors into HTTP responses can use this mapping:
///
/// | kind | while acquiring | from [`run`](crate::Acquire::run), after the work has started |
/// |---|---|---|
/// | [`Contended`](Self::Contended), [`TimedOut`](Self::TimedOut) | 409: another owner holds the lock | – |
/// | [`Unavailable`](Self::Unavailable) | 503: a retry may help | – |
/// | [`Cancelled`](Self::Cancelled) | 503: a retry may help | 500: the work may be complete, partial or not done |
/// | [`Lost`](Self::Lost) | – | 500: the work may be complete, partial or not done |
/// | all others | 500: the service or its store is misconfigured | – |
///
/// [`Invalid`](Self::Invalid) covers both a bad key and a bad TTL. If the key comes from the HTTP
/// request, validate it first with [`LockKey::new`](crate::LockKey::new) and respond with 400 if
/// that fails.
///
/// For `Retry-After`, round [`Error::remaining`](crate::Error::remaining) up to whole seconds and
/// cap it at a few, since the holder may release the lock long before its lease expires.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// use leasehold::ErrorKind;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
///
/// # let locks = LockClient::new(MemoryProvider::new());
///
/// let _held = locks.lock("invoice/42").acquire().await?;
/// let error = locks.lock("invoice/42").no_wait().acquire().await.unwrap_err();
/// match error.kind() {
///     ErrorKind::Contended | ErrorKind::TimedOut => println!("busy, come back later"),
///     ErrorKind::Unavailable => println!("the store is down"),
///     _ => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another owner holds the key, and waiting is disabled or the retry strategy is exhausted.
    Contended,
    /// Another owner still held the key when the wait timed out.
    TimedOut,
    /// The caller's cancellation token stopped the acquisition or the work passed to `run`.
    Cancelled,
    /// The backend was unreachable or did not respond in time. A retry may help.
    Unavailable,
    /// The lock is no longer held.
    Lost,
    /// The backend denied access, for example because of a wrong password or a missing permission.
    Denied,
    /// A URL, option, name or setting is wrong. Retrying will not help.
    Misconfigured,
    /// The provider lacks a capability that the request needs.
    Unsupported,
    /// A key, TTL, metadata value or token is out of range.
    Invalid,
    /// The key holds data that is not a lock and never expires (guarantee X1).
    Foreign,
    /// The store contains data that no lock could have written, such as a damaged counter.
    Corrupt,
    /// A [fenced value](crate::Lease::set_value) has changed since it was read.
    Conflict,
}

impl ErrorKind {
    /// Returns a short name such as `timed_out`, for use as a metric label. Names are stable across
    /// versions.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Contended => "contended",
            Self::TimedOut => "timed_out",
            Self::Cancelled => "cancelled",
            Self::Unavailable => "unavailable",
            Self::Lost => "lost",
            Self::Denied => "denied",
            Self::Misconfigured => "misconfigured",
            Self::Unsupported => "unsupported",
            Self::Invalid => "invalid",
            Self::Foreign => "foreign",
            Self::Corrupt => "corrupt",
            Self::Conflict => "conflict",
        }
    }
}

impl fmt::Display for ErrorKind {
    /// Writes the [`name`](ErrorKind::name).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers W3.
    #[test]
    fn kind_names_are_distinct_metric_labels() {
        let kinds = [
            ErrorKind::Contended,
            ErrorKind::TimedOut,
            ErrorKind::Cancelled,
            ErrorKind::Unavailable,
            ErrorKind::Lost,
            ErrorKind::Denied,
            ErrorKind::Misconfigured,
            ErrorKind::Unsupported,
            ErrorKind::Invalid,
            ErrorKind::Foreign,
            ErrorKind::Corrupt,
            ErrorKind::Conflict,
        ];

        let names: std::collections::BTreeSet<_> = kinds.map(ErrorKind::name).into();
        assert_eq!(names.len(), kinds.len());
        assert!(names.iter().all(|name| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')));
        assert_eq!(format!("{:>10}|", ErrorKind::Lost), "      lost|");
    }
}
