//! Waiting for a holder to finish, without taking its place.

use std::sync::Arc;

use super::acquire::Acquire;
use crate::backend::Mode;
use crate::engine::Engine;
use crate::error::{Result, has_too_many_readers};
use crate::value::LockKey;

impl Acquire {
    /// Waits until the key has no exclusive holder and no permits.
    ///
    /// Use this when many callers wait for one result, such as a cache fill. They all continue
    /// together, whereas with [`acquire`](Self::acquire) they would pass one by one.
    ///
    /// This takes a [shared](Self::shared) lock and releases it at once. It therefore does not wait
    /// for readers, and can briefly make another caller's [`try_acquire`](Self::try_acquire) fail.
    /// **The key may be locked again by the time this returns**, and its holder may have failed, so
    /// check for the result that you were waiting for. If it is missing, wait for the lock itself.
    /// Callers that alternate between this method and `try_acquire` can keep each other out.
    ///
    /// Behind an exclusive holder, this queues like any reader. While permits hold the key, it takes
    /// no place in the queue, so it keeps nobody from a free permit, and **may wait long on a busy
    /// semaphore**. If permits take the key over, it leaves the queue within a retry delay. On a
    /// store that has semaphores but no [`Inspect`](crate::Capability::Inspect), it never queues.
    ///
    /// # Errors
    ///
    /// As for [`acquire`](Self::acquire). The store must have
    /// [`SharedLocks`](crate::Capability::SharedLocks).
    ///
    /// # Cancel safety
    ///
    /// See [`acquire`](Self::acquire).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # fn is_cached() -> bool { false }
    /// # async fn fill() {}
    /// async fn ensure_cached(locks: &leasehold::LockClient) -> leasehold::Result<()> {
    ///     let fill_once = async |_| if !is_cached() { fill().await };
    ///     match locks.lock("prices").no_wait().run(fill_once).await {
    ///         Err(error) if error.is_contended() => locks.lock("prices").until_free().await?,
    ///         result => return result,
    ///     }
    ///     // If the holder has failed, the callers take turns.
    ///     if is_cached() { Ok(()) } else { locks.lock("prices").run(fill_once).await }
    /// }
    /// ```
    pub async fn until_free(mut self) -> Result<()> {
        self.mode = self.mode.map(|_| Mode::Shared);
        // Each change of queue needs a fresh owner.
        self.owner = None;
        let engine = Arc::clone(&self.engine);
        let plan = self.no_renewal().plan()?;
        let key = plan.key().clone();

        match plan.watch().await {
            // A release that fails is retried in the background, and protects no work.
            Ok(guard) => drop(guard.release().await),
            Err(error) if has_too_many_readers(&error) => {}
            // Other backends reject an excess reader with this kind, and without the mark.
            Err(error) if error.is_unsupported() && is_full_of_readers(&engine, &key).await => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Returns whether a reader was rejected as `Unsupported` because the key had too many.
async fn is_full_of_readers(engine: &Engine, key: &LockKey) -> bool {
    let has_limit = engine.provider.info().max_holders().is_some();
    if engine.provider.as_inspect().is_none() {
        return has_limit;
    }

    match engine.inspect(key).await {
        Ok(found) => has_limit || found.holders().iter().all(|one| one.mode() == Mode::Shared),
        // A lazy store whose server is too old rejects every request with that kind.
        Err(error) => has_limit && !error.is_unsupported(),
    }
}
