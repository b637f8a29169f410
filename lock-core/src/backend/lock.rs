//! The trait for the operations on one claim.

use std::fmt::Debug;

use async_trait::async_trait;

use super::{Attempt, FencingFloor, HandOver, Hints, Queue, Release, Renewal};
use crate::error::Result;
use crate::value::Ttl;

/// The operations that a backend provides for one claim on one key: acquire, renew and release.
///
/// References such as "guarantee E1" point to `docs/guarantees.md` in the repository.
///
/// # Contract
///
/// * Each operation is atomic in the store.
/// * Each operation is safe to repeat for the same claim, since the client may resend any request.
///   A repeated request never acquires or releases a second grant.
/// * Operations on the same claim may run concurrently.
/// * An error's [`Effect`](super::Effect) says whether the request may have changed the store.
///   `Unknown` is always safe, and makes the client *undo* a failed acquire request by calling
///   [`release`](Self::release). `NotApplied` avoids that extra request.
///
/// # Cancel safety
///
/// The client applies a timeout to every call and may drop the future at any await point. When it
/// does:
///
/// * The request may still take effect.
/// * The call must leave nothing else behind for long: no task, no subscription, and no pooled
///   connection with a response still pending. [`Connections`](super::Connections) sees to that.
/// * The request must not be delayed indefinitely. The [release](Self::release) that undoes it
///   blocks it only for [`Release::TOMBSTONE`], so it must not take effect later than that. Enforce
///   this in the store, for example with a statement timeout, because a client-side timeout cannot
///   stop a request that has already been sent.
///
/// An operation may block its thread for brief local work, such as accessing a small file, but must
/// use `await` to wait for other processes. Work in `spawn_blocking` continues after the future is
/// dropped, so it needs its own timeout.
///
/// # Examples
///
/// An in-process lock backed by a map, where a mutex makes each operation atomic. See
/// [`LockProvider`](super::LockProvider) for how the operations are called.
///
/// ```
/// use lock_core::backend::{Attempt, Claim, Release, Renewal, Ttl, async_trait};
/// use lock_core::{Lock, OwnerToken, Result};
/// use std::collections::HashMap;
/// use std::sync::{Arc, Mutex, PoisonError};
/// use std::time::Instant;
///
/// #[derive(Debug, Default)]
/// struct Store {
///     leases: HashMap<String, (OwnerToken, Instant)>, // owner and expiry, by key
///     tombstones: HashMap<OwnerToken, Instant>,       // when each owner's tombstone expires
/// }
///
/// #[derive(Debug)]
/// struct MapLock {
///     claim: Claim,
///     store: Arc<Mutex<Store>>,
/// }
///
/// impl MapLock {
///     fn step<T>(&self, operation: impl FnOnce(&mut Store, Instant) -> T) -> T {
///         let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
///         let now = Instant::now();
///         store.leases.retain(|_, (_, end)| now < *end);
///         store.tombstones.retain(|_, end| now < *end);
///         operation(&mut store, now)
///     }
/// }
///
/// #[async_trait]
/// impl Lock for MapLock {
///     async fn try_acquire(&self) -> Result<Attempt> {
///         self.claim.mode().require_exclusive()?;
///         let owner = *self.claim.owner_token();
///         Ok(self.step(|store, now| {
///             if store.tombstones.contains_key(&owner) {
///                 return Attempt::Undone; // guarantee U1
///             }
///             let new_end = now + self.claim.ttl().as_duration();
///             let key = self.claim.key().to_string();
///             let (holder, end) = store.leases.entry(key).or_insert((owner, new_end));
///             if *holder != owner {
///                 return Attempt::held(*end - now);
///             }
///             *end = new_end.max(*end); // a repeat never shortens the lease (guarantee E2)
///             Attempt::granted(None) // this store has no fencing
///         }))
///     }
///
///     async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
///         Ok(self.step(|store, now| match store.leases.get_mut(self.claim.key().as_str()) {
///             Some((holder, end)) if holder == self.claim.owner_token() => {
///                 *end = now + ttl.as_duration();
///                 Renewal::renewed(None)
///             }
///             _ => Renewal::Lost,
///         }))
///     }
///
///     async fn release(&self) -> Result<Release> {
///         let key = self.claim.key().as_str();
///         let owner = *self.claim.owner_token();
///         Ok(self.step(|store, now| {
///             if store.leases.get(key).is_some_and(|(holder, _)| *holder == owner) {
///                 store.leases.remove(key);
///                 return Release::Released;
///             }
///             store.tombstones.insert(owner, now + Release::TOMBSTONE);
///             Release::NotHeld
///         }))
///     }
/// }
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// # let store = Arc::default();
/// # let lock = || {
/// #     let claim = Claim::mint("invoice/42", std::time::Duration::from_secs(30))?;
/// #     Ok::<_, lock_core::Error>(MapLock { claim, store: Arc::clone(&store) })
/// # };
/// # let first = lock()?;
/// # let second = lock()?;
/// # assert_eq!(first.try_acquire().await?, Attempt::granted(None));
/// # assert!(matches!(second.try_acquire().await?, Attempt::Held(_)));
/// # assert_eq!(first.renew(first.claim.ttl()).await?, Renewal::renewed(None));
/// # assert_eq!(second.renew(first.claim.ttl()).await?, Renewal::Lost);
/// # assert_eq!(first.release().await?, Release::Released);
/// # assert_eq!(second.release().await?, Release::NotHeld);
/// # assert_eq!(second.try_acquire().await?, Attempt::Undone);
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait Lock: Debug + Send + Sync + 'static {
    /// Makes one attempt to acquire the key, without waiting.
    ///
    /// # For implementors
    ///
    /// | the key is | response | effect |
    /// |---|---|---|
    /// | free | [`Granted`](Attempt::Granted) | this owner holds it for the claim's TTL, with a fencing token larger than all earlier ones for the key (guarantees E1, T1, F1) |
    /// | held by this owner | [`Granted`](Attempt::Granted) | the fencing token is unchanged, and the lease expires a full TTL from now or at its current expiry, whichever is later (guarantee E2) |
    /// | held by another owner | [`Held`](Attempt::Held) | none |
    /// | held by another lock library | [`Held`](Attempt::Held) with [`Busy::contested`](super::Busy::contested) | none |
    /// | in any state, but this owner has a [tombstone](Self::release) | [`Undone`](Attempt::Undone) | none (guarantee U1) |
    ///
    /// A repeated request must never shorten the lease, because it may be a delayed copy that
    /// arrives after a renewal.
    ///
    /// **Fencing tokens.** Use the store's time in microseconds since 1970 or the last token plus
    /// one, whichever is larger, so that tokens keep increasing even if the store loses its data. A
    /// plain counter is enough only if no resource protected by the tokens outlives the store. All
    /// keys may share one counter. Keep the counter for as long as the holder of an earlier token
    /// might still write. Tokens above [`FencingToken::MAX_RAISE`](crate::FencingToken::MAX_RAISE)
    /// cannot be raised.
    ///
    /// **Other modes.** The table covers exclusive claims; see [`Mode`](super::Mode) for shared
    /// claims and permits. A store that does not support those rejects them with
    /// [`Mode::require_exclusive`](super::Mode::require_exclusive).
    ///
    /// # Errors
    ///
    /// Contention is not an error. Returns [`ErrorKind::Foreign`](crate::ErrorKind::Foreign) if the
    /// key holds data that is not a lock and never expires (guarantee X1).
    ///
    /// # Cancel safety
    ///
    /// See the [trait documentation](Lock#cancel-safety).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockProvider;
    /// # use lock_core::backend::Claim;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// use lock_core::backend::Attempt;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let store = MemoryProvider::new();
    /// let claim = || Claim::mint("invoice/42", Duration::from_secs(30));
    /// let first = store.lock(claim()?);
    /// let second = store.lock(claim()?);
    /// assert!(matches!(first.try_acquire().await?, Attempt::Granted(_)));
    /// assert!(matches!(first.try_acquire().await?, Attempt::Granted(_))); // may be repeated
    /// assert!(matches!(second.try_acquire().await?, Attempt::Held(_)));
    /// # Ok(())
    /// # }
    /// ```
    async fn try_acquire(&self) -> Result<Attempt>;

    /// Sets the lease's remaining time to `ttl`, if this owner still holds it.
    ///
    /// # For implementors
    ///
    /// Replace the remaining time rather than adding to it, and never revive an expired or released
    /// lease (guarantee T2). The fencing token stays the same.
    ///
    /// Include the fencing token in the response. A resumed guard learns its token this way, and
    /// the client uses it to detect a lease that was replaced under the same owner.
    ///
    /// # Errors
    ///
    /// Returns any error from the store, which may include
    /// [`ErrorKind::Foreign`](crate::ErrorKind::Foreign) in the same cases as `try_acquire`. If
    /// this owner does not hold the key, return [`Lost`](Renewal::Lost) rather than an error.
    ///
    /// # Cancel safety
    ///
    /// See the [trait documentation](Lock#cancel-safety).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockProvider;
    /// # use lock_core::backend::Claim;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// use lock_core::backend::{Renewal, Ttl};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let lock = MemoryProvider::new().lock(Claim::mint("invoice/42", Duration::from_secs(30))?);
    /// let minute = Ttl::new(Duration::from_secs(60))?;
    /// assert_eq!(lock.renew(minute).await?, Renewal::Lost); // never held
    /// let _ = lock.try_acquire().await?;
    /// assert!(matches!(lock.renew(minute).await?, Renewal::Renewed(_)));
    /// # Ok(())
    /// # }
    /// ```
    async fn renew(&self, ttl: Ttl) -> Result<Renewal>;

    /// Releases the key, if this owner still holds it.
    ///
    /// The client also calls this to undo an acquire request whose response was lost.
    ///
    /// # For implementors
    ///
    /// | the key is | response | effect |
    /// |---|---|---|
    /// | held by this owner | [`Released`](Release::Released) | the key is freed |
    /// | not held by this owner | [`NotHeld`](Release::NotHeld) | this owner gets a tombstone (guarantee U1) |
    ///
    /// * Checking the owner and freeing the key must be one atomic step (guarantee E3).
    /// * A *tombstone* is a record that stops a delayed acquire request from taking the lock after
    ///   it has been undone. Keep it for at least [`Release::TOMBSTONE`], and respond to this
    ///   owner's `try_acquire` with [`Attempt::Undone`] during that time.
    /// * A tombstone applies to one owner and one key. It is enough to record the owner, since an
    ///   owner token belongs to a single acquisition.
    /// * Whether or not this owner held the key, remove it from the store's queue and drop its
    ///   subscription's sender so that it gets no more signals.
    ///
    /// # Errors
    ///
    /// Returns any error from the store, which may include
    /// [`ErrorKind::Foreign`](crate::ErrorKind::Foreign) in the same cases as `try_acquire`. If
    /// this owner does not hold the key, return [`NotHeld`](Release::NotHeld) rather than an error.
    ///
    /// # Cancel safety
    ///
    /// See the [trait documentation](Lock#cancel-safety).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockProvider;
    /// # use lock_core::backend::Claim;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// use lock_core::backend::{Attempt, Release};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let lock = MemoryProvider::new().lock(Claim::mint("invoice/42", Duration::from_secs(30))?);
    /// let _ = lock.try_acquire().await?;
    /// assert_eq!(lock.release().await?, Release::Released);
    /// assert_eq!(lock.release().await?, Release::NotHeld); // leaves a tombstone
    /// assert_eq!(lock.try_acquire().await?, Attempt::Undone);
    /// # Ok(())
    /// # }
    /// ```
    async fn release(&self) -> Result<Release>;

    /// Returns the [`Hints`] implementation, if the store can notify waiters of releases.
    fn as_hints(&self) -> Option<&dyn Hints> {
        None
    }

    /// Returns the [`Queue`] implementation, if the store can queue waiters.
    fn as_queue(&self) -> Option<&dyn Queue> {
        None
    }

    /// Returns the [`HandOver`] implementation, if the store can pass the key to another claim.
    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        None
    }

    /// Returns the [`FencingFloor`] implementation, if the store can raise fencing tokens. Only
    /// quorums use it.
    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        None
    }

    /// Returns whether the latest attempt had already run into another owner when it was dropped.
    ///
    /// Quorums repeat a split vote within one attempt, and the stores built on `lock-register`
    /// repeat a lost compare-and-swap. They need this so that a timeout during those retries is
    /// reported as contention rather than as an outage. This is not public API.
    #[doc(hidden)]
    fn has_met_rival(&self) -> bool {
        false
    }
}
