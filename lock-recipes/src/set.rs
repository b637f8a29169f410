//! Locking several keys, all or none.

mod acquiring;
mod guard;
mod permits;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use lock_core::__client::{Hosting, Wait, default_wait, release_after_work, run_work};
use lock_core::clock::Moment;
use lock_core::{Acquire, CancellationToken, Error, ErrorKind, LockClient, LockKey, Result};

use self::acquiring::Acquiring;
pub use self::guard::{SetGuard, SetLease, SetLoss};
use self::permits::Permits;

/// Several keys that are locked together.
///
/// Every set waits for its keys in the same order, so sets cannot deadlock with each other. The
/// keys acquired so far are renewed while the set waits for the rest, and released if it fails.
///
/// After its first four keys, a set tries several concurrently, and doubles their number for as
/// long as all are free. On stores that batch attempts, thousands of free keys therefore take only
/// tens of round trips. If a key is held, the set releases the later keys that it got, and waits
/// for that one in the usual queue. It never gives up an earlier key, and tries at most twice as
/// many keys as it has. Observers and metrics see the extra attempts and releases too.
///
/// **If you hold another lock while a set waits, take the two in the same order everywhere.** Two
/// processes could otherwise deadlock until one of them times out.
///
/// # Examples
///
/// ```
/// use leasehold::LockClient;
/// use leasehold::memory::MemoryProvider;
/// use leasehold::recipes::LockSet;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
///
/// let accounts = LockSet::new(&locks, ["account/7", "account/3"]).acquire().await?;
/// // … move the money …
/// accounts.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "nothing is acquired until `acquire` or `run` is awaited"]
pub struct LockSet {
    parts: Vec<(LockClient, Result<LockKey>)>,
    /// If the first part is a semaphore, how many of its permits are wanted.
    permits: Option<Permits>,
    /// `None` leaves it to the clients.
    wait: Option<Wait>,
    cancelled: Option<CancellationToken>,
    each: Arc<dyn Fn(Acquire) -> Acquire + Send + Sync>,
}

impl LockSet {
    /// Creates a set of keys in one store. Duplicates are locked once.
    pub fn new<K: AsRef<str>>(locks: &LockClient, keys: impl IntoIterator<Item = K>) -> Self {
        let none = Self {
            parts: Vec::new(),
            permits: None,
            wait: None,
            cancelled: None,
            each: Arc::new(|lock| lock),
        };
        none.and(locks, keys)
    }

    /// Adds keys in another store.
    ///
    /// Keys are ordered by the [name of their client](lock_core::ClientBuilder::name) first, so
    /// **each store must have exactly one name, which is the same in every process**. A set that
    /// contains the same key under two names waits for itself.
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::LockClient;
    /// use leasehold::memory::MemoryProvider;
    /// use leasehold::recipes::LockSet;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// let carts = LockClient::builder(MemoryProvider::new()).name("carts").build()?;
    /// let stock = LockClient::builder(MemoryProvider::new()).name("stock").build()?;
    ///
    /// let order = LockSet::new(&carts, ["cart/7"]).and(&stock, ["item/42", "item/3"]);
    /// let output = order.run(async |set| set.leases().len()).await?;
    /// assert_eq!(output, 3);
    /// # Ok(())
    /// # }
    /// ```
    pub fn and<K: AsRef<str>>(
        mut self,
        locks: &LockClient,
        keys: impl IntoIterator<Item = K>,
    ) -> Self {
        self.parts.extend(keys.into_iter().map(|key| (locks.clone(), LockKey::new(key))));
        self
    }

    /// Sets the timeout for acquiring all keys.
    ///
    /// The default is the client's [wait](lock_core::ClientBuilder::wait_at_most), or the longest
    /// one if the set has several clients.
    pub fn wait_at_most(mut self, wait: Duration) -> Self {
        self.wait = Some(Wait::AtMost(wait));
        self
    }

    /// Waits for the keys without a timeout.
    pub fn wait_forever(mut self) -> Self {
        self.wait = Some(Wait::Forever);
        self
    }

    /// Tries each key and permit once, and fails with [`ErrorKind::Contended`] unless it gets all.
    ///
    /// Use this to shed load. Unlike a timeout of zero, it asks for [permits](Self::permits) without
    /// taking the gate, so simultaneous requests succeed if there is room for all of them. If there
    /// is room for only some, all may fail.
    ///
    /// It does take the gate if the store has no queue, or the locks use
    /// [`Fairness::Race`](lock_core::Fairness::Race), because it could then starve a set that waits.
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::recipes::LockSet;
    ///
    /// async fn infer(locks: &leasehold::LockClient, gigabytes: u32) -> leasehold::Result<u16> {
    ///     let memory = LockSet::permits(locks, "memory", 80, gigabytes).no_wait();
    ///     match memory.run(async |_permits| 200).await {
    ///         Err(error) if error.is_contended() => Ok(503),
    ///         status => status,
    ///     }
    /// }
    /// ```
    pub fn no_wait(mut self) -> Self {
        self.wait = Some(Wait::No);
        self
    }

    /// Stops waiting when the token is cancelled, and also stops the work of [`run`](Self::run).
    pub fn cancelled_by(mut self, token: CancellationToken) -> Self {
        self.cancelled = Some(token);
        self
    }

