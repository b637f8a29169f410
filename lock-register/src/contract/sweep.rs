//! The optional trait for registers that can delete idle records.

use std::fmt;

use async_trait::async_trait;
use lock_core::Result;

use crate::contract::time::Time;

/// Finds and deletes idle records, a few at a time.
///
/// [`RegisterProvider`](crate::RegisterProvider) decides when to sweep, where to start and which
/// records are safe to delete. It makes one call at a time, never from a lock operation, and
/// ignores errors. A store that expires records by itself does not need this trait.
///
/// These methods should not wait long for a lock, or use a connection that is reserved for
/// renewals.
#[async_trait]
pub trait Sweep<V>: Send + Sync {
    /// Examines the first `limit` records whose names follow `after` in byte order, and returns the
    /// idle ones among them.
    ///
    /// A record is idle once the [`keep`](crate::Write::keep) of its last write has elapsed. Also
    /// return records that were written in another [era](Time::era), whose age the store cannot
    /// tell.
    ///
    /// # Errors
    ///
    /// Returns any error from the store.
    async fn scan(&self, after: &str, limit: usize) -> Result<Scanned<V>>;

    /// Deletes each named record if it still has the given version.
    ///
    /// The list has 1 to 64 entries. It is fine to skip a record, for example because it is locked.
    ///
    /// # Errors
    ///
    /// Returns any error from the store.
    async fn delete(&self, records: Vec<(String, V)>) -> Result<()>;

    /// Returns the name of a randomly chosen record, if the store can pick one cheaply.
    ///
    /// A provider's first sweep starts there. Otherwise it guesses a position, and makes up for the
    /// bias with a longer scan.
    ///
    /// # Errors
    ///
    /// Returns any error from the store.
    async fn sample(&self) -> Result<Option<String>> {
        Ok(None)
    }
}

/// The result of [`Sweep::scan`].
#[derive(Clone)]
pub struct Scanned<V> {
    /// The name, version and content of each idle record.
    pub idle: Vec<(String, V, Vec<u8>)>,
    /// The name of the last record examined, idle or not. `None` if there were fewer than `limit`,
    /// which means that the scan reached the end.
    pub next: Option<String>,
    /// The store's clocks. Unused if no record is idle.
    pub time: Time,
}

impl<V> fmt::Debug for Scanned<V> {
    /// Omits the records, which contain owner tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let idle: Vec<_> = self.idle.iter().map(|(name, ..)| name).collect();
        f.debug_struct("Scanned")
            .field("idle", &idle)
            .field("next", &self.next)
            .field("time", &self.time)
            .finish()
    }
}
