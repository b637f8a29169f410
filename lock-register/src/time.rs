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
        (self.lease, self.era) = (now, era.into());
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

    /// Sets the maximum error between two readings, such as one second for a clock with
    /// whole-second resolution. Leases are extended by this amount.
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
}
