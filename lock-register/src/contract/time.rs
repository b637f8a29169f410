//! Readings of a store's clocks.

use std::sync::Arc;
use std::time::Duration;

/// A reading of a store's clocks: the wall clock, and the clock that leases expire by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Time {
    lease: Duration,
    era: Arc<str>,
    day: Duration,
    error: Duration,
    trusts_wall_clock: bool,
    steps: Option<Steps>,
}

/// How a lease clock with a coarse resolution relates to the true time. This only affects when
/// waiters act, never whether a holder's lease has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Steps {
    length: Duration,
    /// How much of the current step has passed.
    phase: Duration,
    /// How many whole steps another reader's clock may be ahead of this one.
    lag: Duration,
}

impl Time {
    /// Creates a reading for a store that only has a wall clock, given as the time since the Unix
    /// epoch.
    pub fn of_day(day: Duration) -> Self {
        Self {
            lease: day,
            era: Arc::from(""),
            day,
            error: Duration::ZERO,
            trusts_wall_clock: false,
            steps: None,
        }
    }

    /// Adds a separate clock for lease expiry, which never steps but may restart.
    ///
    /// `era` identifies the current epoch of that clock, such as a host's boot ID. Readings from
    /// different eras are not comparable, so the first operation that finds a lease from another
    /// era restarts its full TTL, unless you add
    /// [`with_wall_clock_across_eras`](Self::with_wall_clock_across_eras).
    #[must_use]
    pub fn with_lease_clock(mut self, now: Duration, era: impl Into<Arc<str>>) -> Self {
        self.lease = now;
        self.era = era.into();
        self
    }

    /// Measures the time between two eras by the wall clock, so that a restart of the lease clock
    /// neither revives nor extends a lease.
    ///
    /// A wall clock that jumps forward across the restart then expires leases early. Use this only
    /// if the holders normally stop with the clock, as processes do when their host reboots.
    /// Records last written without this setting still restart their full TTL.
    #[must_use]
    pub fn with_wall_clock_across_eras(mut self) -> Self {
        self.trusts_wall_clock = true;
        self
    }

    pub(crate) fn trusts_wall_clock(&self) -> bool {
        self.trusts_wall_clock
    }

    /// Sets the maximum error between two readings. Leases are extended by this amount.
    ///
    /// It is the clock's resolution **plus** the skew between the servers that may answer. For the
    /// `Date` header, use [`HttpClock`](crate::HttpClock) instead.
    #[must_use]
    pub fn with_error(mut self, error: Duration) -> Self {
        self.error = error;
        self
    }

    /// Returns the reading of the clock that leases expire by.
    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// Returns the current epoch of the lease clock.
    pub fn era(&self) -> &str {
        &self.era
    }

    /// Returns the wall-clock time since the Unix epoch.
    pub fn day(&self) -> Duration {
        self.day
    }

    /// Returns the maximum error between two readings.
    pub fn error(&self) -> Duration {
        self.error
    }

    pub(crate) fn with_steps(mut self, length: Duration, phase: Duration, lag: Duration) -> Self {
        self.steps = Some(Steps { length, phase, lag });
        self
    }

    /// Returns when something that starts now and must last for `duration` expires. Both are in
    /// microseconds.
    pub(crate) fn expiry(&self, duration: u64) -> u64 {
        micros(self.lease.saturating_add(self.error)).saturating_add(duration)
    }

    /// Like [`expiry`](Self::expiry), but without the allowance for skew, for something that nobody
    /// relies on.
    pub(crate) fn nominal_expiry(&self, duration: u64) -> u64 {
        // The phase is also zero if the response arrived just as its step ended. Counting from the
        // start of that step would end a waiter's turn at once.
        let lead = match self.steps {
            Some(Steps { lag, phase, .. }) => lag + phase.max(Duration::from_micros(1)),
            None => self.error,
        };
        micros(self.lease.saturating_add(lead)).saturating_add(duration)
    }

    /// Returns how long it takes until the lease clock shows `ends`, in microseconds, or later.
    pub(crate) fn until(&self, ends: u64) -> Duration {
        let Some(Steps { length, phase, .. }) = self.steps else {
            return Duration::from_micros(ends).saturating_sub(self.lease);
        };
        let ends = ends.checked_next_multiple_of(micros(length)).unwrap_or(ends);
        Duration::from_micros(ends).saturating_sub(self.lease + phase)
    }

    /// Estimates what the clocks show after `elapsed`.
    pub(crate) fn after(&self, elapsed: Duration) -> Self {
        let mut later = Self { day: self.day + elapsed, ..self.clone() };
        match &mut later.steps {
            None => later.lease += elapsed,
            Some(Steps { length, phase, .. }) => {
                let total = *phase + elapsed;
                *phase = Duration::from_micros(micros(total) % micros(*length));
                later.lease += Duration::from_micros(micros(total - *phase));
            }
        }
        later
    }
}

/// Converts to microseconds, the unit of all times in a record.
pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
