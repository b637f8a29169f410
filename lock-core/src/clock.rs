//! The clocks that measure leases, which tests can replace to control time.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The owned future returned by [`Clock::sleep`] and [`Clock::sleep_until`].
pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A monotonic source of time and timers.
///
/// [`Moment`]s from different clocks are not comparable.
///
/// # Contract
///
/// * `now` never goes backwards.
/// * `sleep_until` may wake late, and very late after a suspend, so the client calls `now` again on
///   every wakeup (guarantee G1).
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::clock::{Clock, Moment, Sleep, SystemClock};
/// use std::time::Duration;
///
/// /// A clock that runs one minute ahead of the system clock.
/// #[derive(Debug)]
/// struct Ahead;
///
/// impl Clock for Ahead {
///     fn now(&self) -> Moment {
///         SystemClock.now().after(Duration::from_secs(60))
///     }
///
///     fn sleep_until(&self, moment: Moment) -> Sleep {
///         SystemClock.sleep_until(moment.before(Duration::from_secs(60)))
///     }
/// }
/// ```
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Moment;

    /// Waits until `now()` has reached `moment`.
    ///
    /// # Cancel safety
    ///
    /// The returned future can be dropped at any time.
    fn sleep_until(&self, moment: Moment) -> Sleep;

    /// Waits until `time` has elapsed.
    ///
    /// # Cancel safety
    ///
    /// The returned future can be dropped at any time.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
    /// use leasehold::clock::Clock;
    /// use leasehold::memory::ManualClock;
    /// use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    ///
    /// let clock = ManualClock::new();
    /// let hour = Duration::from_hours(1);
    /// let napping = clock.sleep(hour);
    /// clock.advance(hour).await; // takes no real time
    /// napping.await;
    /// # }
    /// ```
    fn sleep(&self, time: Duration) -> Sleep {
        self.sleep_until(self.now().after(time))
    }

    /// Returns the date and time, which can jump in either direction.
    ///
    /// Job schedules use this, but leases never do. The default is [`SystemTime::now`].
    fn wall_time(&self) -> SystemTime {
        SystemTime::now()
    }

    /// Returns whether this is the [`SystemClock`], whose timers work on any runtime. This is not
    /// public API.
    #[doc(hidden)]
    fn __is_system(&self) -> bool {
        false
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: Clock + ?Sized> Clock for Arc<C> {
    fn sleep(&self, time: Duration) -> Sleep {
        (**self).sleep(time)
    }

    fn now(&self) -> Moment {
        (**self).now()
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        (**self).sleep_until(moment)
    }

    fn wall_time(&self) -> SystemTime {
        (**self).wall_time()
    }

    fn __is_system(&self) -> bool {
        (**self).__is_system()
    }
}

/// A point in time on a [`Clock`], measured from that clock's start.
///
/// It has nanosecond resolution and a range of about five centuries. Arithmetic saturates instead
/// of overflowing.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::clock::Moment;
/// use std::time::Duration;
///
/// let minute = Duration::from_secs(60);
/// let moment = Moment::from_start(minute);
/// assert_eq!(moment.after(minute).since(moment), minute);
/// assert_eq!(moment.before(2 * minute), Moment::default()); // the start of the clock
/// assert_eq!(moment.after(Duration::MAX), Moment::NEVER);
/// assert_eq!(moment.since_start(), minute);
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(u64);

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
const fn nanos(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1_000_000_000).saturating_add(duration.subsec_nanos() as u64)
}

impl Moment {
    /// A deadline that is never reached.
    pub const NEVER: Self = Self(u64::MAX);

    /// Creates the moment `elapsed` after the clock's start.
    pub const fn from_start(elapsed: Duration) -> Self {
        Self(nanos(elapsed))
    }

    /// Returns the time since the clock's start.
    pub const fn since_start(self) -> Duration {
        Duration::from_nanos(self.0)
    }

    /// Adds a duration, saturating at [`Moment::NEVER`].
    #[must_use]
    pub const fn after(self, later: Duration) -> Self {
        Self(self.0.saturating_add(nanos(later)))
    }

    /// Subtracts a duration, saturating at the clock's start.
    #[must_use]
    pub const fn before(self, earlier: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(earlier)))
    }

    /// Returns the time elapsed from `earlier` to this moment, saturating at zero.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Debug for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Moment").field(&self.since_start()).finish()
    }
}

