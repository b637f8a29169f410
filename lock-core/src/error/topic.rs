//! Marks the errors and findings that `lockctl` acts on, so that it need not search their text.

use std::error::Error as StdError;

use super::Error;

/// What an error or a finding is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Topic {
    /// The store's tables are missing or too old, and `migrate=on` would create them.
    NeedsMigration,
    /// PostgreSQL's schema is out of date.
    OutdatedSchema {
        /// Why it has not been upgraded.
        cause: String,
    },
    /// An object store has failed its probe, so no test lock may be written to it.
    UnsafeServer,
    /// A Kubernetes Role names its Leases, so it allows no test lock.
    NamedLeases,
}

impl Error {
    #[doc(hidden)]
    #[must_use]
    pub fn with_topic(self, topic: Topic) -> Self {
        self.edit(|inner| inner.topic = Some(topic))
    }

    /// Returns the topic of this error, or else of one of its sources.
    #[doc(hidden)]
    pub fn topic(&self) -> Option<&Topic> {
        let chain = std::iter::successors(Some(self as &dyn StdError), |&error| error.source());
        chain
            .filter_map(<dyn StdError>::downcast_ref::<Self>)
            .find_map(|error| error.0.topic.as_ref())
    }
}
