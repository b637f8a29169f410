//! The optional trait for acquiring and releasing many keys in one request.

use async_trait::async_trait;

use super::{Busy, Claim, Grant, RenewBatch};
use crate::error::Result;

/// Acquires and releases many keys in one request (guarantee T4).
///
/// The client coalesces acquisitions and releases that are ready at the same moment. This trait
/// extends [`RenewBatch`] and works the same way: batches are formed by
/// [`group`](RenewBatch::group) and [`shard`](RenewBatch::shard), the store confirms the ordinary
/// cases, and the client sends every unconfirmed operation again through its [`Lock`](super::Lock).
///
/// # What the client batches
///
/// Only the first attempt of an exclusive acquisition, and the first release of a lock that this
/// attempt was granted. An owner in a batch has therefore never subscribed or queued, and there is
/// no waiter state to clean up for it. Retries, undos, hand-overs,
/// [`try_acquire_or_listen`](super::Hints::try_acquire_or_listen),
/// [`try_acquire_or_enqueue`](super::Queue::try_acquire_or_enqueue) and the releases of owners that
/// have waited are always sent individually.
///
/// # Examples
///
/// ```
/// use lock_core::LockProvider;
/// use lock_core::backend::{BatchOperation, BatchResponse, Claim};
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = lock_memory::MemoryProvider::new();
/// let ttl = Duration::from_secs(30);
/// let new = Claim::mint("device/1", ttl)?;
/// let unknown = Claim::mint("device/2", ttl)?;
///
/// let batches = provider.as_batch().expect("supported by this store");
/// let operations = [BatchOperation::Acquire(new), BatchOperation::Release(unknown)];
/// let responses = batches.apply_batch(&operations).await?;
/// assert!(matches!(responses[..], [Some(BatchResponse::Granted(_)), None]));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait Batch: RenewBatch {
    /// Applies the operations that the store can complete without delay, and skips the others.
    ///
    /// # For implementors
    ///
    /// A batch has 1 to [`MAX_BATCH`](super::MAX_BATCH) operations, all in the same group. Return
    /// one result per operation, in the same order:
    ///
    /// | result | meaning |
    /// |---|---|
    /// | `Some` | [`try_acquire`](super::Lock::try_acquire) or [`release`](super::Lock::release) would have responded this way, and the effect and durability are the same |
    /// | `None` | the operation was skipped, and **this call did not grant or release its claim** |
    ///
    /// A store must confirm the exclusive acquisition of a free key and the release of a held one,
    /// as long as the key has no waiters and this provider has not recently found it contended. It
    /// may skip anything else, and must skip an operation that would fail, would block the others,
    /// or has no matching [`BatchResponse`]: for example an owner with a tombstone, a release by an
    /// owner that does not hold the key, or a locked row. A skipped operation costs a second round
    /// trip, so confirm held keys and releases that serve a waiter too, if that is cheap.
    ///
    /// * **Atomicity.** Each operation must be atomic, but the batch as a whole need not be.
    /// * **Time.** All members share one timeout, so skip them rather than make more round trips
    ///   than they would need on their own.
    /// * **The same key twice.** The confirmed operations must behave as if they ran one after
    ///   another, in order. It is enough to handle the first for each key and skip the rest.
    /// * **Repeats.** A batch may arrive again after it took effect. A repeated acquisition is
    ///   skipped, or confirmed with the same fencing token and without shortening the lease
    ///   (guarantee E2). A repeated release is skipped, and never affects a later holder.
    /// * **Late arrival.** Check tombstones as `try_acquire` does, because the client undoes a
    ///   cancelled operation while its batch is still in flight (guarantee U1).
    ///
    /// # Errors
    ///
    /// Return an error only if the whole request fails, or if you cannot tell whether an operation
    /// took effect. [`Unavailable`](crate::ErrorKind::Unavailable) counts as a failure of every
    /// operation, while any other error makes the client send each one individually. Set the effect
    /// to `NotApplied` only if no operation was applied.
    ///
    /// # Cancel safety
    ///
    /// See [`Lock`](super::Lock#cancel-safety). Any of the operations may take effect.
    async fn apply_batch(
        &self,
        operations: &[BatchOperation],
    ) -> Result<Vec<Option<BatchResponse>>>;

    /// Returns whether grants take longer than releases. The client then sends releases in separate
    /// batches.
    ///
    /// etcd needs this, because a release takes one round trip there and should not wait for the
    /// two of an acquisition. This is not public API.
    #[doc(hidden)]
    fn has_slow_grants(&self) -> bool {
        false
    }
}

/// One operation in a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOperation {
    /// Like [`Lock::try_acquire`](super::Lock::try_acquire).
    Acquire(Claim),
    /// Like [`Lock::release`](super::Lock::release).
    Release(Claim),
}

impl BatchOperation {
    /// Returns the claim that the operation is for.
    pub fn claim(&self) -> &Claim {
        let (Self::Acquire(claim) | Self::Release(claim)) = self;
        claim
    }

    /// Returns the same operation for another claim, for decorators that map keys.
    #[must_use]
    pub fn with_claim(&self, claim: Claim) -> Self {
        match self {
            Self::Acquire(_) => Self::Acquire(claim),
            Self::Release(_) => Self::Release(claim),
        }
    }
}

/// The response to an operation that a [`Batch`] confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchResponse {
    /// Like [`Attempt::Granted`](super::Attempt::Granted).
    Granted(Grant),
    /// Like [`Attempt::Held`](super::Attempt::Held).
    Held(Busy),
    /// Like [`Release::Released`](super::Release::Released).
    Released,
}
