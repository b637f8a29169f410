//! What the clocks of a store show.

use std::sync::Arc;
use std::time::Duration;

/// What the clocks of a store show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Time {
    lease: Duration,
    era: Arc<str>,
    day: Duration,
    error: Duration,
}

impl Time {
    /// Describes a store whose only clock shows the time of day, as the time since 1970.
    pub fn of_day(day: Duration) -> Self {
        Self { lease: day, era: Arc::from(""), day, error: Duration::ZERO }
    }

    /// Adds a second clock, by which leases end. It never steps, but may start again.
    ///
    /// `era` names the present run of that clock, such as the boot of a host. Times of different
    /// eras cannot be compared. So the first verb that finds a lease of another era gives it its
    /// whole ttl again.
    #[must_use]
    pub fn with_lease_clock(mut self, now: Duration, era: impl Into<Arc<str>>) -> Self {
        (self.lease, self.era) = (now, era.into());
        self
    }

    /// Sets how far two readings of the clock can be wrong against each other, for example a second
    /// for a clock that shows whole seconds. Leases end later by as much.
    #[must_use]
    pub fn with_error(mut self, error: Duration) -> Self {
        self.error = error;
        self
    }

    /// Returns the clock that leases end by.
    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// Returns the name of the present run of that clock.
    pub fn era(&self) -> &str {
        &self.era
    }

    /// Returns the time of day, since 1970.
    pub fn day(&self) -> Duration {
        self.day
    }

    /// Returns how far two readings can be wrong against each other.
    pub fn error(&self) -> Duration {
        self.error
    }
}