    /// Sets options for every lock, such as its TTL. The set's timeout overrides the locks', and
    /// [`grace`](Acquire::grace) has no effect.
    ///
    /// The function is called once per key, in order. Keys that it gives an [owner
    /// token](Acquire::owner_token) are acquired one by one, since a token can be used only once.
    /// A set that gives its [permits](Self::permits) back calls it again for the new ones.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::MemoryProvider;
    /// # use leasehold::recipes::LockSet;
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let accounts = LockSet::new(&locks, ["account/7", "account/3"])
    ///     .each(|lock| lock.ttl(Duration::from_secs(10)).metadata("transfer 12"));
    /// # accounts.acquire().await?.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn each(mut self, options: impl Fn(Acquire) -> Acquire + Send + Sync + 'static) -> Self {
        self.each = Arc::new(options);
        self
    }

    /// Acquires all keys, or none. They are renewed while they are held.
    ///
    /// # Errors
    ///
    /// Returns any error from [`Acquire::acquire`], naming the key that failed, or one of these:
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::Lost`] | a key was lost while the set waited for the others |
    /// | [`ErrorKind::Invalid`] | the set is empty |
    /// | [`ErrorKind::Misconfigured`] | two different clients have the same name |
    ///
    /// # Cancel safety
    ///
    /// Dropping the future releases the keys acquired so far in the background.
    pub async fn acquire(self) -> Result<SetGuard> {
        let parts = self.in_order()?;
        let Some((first, _)) = parts.first() else {
            return Err(Error::new(ErrorKind::Invalid, "the set has no keys; give it one or more"));
        };

        let defaults = parts.iter().map(|(locks, _)| default_wait(locks));
        let wait = self.wait.unwrap_or_else(|| defaults.fold(Wait::No, Wait::max));
        let mut acquiring = Acquiring::new(&self, first.clock(), wait);
        let plain = |parts: &[(LockClient, LockKey)]| -> Vec<_> {
            parts.iter().map(|(locks, key)| locks.lock(key)).collect()
        };

        // Boxed, because these futures are deep enough to strain the user's recursion limit.
        let taking = match self.semaphore(&parts)? {
            None => acquiring.take_in_order(plain(&parts)).boxed(),
            Some((index, semaphore)) => {
                let earlier = plain(&parts[..index]);
                let later = plain(&parts[index + 1..]);
                acquiring.take_around(earlier, semaphore, later).boxed()
            }
        };
        let result = taking.await;
        acquiring.finish(result).await
    }

    /// Acquires all keys, runs the work while they are held, and releases them.
    ///
    /// Tasks from [`Lease::spawn`](lock_core::Lease::spawn) count as part of the work, so this waits
    /// for them before it releases any key.
    ///
    /// The work is dropped at its next await point when the first key is lost, or when the
    /// [token](Self::cancelled_by) is cancelled. Each key then stays held until the
    /// [tasks](lock_core::Lease::spawn) that were spawned from its own lease have ended.
    ///
    /// # Errors
    ///
    /// As for [`acquire`](Self::acquire). [`ErrorKind::Lost`] names the first key that was lost.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, and releases the keys in the background.
    pub async fn run<W, F>(self, work: W) -> Result<F::Output>
    where
        W: FnOnce(SetLease) -> F,
        F: Future,
    {
        let cancelled = self.cancelled.clone().unwrap_or_default();
        let held = self.acquire().await?;

        // This boxes the work, so that its depth does not add to ours against the user's recursion
        // limit.
        Hosting::under(held.leases()).run(run_under(held, work, cancelled)).await
    }

    /// Validates, sorts and deduplicates the keys.
    fn in_order(&self) -> Result<Vec<(LockClient, LockKey)>> {
        let mut parts = Vec::new();
        for (locks, key) in &self.parts {
            parts.push((locks.clone(), key.clone()?));
        }

        parts.sort_by(|(one, first), (other, second)| {
            (name(one), first.as_str()).cmp(&(name(other), second.as_str()))
        });

        // The order relies on each name standing for one store.
        for pair in parts.windows(2) {
            let one = &pair[0].0;
            let other = &pair[1].0;
            if name(one) == name(other) && !std::ptr::eq(one.info(), other.info()) {
                let message = format!(
                    "two clients have the name `{}`, so their keys have no defined order; use clones \
                     of one client per store, and name each with `ClientBuilder::name`",
                    name(one)
                );
                return Err(Error::new(ErrorKind::Misconfigured, message));
            }
        }

        parts.dedup_by(|(one, first), (other, second)| name(one) == name(other) && first == second);
        Ok(parts)
    }
}

/// Runs the work until it ends, a key is lost or the token is cancelled, and releases the keys.
async fn run_under<F: Future>(
    held: SetGuard,
    work: impl FnOnce(SetLease) -> F,
    cancelled: CancellationToken,
) -> Result<F::Output> {
    // This drops the work before the keys are released.
    let ended = tokio::select! {
        biased;
        output = run_work(held.leases(), Moment::NEVER, || work(held.leases.clone())),
            if !cancelled.is_cancelled() =>
        {
            // Work that never yields can outlive its leases, so check the clock.
            held.check(Duration::ZERO).and(output)
        }
        loss = held.lost() => Err(loss.into()),
        () = cancelled.cancelled() => {
            Err(Error::new(ErrorKind::Cancelled, "the work was stopped by its token"))
        }
    };

    let released = join_all(held.guards.into_iter().map(release_after_work)).await;
    let output = ended?;
    released.into_iter().collect::<Result<()>>().map(|()| output)
}

/// Returns the name of a store, by which sets are ordered.
fn name(locks: &LockClient) -> &str {
    locks.name().unwrap_or_else(|| locks.info().name())
}

impl fmt::Debug for LockSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.parts.iter().map(|(locks, key)| (name(locks), key))).finish()
    }
}
