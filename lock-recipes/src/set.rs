//! Locking several keys, all or none.

mod guard;
mod permits;

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use lock_core::__client::{release_after_work, run_work};
use lock_core::clock::{Clock, Moment};
use lock_core::{
    Acquire, CancellationToken, Error, ErrorKind, LockClient, LockGuard, LockKey, Result,
};

use self::guard::loss_of;
pub use self::guard::{SetGuard, SetLease, SetLoss};
use self::permits::Permits;

/// The default timeout for acquiring a set.
const WAIT: Duration = Duration::from_secs(30);

/// How many keys a set acquires one by one, at first and after each conflict, before it tries
/// several concurrently. Small sets therefore never take a key out of order.
const ONE_BY_ONE: usize = 4;

/// How long concurrent attempts may go without any response once the set's timeout has passed. A
/// set of free keys can be acquired however short its timeout is, but a stuck key must not hold it
/// for a whole request timeout.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);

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
/// **Do not hold another lock while a set waits.** Two processes could then deadlock until one of
/// them times out.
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
    wait: Option<Duration>,
    cancelled: Option<CancellationToken>,
    each: Arc<dyn Fn(Acquire) -> Acquire + Send + Sync>,
}

impl LockSet {
    /// Creates a set of keys in one store. Duplicates are locked once.
    pub fn new<K: AsRef<str>>(locks: &LockClient, keys: impl IntoIterator<Item = K>) -> Self {
        let none = Self {
            parts: Vec::new(),
            permits: None,
            wait: Some(WAIT),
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

    /// Sets the timeout for acquiring all keys. The default is 30 seconds.
    pub fn wait_at_most(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Waits for the keys without a timeout.
    pub fn wait_forever(mut self) -> Self {
        self.wait = None;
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
        let clock = Arc::clone(first.clock());
        let end = self.wait.map(|wait| clock.now().after(wait));
        let mut held = SetGuard { guards: Vec::new(), leases: SetLease(Vec::new()) };
        let mut losses = FuturesUnordered::new();
        let steps = self.steps(parts)?;
        let gate = steps.iter().position(|step| step.is_gate);
        let mut locks = steps.into_iter().map(|step| {
            let lock = (self.each)(step.lock).auto_renew();
            match &self.cancelled {
                None => lock,
                Some(token) => lock.cancelled_by(token.clone()),
            }
        });
        // The set tries no more keys than it has acquired since its last conflict. This bounds the
        // wasted attempts by the size of the set, however many of its keys are contended.
        let mut upcoming = VecDeque::new();
        let mut streak = 0;
        let acquired = loop {
            let window = if streak < ONE_BY_ONE { 1 } else { streak };
            upcoming.extend(locks.by_ref().take(window.saturating_sub(upcoming.len())));
            let count =
                upcoming.iter().take(window).take_while(|lock| !lock.has_owner_token()).count();
            // A key of the last window may have been lost while another was slow to respond.
            let Some(first) = upcoming.pop_front() else { break held.check(Duration::ZERO) };
            let step = async {
                if count > 1 {
                    upcoming.push_front(first);
                    let clones = upcoming.iter().take(count).cloned().collect();
                    let guards = try_prefix(clones, &*clock, end).await;
                    upcoming.drain(..guards.len());
                    streak = if guards.len() == count { streak + count } else { 0 };
                    return Ok(guards);
                }
                streak += 1;
                let lock = match end {
                    None => first.wait_forever(),
                    Some(end) => first.wait_at_most(end.since(clock.now())),
                };
                lock.acquire().await.map(|guard| vec![guard])
            };
            let next = tokio::select! {
                biased;
                Some(loss) = losses.next() => Err(Error::from(loss)),
                next = step => next,
            };
            match next {
                Ok(guards) => {
                    for guard in guards {
                        losses.push(loss_of(guard.lease()));
                        held.add(guard);
                    }
                }
                Err(error) => break Err(error),
            }
        };
        if let Err(error) = acquired {
            // A release that fails is retried in the background.
            let _ = held.release().await;
            return Err(error);
        }
        if let Some(gate) = gate {
            held.release_one(gate).await;
        }
        Ok(held)
    }

    /// Acquires all keys, runs the work while they are held, and releases them.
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

        // This drops the work before the keys are released.
        let ended = tokio::select! {
            biased;
            output = run_work(held.leases(), Moment::NEVER, || work(held.leases.clone())),
                if !cancelled.is_cancelled() =>
            {
                // Work that never yields can outlive its leases, so check the clock.
                held.check(Duration::ZERO).map(|()| output)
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

    /// Validates, sorts and deduplicates the keys.
    fn in_order(&self) -> Result<Vec<(LockClient, LockKey)>> {
        let mut parts = Vec::new();
        for (locks, key) in &self.parts {
            parts.push((locks.clone(), key.clone()?));
        }
        parts.sort_by(|(one, first), (other, second)| {
            (name(one), first.as_str()).cmp(&(name(other), second.as_str()))
        });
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

/// Tries the locks concurrently without waiting, and returns those before the first that failed.
///
/// The later ones are released, because holding them while waiting for an earlier key could
/// deadlock. The error is dropped: if its cause persists, waiting for that key reports it.
async fn try_prefix(locks: Vec<Acquire>, clock: &dyn Clock, end: Option<Moment>) -> Vec<LockGuard> {
    let mut guards: Vec<_> = locks.iter().map(|_| None).collect();
    let attempt =
        |(index, lock): (usize, Acquire)| async move { (index, lock.try_acquire().await) };
    let mut attempts: FuturesUnordered<_> = locks.into_iter().enumerate().map(attempt).collect();
    while !attempts.is_empty() {
        let stalled = async {
            match end {
                Some(end) => clock.sleep_until(end.max(clock.now().after(STALL_TIMEOUT))).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            Some((index, result)) = attempts.next() => guards[index] = result.ok(),
            () = stalled => attempts.clear(),
        }
    }
    let mut guards = guards.into_iter();
    let prefix = guards.by_ref().map_while(|guard| guard).collect();
    join_all(guards.flatten().map(LockGuard::release)).await;
    prefix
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
