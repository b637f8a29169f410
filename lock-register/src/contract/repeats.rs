//! When a request to an HTTP service is repeated.
//!
//! Such services fail a small share of their requests in normal use. Repeating is safe for a read,
//! and for a write whose refusal proves that nothing was written. Any other write could collide
//! with its own first copy.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lock_core::__transport::{delayed_by, time_left};
use lock_core::Error;
use lock_core::backend::Effect;
use tokio::time::{Instant, sleep};

use crate::contract::throttle::Throttle;

/// The shortest pause before each repeat. The actual one is up to twice as long.
const PAUSES: [Duration; 2] = [Duration::from_millis(25), Duration::from_millis(400)];

/// After this many failures in a row the store is down, and repeats would only add to its load.
const OUTAGE_AFTER: u32 = 6;

/// The time that a repeat may take if the request's timeout is not known.
const DEFAULT_TIME_LEFT: Duration = Duration::from_secs(2);

tokio::task_local! {
    static IS_WAITING: ();
}

/// Runs a request on behalf of waiters. It is not repeated while the store is throttling.
pub(crate) fn as_waiter<F: Future>(request: F) -> impl Future<Output = F::Output> {
    IS_WAITING.scope((), request)
}

/// Counts the failures since the last success. Reads and writes are throttled separately.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    reads: AtomicU32,
    writes: AtomicU32,
}

/// Decides about the repeats of one request.
#[derive(Debug)]
pub struct Repeats<'a> {
    throttle: &'a Throttle,
    is_read: bool,
    count: usize,
    sent: Instant,
}

impl Throttle {
    /// Starts a request that changes nothing.
    pub fn begin_read(&self) -> Repeats<'_> {
        Repeats { throttle: self, is_read: true, count: 0, sent: Instant::now() }
    }

    /// Starts a request that may change something.
    pub fn begin_write(&self) -> Repeats<'_> {
        Repeats { is_read: false, ..self.begin_read() }
    }
}

impl Repeats<'_> {
    /// Records the error of the last copy, if it failed. If the request should be sent again, waits
    /// for the right moment and returns `true`.
    pub async fn wait_after(&mut self, error: Option<&Error>) -> bool {
        let Some(pause) = self.pause_after(error) else { return false };
        delayed_by("the store to recover from an error", sleep(pause)).await;

        self.count += 1;
        self.sent = Instant::now();
        true
    }

    fn pause_after(&self, error: Option<&Error>) -> Option<Duration> {
        let Failures { reads, writes } = &self.throttle.failures;
        let failures = if self.is_read { reads } else { writes };
        let Some(error) = error.filter(|error| error.is_unavailable()) else {
            failures.store(0, Ordering::Relaxed);
            return None;
        };
        let is_outage = failures.fetch_add(1, Ordering::Relaxed) >= OUTAGE_AFTER;

        // The client itself resends a request while its login is pending.
        let is_safe = self.is_read || error.effect() == Effect::NotApplied;
        if is_outage || !is_safe || error.is_login_pending() {
            return None;
        }
        if IS_WAITING.try_with(|()| ()).is_ok() && !self.throttle.remaining().is_zero() {
            return None;
        }

        let pause = PAUSES.get(self.count)?.mul_f64(1.0 + fastrand::f64());
        let pause = pause.max(self.throttle.asked_for());
        let needed = pause + self.sent.elapsed() * 5 / 4;
        (needed < time_left().unwrap_or(DEFAULT_TIME_LEFT)).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use lock_core::__transport::Allowance;
    use lock_core::ErrorKind;

    use super::*;

    /// Returns how often a request is sent within five seconds, if every copy fails like this.
    async fn copies(mut repeats: Repeats<'_>, kind: ErrorKind, effect: Effect) -> u32 {
        let error = Error::new(kind, "failed").with_effect(effect);
        let mut copies = 1;
        let sending = async {
            while repeats.wait_after(Some(&error)).await {
                copies += 1;
            }
        };
        Allowance::new(Duration::from_secs(5)).scope(sending).await;
        copies
    }

    async fn reads(throttle: &Throttle) -> u32 {
        copies(throttle.begin_read(), ErrorKind::Unavailable, Effect::Unknown).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_is_repeated_only_after_a_passing_refusal() {
        for (kind, effect, expected) in [
            (ErrorKind::Unavailable, Effect::NotApplied, 3),
            (ErrorKind::Unavailable, Effect::Unknown, 1),
            (ErrorKind::Denied, Effect::NotApplied, 1),
        ] {
            assert_eq!(copies(Throttle::default().begin_write(), kind, effect).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_keeps_failing_gets_no_repeats_until_it_recovers() {
        let throttle = Throttle::default();
        for expected in [3, 3, 1, 1] {
            assert_eq!(reads(&throttle).await, expected);
        }
        assert!(!throttle.begin_write().wait_after(None).await);
        assert_eq!(reads(&throttle).await, 1);
        assert!(!throttle.begin_read().wait_after(None).await);
        assert_eq!(reads(&throttle).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_repeats_nothing_while_the_store_is_throttling() {
        for (status, expected) in [(500, 3), (429, 1)] {
            let throttle = Throttle::default();
            throttle.record(status, None, None);
            assert_eq!(as_waiter(reads(&throttle)).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeat_obeys_retry_after_or_is_skipped() {
        for (header, expected, seconds) in [("3", 3, 3), ("8", 1, 0)] {
            let throttle = Throttle::default();
            throttle.record(429, Some(header), None);
            let began = Instant::now();
            assert_eq!(reads(&throttle).await, expected);
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
