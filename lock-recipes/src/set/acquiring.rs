//! Acquiring the keys of a set in their order, and noticing the loss of one meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use lock_core::__client::Wait;
use lock_core::clock::{Clock, Moment};
use lock_core::{Acquire, Error, LockGuard, Result};

use super::guard::loss_of;
use super::{LockSet, SetGuard, SetLease, SetLoss};

/// How many keys a set acquires one by one, at first and after each conflict, before it tries
/// several concurrently. Small sets therefore never take a key out of order.
const ONE_BY_ONE: usize = 4;

/// How long concurrent attempts may go without any response once the set's timeout has passed. A
/// set of free keys can be acquired however short its timeout is, but a stuck key must not hold it
/// for a whole request timeout.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);

/// A set that is being acquired.
pub(super) struct Acquiring<'a> {
    pub(super) settings: Settings<'a>,
    /// The locks so far.
    pub(super) held: SetGuard,
    losses: FuturesUnordered<BoxFuture<'static, SetLoss>>,
}

/// What a set applies to each of its locks.
#[derive(Clone, Copy)]
pub(super) struct Settings<'a> {
    set: &'a LockSet,
    clock: &'a dyn Clock,
    pub(super) may_wait: bool,
    /// When the set's timeout ends.
    end: Option<Moment>,
}

impl Settings<'_> {
    pub(super) fn apply(self, lock: Acquire) -> Acquire {
        let lock = (self.set.each)(lock).auto_renew();
        self.set.cancelled.iter().cloned().fold(lock, Acquire::cancelled_by)
    }

    /// Waits for a lock for the rest of the set's time.
    pub(super) async fn wait_for(self, lock: Acquire) -> Result<LockGuard> {
        let lock = match self.end {
            _ if !self.may_wait => lock.no_wait(),
            None => lock.wait_forever(),
            Some(end) => lock.wait_at_most(end.since(self.clock.now())),
        };
        lock.acquire().await
    }

    /// Returns whether the set may wait for less than this.
    pub(super) fn ends_within(self, time: Duration) -> bool {
        !self.may_wait || self.end.is_some_and(|end| end.since(self.clock.now()) < time)
    }
}

impl<'a> Acquiring<'a> {
    pub(super) fn new(set: &'a LockSet, clock: &'a Arc<dyn Clock>, wait: Wait) -> Self {
        let end = match wait {
            Wait::AtMost(wait) => Some(clock.now().after(wait)),
            Wait::No | Wait::Forever => None,
        };
        Self {
            settings: Settings { set, clock: &**clock, may_wait: wait != Wait::No, end },
            held: SetGuard { guards: Vec::new(), leases: SetLease(Vec::new()) },
            losses: FuturesUnordered::new(),
        }
    }

    /// Acquires these locks, and waits for each only while it holds none of the later ones.
    pub(super) async fn take_in_order(&mut self, locks: Vec<Acquire>) -> Result<()> {
        let settings = self.settings;
        let mut locks = locks.into_iter().map(|lock| settings.apply(lock));

        // The set tries no more keys than it has acquired since its last conflict. This bounds the
        // wasted attempts by the size of the set, however many of its keys are contended.
        let mut upcoming = VecDeque::new();
        let mut streak = 0;
        loop {
            let window = if streak < ONE_BY_ONE { 1 } else { streak };
            upcoming.extend(locks.by_ref().take(window.saturating_sub(upcoming.len())));
            let count = count_clonable(upcoming.iter().take(window));

            if count > 1 {
                let taken = self.try_front(&mut upcoming, count).await?;
                streak = if taken == count { streak + count } else { 0 };
            } else if let Some(lock) = upcoming.pop_front() {
                self.take(lock).await?;
                streak += 1;
            } else {
                return Ok(());
            }
        }
    }

    /// Waits for one lock, to which the set's settings have been applied.
    pub(super) async fn take(&mut self, lock: Acquire) -> Result<()> {
        let guard = self.unless_lost(self.settings.wait_for(lock)).await??;
        self.add(guard);
        Ok(())
    }

    /// Tries the first `count` locks concurrently, and takes those before the first that fails off
    /// the list. Returns their number.
    pub(super) async fn try_front(
        &mut self,
        locks: &mut VecDeque<Acquire>,
        count: usize,
    ) -> Result<usize> {
        let Settings { clock, may_wait, end, .. } = self.settings;
        let clones = locks.iter().take(count).cloned().collect();
        let (guards, error) = self.unless_lost(try_prefix(clones, clock, end)).await?;

        let taken = guards.len();
        locks.drain(..taken);
        guards.into_iter().for_each(|guard| self.add(guard));
        // If the error's cause persists, waiting for that lock reports it.
        error.filter(|_| !may_wait).map_or(Ok(taken), Err)
    }

    /// Awaits a future, and fails if one of the locks so far is lost first.
    pub(super) async fn unless_lost<T>(&mut self, future: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            Some(loss) = self.losses.next() => Err(loss.into()),
            output = future => Ok(output),
        }
    }

    pub(super) fn add(&mut self, guard: LockGuard) {
        self.losses.push(Box::pin(loss_of(guard.lease())));
        self.held.leases.0.push(guard.lease());
        self.held.guards.push(guard);
    }

    /// Returns the set if it is complete, and otherwise releases what it has.
    pub(super) async fn finish(self, result: Result<()>) -> Result<SetGuard> {
        // A key may have been lost while the last one was slow to respond.
        if let Err(error) = result.and_then(|()| self.held.check(Duration::ZERO)) {
            // A release that fails is retried in the background.
            let _ = self.held.release().await;
            return Err(error);
        }
        Ok(self.held)
    }
}

/// Counts the locks before the first with an owner token, which a clone would lose.
pub(super) fn count_clonable<'a>(locks: impl Iterator<Item = &'a Acquire>) -> usize {
    locks.take_while(|lock| !lock.has_owner_token()).count()
}

/// Tries the locks concurrently without waiting. Returns those before the first that failed, and
/// the first error.
///
/// The later ones are released, because holding them while waiting for an earlier key could
/// deadlock.
async fn try_prefix(
    locks: Vec<Acquire>,
    clock: &dyn Clock,
    end: Option<Moment>,
) -> (Vec<LockGuard>, Option<Error>) {
    let mut guards: Vec<_> = locks.iter().map(|_| None).collect();
    let mut first_error = None;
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
            Some((index, result)) = attempts.next() => match result {
                Ok(guard) => guards[index] = Some(guard),
                Err(error) => first_error = first_error.or(Some(error)),
            },
            () = stalled => attempts.clear(),
        }
    }

    // `map_while` stops at the first failure, which leaves the later guards in the iterator.
    let mut guards = guards.into_iter();
    let prefix = guards.by_ref().map_while(|guard| guard).collect();
    join_all(guards.flatten().map(LockGuard::release)).await;
    (prefix, first_error)
}
