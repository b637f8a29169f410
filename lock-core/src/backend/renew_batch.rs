//! The optional trait of stores that renew many leases in one request.

use async_trait::async_trait;

use super::{Claim, Grant};
use crate::error::Result;
use crate::value::LockKey;

/// The largest number of claims in one call of [`RenewBatch::renew_batch`].
///
/// A batch of this size saves 98 % of the requests. A larger one would save little more, and would
/// keep other requests waiting for longer.
pub const MAX_BATCH: usize = 64;

/// Renews many leases in one request (law T3).
///
/// A batch only confirms. Core renews each claim that it leaves unconfirmed with
/// [`Lock::renew`](super::Lock::renew), at once. That request finds the loss or the error of this
/// one claim.
///
/// # Examples
///
/// ```
/// use lock_core::LockProvider;
/// use lock_core::backend::Claim;
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = lock_memory::MemoryProvider::new();
/// let ttl = Duration::from_secs(30);
/// let (held, free) = (Claim::mint("device/1", ttl)?, Claim::mint("device/2", ttl)?);
/// let _ = provider.lock(held.clone()).try_acquire().await?;
///
/// let batches = provider.as_renew_batch().expect("this store can");
/// let answers = batches.renew_batch(&[held, free]).await?;
/// assert!(matches!(answers[..], [Some(_), None]));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait RenewBatch: Send + Sync {
    /// Sets the remaining time of each lease to the ttl of its claim, if its owner still holds it.
    ///
    /// # For implementors
    ///
    /// There are 1 to [`MAX_BATCH`] claims, all of one [group](Self::group). They may differ in
    /// mode and ttl. Several of them may have one key, or one owner. Return one answer for each, in
    /// their order:
    ///
    /// | the claim | answer | effect |
    /// |---|---|---|
    /// | holds its key | its grant | that of [`Lock::renew`](super::Lock::renew), and as durable |
    /// | does not hold its key | `None` | none |
    /// | meets an error, or would make the others wait | `None` | it may have been renewed |
    ///
    /// Each renewal is one atomic step. The batch need not be one. It may be repeated.
    ///
    /// # Errors
    ///
    /// Those of the whole request. [`Unavailable`](crate::ErrorKind::Unavailable) counts as a
    /// failed renewal of each claim. After any other error, core renews each claim alone. The
    /// effect is *not applied* only if no lease has changed.
    ///
    /// # Cancel safety
    ///
    /// As for [`Lock`](super::Lock). Any of the leases may have been renewed.
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>>;

    /// Returns the group of a key, without any I/O. Only keys of one group share a batch.
    ///
    /// A store with shards returns the shard. So a shard that hangs delays no lease of another one.
    fn group(&self, _key: &LockKey) -> u64 {
        0
    }
}
