//! The optional trait for checking a server's configuration.

use async_trait::async_trait;

use crate::error::{Result, Topic};

/// Checks a store's server for settings that endanger locks, such as eviction or asynchronous
/// replication.
///
/// Return a [`Finding::fine`] or a [`Finding::problem`] for each setting. Applications read the
/// findings with [`LockClient::examine`](crate::LockClient::examine), or without a client through
/// [`LockProvider::as_examine`](super::LockProvider::as_examine). `lockctl doctor` shows them too,
/// but it knows only the built-in stores.
///
/// Report only what the server has told you. If a setting is missing, hidden or denied, return a
/// [`Finding::unknown`] that says where to check it, rather than an error.
#[async_trait]
pub trait Examine: Send + Sync {
    /// Reports on the server settings that matter for locking, without changing anything.
    ///
    /// This may make several requests. The client allows 15 request timeouts for all of them.
    ///
    /// # Errors
    ///
    /// Returns any error from the store.
    async fn examine(&self) -> Result<Vec<Finding>>;
}

/// One result of checking a server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// Whether the setting is fine, unknown or a problem.
    pub status: FindingStatus,
    /// What was found, such as `Redis 7.0.15`.
    pub what: String,
    /// For a problem, how it affects locks and how to fix it.
    pub advice: Option<String>,
    #[doc(hidden)]
    pub topic: Option<Topic>,
}

/// The verdict of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FindingStatus {
    /// The setting is harmless.
    Fine,
    /// The setting could not be checked.
    Unknown,
    /// The setting endangers locks, or makes them slow.
    Problem,
}

impl Finding {
    /// Creates a finding for a harmless setting.
    pub fn fine(what: impl Into<String>) -> Self {
        Self { status: FindingStatus::Fine, what: what.into(), advice: None, topic: None }
    }

    /// Creates a finding for a setting that could not be checked.
    pub fn unknown(what: impl Into<String>) -> Self {
        Self { status: FindingStatus::Unknown, ..Self::fine(what) }
    }

    /// Creates a finding that reports a problem.
    pub fn problem(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { status: FindingStatus::Problem, advice: Some(advice.into()), ..Self::fine(what) }
    }

    /// Reports whether a store that negotiates TLS has ended up using it.
    #[doc(hidden)]
    pub fn encryption(is_encrypted: bool) -> Self {
        Self::fine(match is_encrypted {
            true => "the connection is encrypted",
            false => "the connection is not encrypted",
        })
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_topic(self, topic: Option<Topic>) -> Self {
        Self { topic, ..self }
    }
}
