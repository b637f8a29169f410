//! Sets that take several permits of one semaphore.
//!
//! A set holds some permits while it queues for the rest, so it can get stuck behind a waiter that
//! needs those to be released: one for the whole key, a reader, or a permit with a lower limit. It
//! recognizes this by being kept waiting although permits are free, and then gives its own back.

use std::collections::VecDeque;
use std::iter;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt as _};
use lock_core::__client::{request_timeout, waits_in_queue};
use lock_core::backend::Limit;
use lock_core::{
    Acquire, Capability, Error, ErrorKind, Fairness, LockClient, LockGuard, LockKey, Result,
};

use super::acquiring::{Acquiring, count_clonable};
use super::{LockSet, name};

/// How often a waiting set looks for free permits. The store's poll interval is added, so that an
/// attempt that can get one is made between two looks.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// For how many permits a set queues at once after it has given its own back. This doubles each time.
const FIRST_WINDOW: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Permits {
    limit: u32,
    count: u32,
}

/// The semaphore of a set that is being acquired.
pub(super) struct Semaphore<'a> {
    locks: &'a LockClient,
    key: &'a LockKey,
    permits: Permits,
    look_interval: Duration,
}

impl LockSet {
    /// Creates a set of `count` permits of the [semaphore](LockClient::semaphore) `key`, which has
    /// `limit` of them.
    ///
    /// Acquiring permits in a loop deadlocks once several callers each have some. Sets take turns
    /// instead: one at a time holds the lock `<key>/gate` while it asks for all of its permits. It
    /// keeps those that it has, so smaller requests cannot starve it if the store has a queue. Single
    /// permits from `semaphore` can be used alongside.
    ///
    /// If a process crashes while it holds the gate or permits that the next set needs, all other
    /// sets wait until those expire. Set a shorter TTL with [`each`](Self::each) to limit that.
    ///
    /// If a caller ahead in the queue needs the whole semaphore, the set gives its permits back
    /// after about a second, and queues for all of them behind that caller. That takes about ten
    /// seconds on a store that is polled every five.
    ///
    /// A set that times out while another is collecting names the gate in its error.
    /// [`acquire`](Self::acquire) fails with [`ErrorKind::Invalid`] unless `count` is between 1 and
    /// `limit`.
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::recipes::LockSet;
    ///
    /// async fn train(locks: &leasehold::LockClient) -> leasehold::Result<()> {
    ///     LockSet::permits(locks, "gpus", 8, 3).run(async |permits| {
    ///         let gpus: Vec<_> = permits.leases().iter().filter_map(|one| one.seat()).collect();
    ///         println!("training on {gpus:?}");
    ///     })
    ///     .await
    /// }
    /// ```
    pub fn permits(locks: &LockClient, key: impl AsRef<str>, limit: u32, count: u32) -> Self {
        Self { permits: Some(Permits { limit, count }), ..Self::new(locks, [key]) }
    }

    /// Validates the set's semaphore, if it has one, and returns it with its index among the keys.
    pub(super) fn semaphore<'a>(
        &self,
        sorted: &'a [(LockClient, LockKey)],
    ) -> Result<Option<(usize, Semaphore<'a>)>> {
        let Some(permits @ Permits { limit, count }) = self.permits else { return Ok(None) };
        let index = sorted.iter().position(|(locks, key)| is_same(&self.parts[0], locks, key));
        let Some(index) = index else { return Ok(None) };
        let (locks, key) = &sorted[index];

        if self.parts[1..].iter().any(|other| is_same(other, locks, key)) {
            let message = format!("the set has both permits of `{key}` and the whole key; use one");
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        if !(1..=Limit::new(limit)?.get()).contains(&count) {
            let message = format!("cannot take {count} permits of `{key}`; ask for 1 to {limit}");
            return Err(Error::new(ErrorKind::Invalid, message));
        }

        let look_interval = LOOK_INTERVAL + locks.info().poll_interval();
        Ok(Some((index, Semaphore { locks, key, permits, look_interval })))
    }
}

