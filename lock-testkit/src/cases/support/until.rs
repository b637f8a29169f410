//! Helpers that wait for an event and panic on a timeout.

use std::sync::Arc;
use std::time::Duration;

use lock_core::LockKey;
use lock_core::backend::Attempt;
use lock_core::clock::{Clock, Moment, Sleep};
use tokio::task::JoinHandle;

use super::release;
use crate::base::tier::Tier;
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Acquires the key for a fresh owner while other tasks release it. Panics if an attempt is
/// rejected after one of those tasks has finished.
pub(in crate::cases) async fn succeed<T>(
    subject: &Subject,
    key: &LockKey,
    frees: &[JoinHandle<T>],
) -> Handle {
    let lock = subject.lock(key, subject.units(30));
    loop {
        let free = frees.iter().any(JoinHandle::is_finished);
        match lock.try_acquire().await.unwrap() {
            Attempt::Granted(_) => return lock,
            response => {
                assert!(
                    !free,
                    "guarantee E3: `{key}` should be free after its release, but the next attempt \
                     got {response:?}"
                );
            }
        }
        tokio::task::yield_now().await;
    }
}

impl Subject {
    /// Iterates over up to `max` rounds. In the full tier, a slow store gets fewer, but at least a
    /// tenth.
    pub(in crate::cases) fn rounds(&self, max: usize) -> impl Iterator<Item = usize> + use<> {
        let is_capped = !self.is_virtual() && Tier::current() != Tier::Full;
        let is_timed = !self.is_exact() && !is_capped;
        let max = if is_capped { max.min(Tier::ROUNDS) } else { max };
        let clock = Arc::clone(self.clock());
        let began = clock.now();
        let time = self.units(4).max(Duration::from_secs(10));
        let should_continue = move |round: &usize| {
            !is_timed || *round < max.div_ceil(10) || elapsed(&*clock, began) < time
        };
        (0..max).take_while(should_continue)
    }

    /// Waits until a fresh owner is granted the key, and returns the time of that response.
    pub(in crate::cases) async fn until_free(&self, key: &LockKey, timeout: Duration) -> Moment {
        let clock = self.clock();
        let timeout = timeout + self.lateness();
        let deadline = clock.now().after(timeout);

        loop {
            let probe = self.lock(key, self.long());
            let response = probe.try_acquire().await.unwrap();
            let now = clock.now();
            if let Attempt::Granted(_) = response {
                release(&probe).await;
                return now;
            }

            assert!(
                now < deadline,
                "guarantee T1: `{key}` should be free within {timeout:?}, but an attempt still \
                 got {response:?}"
            );
            self.pass(Duration::from_millis(5)).await;
        }
    }

    /// Returns the timeout to use when waiting for a signal.
    pub(in crate::cases) fn signal_timeout(&self) -> Sleep {
        self.deferred_signal_timeout()()
    }

    /// Returns a function that starts a [`signal_timeout`](Self::signal_timeout), for a task that
    /// must wait for its turn before it can expect a signal.
    pub(in crate::cases) fn deferred_signal_timeout(
        &self,
    ) -> impl FnOnce() -> Sleep + Send + use<> {
        let clock = Arc::clone(self.clock());
        let limit = self.units(10);
        move || clock.sleep(limit)
    }

    /// Waits until a condition holds, and panics on a timeout.
    pub(in crate::cases) async fn until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let clock = self.clock();
        let deadline = clock.now().after(self.units(20));
        while !condition() {
            assert!(
                clock.now() < deadline,
                "timed out after {:?} waiting until {what}",
                self.units(20)
            );
            self.pass(Duration::from_millis(5)).await;
        }
    }
}

/// Returns the time elapsed since `since`.
pub(in crate::cases) fn elapsed(clock: &dyn Clock, since: Moment) -> Duration {
    clock.now().since(since)
}
