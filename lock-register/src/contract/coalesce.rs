//! The optional trait for registers that can acquire and release many keys at once.

use async_trait::async_trait;
use lock_core::Result;

use crate::contract::register::{Found, NewRecord};

/// Extends [`Batches`](crate::Batches) to acquisitions and releases, which gives a provider
/// [`Batch`](lock_core::backend::Batch).
///
/// A batch reads its records with [`read_unlocked`](Self::read_unlocked), replaces the existing
/// ones with [`swap_all`](crate::Batches::swap_all), and creates the others with
/// [`create_all`](Self::create_all). Each call has 1 to
/// [`MAX_BATCH`](lock_core::backend::MAX_BATCH) distinct names, in ascending order.
///
/// The provider coalesces only if the store also declares
/// [record locks](crate::Limits::with_record_locks). Every attempt in an abandoned batch has to be
/// undone with a write, and without record locks those writes could keep a holder from
/// renewing.
///
/// # For implementors
///
/// Once `swap_all` or `create_all` has returned `false`, none of its writes may still be in flight,
/// because the provider reads the records back to learn which ones were written.
#[async_trait]
pub trait Coalesce<V>: Send + Sync {
    /// Performs [`Register::read`](crate::Register::read) for each name, and returns the results in
    /// the same order. The result is `None` if writing that record would block.
    ///
    /// Unlike [`read_all`](crate::Batches::read_all), this tells locked records from missing ones.
    ///
    /// # Errors
    ///
    /// Returns any error from the store.
    async fn read_unlocked(&self, names: &[&str]) -> Result<Vec<Option<Found<V>>>>;

    /// Creates each named record unless it exists, and returns whether **all** were created.
    ///
    /// After `false`, any of the missing records may have been created.
    ///
    /// # Errors
    ///
    /// Returns any error from the store. Its effect is treated as unknown.
    async fn create_all(&self, records: Vec<(String, NewRecord)>) -> Result<bool>;
}