impl Acquiring<'_> {
    /// Acquires the keys that sort before a semaphore, its permits, and the keys after it.
    pub(super) async fn take_around(
        &mut self,
        earlier: Vec<Acquire>,
        mut semaphore: Semaphore<'_>,
        later: Vec<Acquire>,
    ) -> Result<()> {
        self.take_in_order(earlier).await?;

        if semaphore.permits.count == 1 {
            self.take_in_order(vec![semaphore.permit()]).await?;
        } else {
            let gate = self.settings.apply(semaphore.gate());
            let before = self.held.guards.len();
            // The queue keeps a set that does not wait from overtaking one that does.
            if self.settings.may_wait || !waits_in_queue(&gate) {
                self.take(gate).await?;
            }
            let gate = before..self.held.guards.len();
            self.take_permits(&mut semaphore).await?;
            self.held.release_some(gate).await;
        }

        self.take_in_order(later).await
    }

    /// Asks for all permits together.
    async fn take_permits(&mut self, semaphore: &mut Semaphore<'_>) -> Result<()> {
        let settings = self.settings;
        let count = semaphore.permits.count as usize;
        let first = self.held.guards.len();
        let all = |permit| iter::repeat_n(permit, count).map(|permit| settings.apply(permit));
        let mut permits: VecDeque<_> = all(semaphore.permit()).collect();

        // A short wait would cut off the attempts that queue behind each other for free permits.
        if settings.ends_within(request_timeout(semaphore.locks)) {
            let clonable = count_clonable(permits.iter());
            self.try_front(&mut permits, clonable).await?;
        }

        let mut window = count;
        let mut next_window = FIRST_WINDOW;
        loop {
            let waits = stream::iter(permits).map(|permit| settings.wait_for(permit));
            let mut grants = waits.buffer_unordered(window);
            // Until it has the first, the set is in nobody's way.
            if self.held.guards.len() == first {
                self.take_from(grants.by_ref().take(1)).await?;
            }
            if let Some(result) = semaphore.unless_stuck(self.take_from(grants)).await {
                return result;
            }

            // One by one, each permit might again queue behind a caller that needs the whole key.
            self.held.release_some(first..self.held.guards.len()).await;
            permits = all(semaphore.permit_with_own_place()).collect();
            window = next_window;
            next_window = count.min(2 * window);
        }
    }

    async fn take_from(
        &mut self,
        mut grants: impl Stream<Item = Result<LockGuard>> + Unpin,
    ) -> Result<()> {
        while let Some(guard) = self.unless_lost(grants.next()).await? {
            self.add(guard?);
        }
        Ok(())
    }
}

impl Semaphore<'_> {
    fn gate(&self) -> Acquire {
        self.locks.lock(format!("{}/gate", self.key))
    }

    fn permit(&self) -> Acquire {
        self.locks.semaphore(self.key, self.permits.limit)
    }

    fn permit_with_own_place(&self) -> Acquire {
        let has_queue = self.locks.capabilities().has(Capability::Queue);
        if has_queue { self.permit().fairness(Fairness::Fifo) } else { self.permit() }
    }

    /// Awaits further permits, and returns `None` if the set gets stuck first.
    async fn unless_stuck<T>(&mut self, collecting: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            output = collecting => Some(output),
            () = self.until_stuck() => None,
        }
    }

    /// Waits until two successive looks have found the same number of permits free.
    async fn until_stuck(&mut self) {
        let clock = self.locks.clock();
        let limit = self.permits.limit as usize;
        let mut last_seen = None;
        let mut pause = self.look_interval;

        loop {
            clock.sleep(pause).await;
            let began = clock.now();
            let held = match self.locks.inspect(self.key).await {
                Ok(found) => Some(found.live()).filter(|held| *held < limit),
                Err(error) if error.is_unavailable() => None,
                // A set that cannot look must assume the worst. It waits longer each time, so that
                // it outlasts the other holders in the end.
                Err(_) => {
                    self.look_interval = self.look_interval.saturating_mul(2);
                    Some(0)
                }
            };
            if held.is_some() && held == last_seen {
                return;
            }

            last_seen = held;
            // On a slow link, an attempt needs several round trips.
            pause = self.look_interval.saturating_add(4 * clock.now().since(began));
        }
    }
}

fn is_same(part: &(LockClient, Result<LockKey>), locks: &LockClient, key: &LockKey) -> bool {
    name(&part.0) == name(locks) && part.1.as_ref().is_ok_and(|own| own == key)
}
