//! A validated time to live.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};

/// A time to live (TTL) in whole milliseconds, between [`Ttl::MIN`] and [`Ttl::MAX`].
///
/// Zero and overly long durations are rejected here, before any request is sent (guarantee T1), so
/// all backends accept the same range and none needs its own check.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::backend::Ttl;
/// use std::time::Duration;
///
/// let ttl = Ttl::new(Duration::from_micros(1)).unwrap(); // rounded up
/// assert_eq!((ttl.as_millis(), ttl.as_duration()), (1, Duration::from_millis(1)));
/// assert!(Ttl::new(Duration::ZERO).unwrap_err().is_invalid());
/// assert!(Ttl::new(Duration::MAX).unwrap_err().is_invalid());
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl {
    millis: NonZeroU64,
}

/// Allows for the resolution of both clocks: 1 ms on each side, as on redis.io.
const GRANULARITY: Duration = Duration::from_millis(2);

impl Ttl {
    /// The shortest TTL: one millisecond.
    pub const MIN: Self = Self { millis: NonZeroU64::MIN };
    /// The longest TTL: 365 days.
    pub const MAX: Self =
        Self { millis: NonZeroU64::MIN.saturating_add(365 * 24 * 60 * 60 * 1000 - 1) };

    /// The minimum allowance for clock drift between holder and store, in parts per million. This
    /// is 1%, as in the Redlock description on redis.io and its common implementations.
    pub(crate) const DRIFT_MILLIONTHS: u32 = 10_000;

    /// Validates a duration and rounds it up to whole milliseconds.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] if `ttl` is zero or longer than [`Ttl::MAX`].
    pub fn new(ttl: Duration) -> Result<Self> {
        let fraction = u64::from(ttl.subsec_nanos().div_ceil(1_000_000));
        let reject = |why| Err(Error::new(ErrorKind::Invalid, why));
        match NonZeroU64::new(ttl.as_secs().saturating_mul(1_000).saturating_add(fraction)) {
            None => reject("the TTL is zero; it must be at least 1ms".to_owned()),
            Some(millis) if millis <= Self::MAX.millis => Ok(Self { millis }),
            _ => reject(format!("the TTL is {}s; the maximum is 365 days", ttl.as_secs())),
        }
    }

    /// Returns the TTL as a duration.
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.millis.get())
    }

    /// Returns the TTL in milliseconds.
    pub const fn as_millis(self) -> u64 {
        self.millis.get()
    }

    /// Returns how long a lease with this TTL is guaranteed to last (guarantee G1).
    ///
    /// Validity is measured from just *before* the request is sent. It is the TTL minus 1% for
    /// clock drift and 2 ms for clock resolution, or zero if the TTL is too short to cover those.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::backend::Ttl;
    /// use std::time::Duration;
    ///
    /// let ttl = Ttl::new(Duration::from_secs(30))?;
    /// assert_eq!(ttl.validity(), Duration::from_millis(30_000 - 300 - 2));
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn validity(self) -> Duration {
        self.validity_with(Self::DRIFT_MILLIONTHS)
    }

    /// Like [`validity`](Ttl::validity), with a custom drift in parts per million.
    pub(crate) fn validity_with(self, drift_millionths: u32) -> Duration {
        // A millionth of a millisecond is a nanosecond, and the longest TTL has under 2^55 of them.
        let kept = u64::from(1_000_000_u32.saturating_sub(drift_millionths));
        Duration::from_nanos(self.millis.get() * kept).saturating_sub(GRANULARITY)
    }
}

impl From<Ttl> for Duration {
    fn from(ttl: Ttl) -> Self {
        ttl.as_duration()
    }
}

impl TryFrom<Duration> for Ttl {
    type Error = Error;

    fn try_from(ttl: Duration) -> Result<Self> {
        Self::new(ttl)
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", humantime::format_duration(self.as_duration()))
    }
}

impl fmt::Debug for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ttl({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// TTLs are rounded up to whole milliseconds, and rejected if out of range.
    ///
    /// Covers T1, B-L10.
    #[test]
    fn rounds_up_short_ttls_and_rejects_out_of_range() {
        let millis = |d| Ttl::new(d).map(Ttl::as_millis);
        assert_eq!(millis(Duration::from_nanos(1)).unwrap(), 1);
        assert_eq!(millis(Duration::from_micros(999)).unwrap(), 1);
        assert_eq!(millis(Duration::from_micros(1_001)).unwrap(), 2);
        assert_eq!(Ttl::new(Ttl::MAX.as_duration()).unwrap(), Ttl::MAX);
        for invalid in [
            Duration::ZERO,
            Ttl::MAX.as_duration() + Duration::from_nanos(1),
            Duration::from_millis(u64::MAX),
            Duration::from_secs(1 << 53),
            Duration::MAX,
        ] {
            assert!(millis(invalid).unwrap_err().is_invalid(), "{invalid:?}");
        }
    }
}
