//! A client's safety margins, which decide how much of a TTL it relies on.

use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};
use crate::value::Ttl;

/// The upper bound on the default stop margin.
const MAX_STOP_MARGIN: Duration = Duration::from_secs(5);

/// How long before its TTL a lease is treated as expired (guarantee G1), and how long before that
/// it is declared lost (guarantee G2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Margins {
    /// The allowed clock drift in parts per million, at least [`Ttl::DRIFT_MILLIONTHS`].
    drift: u32,
    /// How long before its deadline a lock is declared lost, or `None` for the default.
    stop: Option<Duration>,
}

impl Default for Margins {
    fn default() -> Self {
        Self { drift: Ttl::DRIFT_MILLIONTHS, stop: None }
    }
}

impl Margins {
    /// Creates margins from a client's settings.
    ///
    /// # Errors
    ///
    /// Fails if the drift is out of range.
    pub(crate) fn new(drift: Option<f64>, stop: Option<Duration>) -> Result<Self> {
        let Some(drift) = drift else { return Ok(Self { stop, ..Self::default() }) };
        if !(0.01..=0.5).contains(&drift) {
            return Err(Error::misconfigured(format!(
                "the clock drift {drift} is out of range; use 0.01 to 0.5 (the default is 0.01)"
            )));
        }
        // The range check above guarantees that this fits.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked above")]
        let millionths = (drift * 1e6).ceil() as u32;
        Ok(Self { drift: millionths.max(Ttl::DRIFT_MILLIONTHS), stop })
    }

    /// Returns how long a lease is guaranteed to last, measured from just before its request.
    #[inline]
    pub(crate) fn validity(self, ttl: Ttl) -> Duration {
        ttl.validity_with(self.drift)
    }

    /// Returns how long before its deadline a lease with this TTL is declared lost.
    #[inline]
    pub(crate) fn stop(self, ttl: Ttl) -> Duration {
        let tenth = || Duration::from_micros(ttl.as_millis() * 100);
        self.stop.unwrap_or_else(|| tenth().min(MAX_STOP_MARGIN))
    }

    /// Returns how long a lease counts as held, measured from just before its request.
    #[inline]
    pub(crate) fn usable(self, ttl: Ttl) -> Duration {
        self.validity(ttl).saturating_sub(self.stop(ttl))
    }

    /// Checks that a TTL is in range and longer than the clock margin.
    pub(crate) fn usable_ttl(self, ttl: Duration) -> Result<Ttl> {
        let ttl = Ttl::new(ttl)?;
        if self.validity(ttl).is_zero() {
            let longer = (1..).find_map(|millis| {
                let ttl = Ttl::new(Duration::from_millis(millis)).ok()?;
                (!self.validity(ttl).is_zero()).then_some(millis)
            });
            let min = longer.unwrap_or_default();
            let message =
                format!("the TTL {ttl} is shorter than the safety margins; use at least {min}ms");
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(ttl)
    }

    /// Checks that a TTL also outlasts its stop margin, and returns the usable remainder.
    pub(crate) fn usable_part(self, ttl: Ttl) -> Result<Duration> {
        let usable = self.usable(ttl);
        if usable.is_zero() {
            let margin = self.stop(ttl);
            let message = format!(
                "the stop margin {margin:?} uses up the whole TTL {ttl}; choose a longer TTL"
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(usable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Covers G1.
    #[test]
    fn the_drift_can_only_be_raised() {
        let ttl = Ttl::new(Duration::from_secs(10)).unwrap();
        let validity = |drift| Margins::new(drift, None).unwrap().validity(ttl);
        assert_eq!(validity(None), ttl.validity());
        assert_eq!(validity(Some(0.01)), ttl.validity());
        assert_eq!(validity(Some(0.05)), Duration::from_millis(9_500 - 2));
        for (drift, min) in [(0.01, 3), (0.5, 5)] {
            let margins = Margins::new(Some(drift), None).unwrap();
            assert!(margins.usable_ttl(Duration::from_millis(min)).is_ok());
            let error = margins.usable_ttl(Duration::from_millis(min - 1)).unwrap_err();
            assert!(error.to_string().ends_with(&format!("use at least {min}ms")), "{error}");
        }
        for bad in [0.0, 0.009_999, 0.51, -1.0, f64::NAN, f64::INFINITY] {
            let error = Margins::new(Some(bad), None).unwrap_err();
            assert!(error.is_misconfigured() && error.to_string().contains("0.01 to 0.5"));
        }
    }

    proptest! {
        /// Covers G1.
        #[test]
        fn no_drift_makes_a_lease_longer(millis in 1u64..=86_400_000, drift in 0.01f64..=0.5) {
            let ttl = Ttl::new(Duration::from_millis(millis)).unwrap();
            let margins = Margins::new(Some(drift), None).unwrap();
            prop_assert!(margins.validity(ttl) <= ttl.validity());
            let part = ttl.as_duration().mul_f64(1.0 - drift);
            prop_assert!(margins.validity(ttl) <= part);
            prop_assert!(margins.stop(ttl) <= ttl.as_duration() / 10);
        }
    }
}
