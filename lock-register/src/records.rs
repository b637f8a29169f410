//! The optional trait of a register that can list its records.

use async_trait::async_trait;
use lock_core::Result;

use crate::time::Time;

/// Lists records by their names. With it, a store has
/// [`Capability::List`](lock_core::Capability::List).
#[async_trait]
pub trait Records: Send + Sync {
    /// Returns records whose names begin with `prefix` and come after `after` in byte order: the
    /// first ones, at most a thousand or so. None at all means that there are no more.
    ///
    /// # Errors
    ///
    /// Any. Listing changes nothing.
    async fn records(&self, prefix: &str, after: &str) -> Result<Listed>;
}

/// Answers [`Records::records`].
#[derive(Clone)]
pub struct Listed {
    /// Each name with its record, in the order of the names.
    pub records: Vec<(String, Vec<u8>)>,
    /// What the clocks of the store show.
    pub time: Time,
}

impl std::fmt::Debug for Listed {
    /// Leaves the records out, because they have owner tokens.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<_> = self.records.iter().map(|(name, _)| name).collect();
        f.debug_struct("Listed").field("names", &names).field("time", &self.time).finish()
    }
}