/// The system's monotonic clock, including time spent suspended.
///
/// This is the default for out-of-process stores. A clock that stops during suspend would be
/// unsafe, because a laptop that slept through its lease would still believe that it held the lock.
///
/// **No clock reveals that a virtual machine was paused by its host.** After such a pause, the
/// holder keeps trusting its lease until the next renewal, and only fencing protects the data.
///
/// | system | clock |
/// |---|---|
/// | Linux, Android | `CLOCK_BOOTTIME`, because `Instant` does not count suspended time there |
/// | Apple | `CLOCK_MONOTONIC`, which counts suspended time there |
/// | Windows and others | [`std::time::Instant`], which counts suspended time on Windows |
///
/// Sleeping uses tokio timers.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::clock::{Clock, SystemClock};
///
/// let began = SystemClock.now();
/// // … work, or a suspended laptop …
/// println!("{:?} have passed", SystemClock.now().since(began));
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Moment {
        Moment::from_start(system_time())
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        Box::pin(async move {
            loop {
                let left = moment.since(Self.now());
                if left.is_zero() {
                    return;
                }
                tokio::time::sleep(left).await;
            }
        })
    }

    fn __is_system(&self) -> bool {
        true
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
const SUSPEND_AWARE: rustix::time::ClockId = rustix::time::ClockId::Boottime;
#[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
const SUSPEND_AWARE: rustix::time::ClockId = rustix::time::ClockId::Monotonic;

#[cfg(unix)]
fn system_time() -> Duration {
    // The kernel never reports a negative time since boot.
    rustix::time::clock_gettime(SUSPEND_AWARE).try_into().unwrap_or_default()
}

#[cfg(not(unix))]
fn system_time() -> Duration {
    use std::sync::LazyLock;
    use std::time::Instant;
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// A clock backed by tokio's, which tests can control with `start_paused` and
/// `tokio::time::advance`.
///
/// **Use this only with in-process stores.** Unless the runtime is paused it reads
/// [`std::time::Instant`], which does not count suspended time on Linux and is therefore unsafe
/// with a remote store.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::clock::{Clock, TokioClock};
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// // In a test with `#[tokio::test(start_paused = true)]`:
/// let clock = TokioClock::new();
/// let began = clock.now();
/// tokio::time::advance(Duration::from_hours(1)).await; // returns immediately
/// assert_eq!(clock.now().since(began), Duration::from_hours(1));
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct TokioClock {
    start: tokio::time::Instant,
    /// The wall-clock time at `start`.
    date: SystemTime,
}

impl TokioClock {
    /// Creates a clock that starts now.
    pub fn new() -> Self {
        Self::starting_at(SystemTime::now())
    }

    /// Creates a clock whose [wall-clock time](Clock::wall_time) starts at `date`, for testing a
    /// schedule on a particular day.
    pub fn starting_at(date: SystemTime) -> Self {
        Self { start: tokio::time::Instant::now(), date }
    }
}

impl Default for TokioClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for TokioClock {
    fn now(&self) -> Moment {
        Moment::from_start(self.start.elapsed())
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        let start = self.start;
        Box::pin(async move {
            match start.checked_add(moment.since_start()) {
                Some(instant) => tokio::time::sleep_until(instant).await,
                None => std::future::pending().await,
            }
        })
    }

    fn wall_time(&self) -> SystemTime {
        self.date.checked_add(self.start.elapsed()).unwrap_or(self.date)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_saturate_at_both_ends() {
        let start = Moment::default();
        assert_eq!(start.after(Duration::MAX).after(Duration::MAX), Moment::NEVER);
        assert_eq!(start.before(Duration::MAX), start);
        assert_eq!(start.since(Moment::NEVER), Duration::ZERO);
    }

    /// Covers G1, B-W15.
    #[test]
    fn the_system_clock_is_monotonic() {
        let seen: Vec<_> = (0..1000).map(|_| SystemClock.now()).collect();
        assert!(seen.is_sorted());
    }

    #[cfg(target_os = "linux")]
    /// Covers G1.
    #[test]
    fn the_system_clock_counts_suspended_time() {
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
        let boot: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
        let now = SystemClock.now().since_start().as_secs_f64();
        assert!((now - boot).abs() < 60.0, "{now} is not the {boot} s since boot");
    }

    #[tokio::test(start_paused = true)]
    async fn sleeps_end_at_their_moment_on_tokio_time() {
        let clock = TokioClock::new();
        let wake = clock.now().after(Duration::from_hours(1));
        clock.sleep_until(wake).await;
        assert_eq!(clock.now(), wake);
    }
}
