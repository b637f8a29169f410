//! Backend latency, and the grace period it gives the final attempt of a wait.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The latency of the most recent attempt that got a response, and of the most recent renewal.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    /// In nanoseconds. Zero only before the first response.
    last: AtomicU64,
    /// The same for successful renewals.
    last_renewal: AtomicU64,
}

impl Latency {
    pub(crate) fn record(&self, took: Duration) {
        self.last.store(nanos(took), Ordering::Relaxed);
    }

    pub(crate) fn record_renewal(&self, took: Duration) {
        self.last_renewal.store(nanos(took), Ordering::Relaxed);
    }

    /// Returns how long a renewal is likely to take. Before the first, an attempt is the only hint.
    pub(crate) fn of_renewals(&self) -> Duration {
        Duration::from_nanos(match self.last_renewal.load(Ordering::Relaxed) {
            0 => self.last.load(Ordering::Relaxed),
            nanos => nanos,
        })
    }

    /// Returns how far past the deadline the final attempt of a bounded wait may run (guarantee
    /// W1).
    ///
    /// This is twice the last latency, clamped to between 100 ms and 1 s, or 500 ms before the
    /// first response.
    #[inline]
    pub(crate) fn grace(&self) -> Duration {
        match self.last.load(Ordering::Relaxed) {
            0 => Duration::from_millis(500),
            nanos => (Duration::from_nanos(nanos).saturating_mul(2))
                .clamp(Duration::from_millis(100), Duration::from_secs(1)),
        }
    }
}

fn nanos(took: Duration) -> u64 {
    u64::try_from(took.as_nanos()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers W1.
    #[test]
    fn grace_is_twice_the_last_latency() {
        let ms = Duration::from_millis;
        let latency = Latency::default();
        assert_eq!(latency.grace(), ms(500), "nothing is known");
        for (took, grace) in [(ms(0), 100), (ms(3), 100), (ms(120), 240), (ms(9_000), 1_000)] {
            latency.record(took);
            assert_eq!(latency.grace(), ms(grace), "after {took:?}");
        }
    }
}
