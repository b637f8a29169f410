//! The time of a store whose only clock is the `Date` header of its HTTP responses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use lock_core::{Error, ErrorKind, Result};

use crate::contract::time::Time;

const SECOND: Duration = Duration::from_secs(1);

/// A larger distance between the two clocks is logged.
const WARN_DISTANCE: Duration = Duration::from_secs(60);

/// A larger distance is an error, because each lease would be extended by that much. It cannot be
/// capped instead, since either clock may be the wrong one.
const MAX_DISTANCE: Duration = Duration::from_hours(1);

/// Turns the `Date` header of an HTTP response into a [`Time`].
///
/// `Date` has whole seconds, and each front end of a store has its own clock. `HttpClock` therefore
/// also consults the client's wall clock:
///
/// * A lease has expired only if both clocks say so.
/// * Each lease is extended by one second, the allowed [skew](Self::with_skew), and the distance
///   between the two clocks.
/// * Fencing tokens take their microseconds from the client, within the second of `Date`. They keep
///   increasing when a record is deleted, provided that the clients' clocks agree. Otherwise, they
///   do so from one second plus the skew after the deletion.
///
/// A wrong clock on either side only delays a takeover, by as much as it is off. Clocks that are more
/// than a minute apart cause a warning, and more than an hour an error. Two holders are possible only
/// if a front end **and** the client that talks to it are both ahead by more than the skew, or both
/// behind.
///
/// # Examples
///
/// ```
/// use lock_register::HttpClock;
/// use std::time::Duration;
///
/// # let date = httpdate::fmt_http_date(std::time::SystemTime::now());
/// let clock = HttpClock::new().with_skew(Duration::from_secs(5));
/// // Pass the headers `Date` and `Age` of the response that returned the record.
/// let time = clock.read(Some(&date), None)?;
/// assert!(time.error() >= Duration::from_secs(6));
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Debug)]
pub struct HttpClock {
    skew: Duration,
    has_warned: AtomicBool,
}

impl Default for HttpClock {
    fn default() -> Self {
        Self::new()
    }
}

impl HttpClock {
    /// The default for [`with_skew`](Self::with_skew): two seconds.
    pub const DEFAULT_SKEW: Duration = Duration::from_secs(2);

    /// Creates a clock with the default skew.
    pub fn new() -> Self {
        Self { skew: Self::DEFAULT_SKEW, has_warned: AtomicBool::new(false) }
    }

    /// Sets how far apart the clocks of the store's front ends may be. A crashed holder's lock is
    /// freed this much later.
    #[must_use]
    pub fn with_skew(mut self, skew: Duration) -> Self {
        self.skew = skew;
        self
    }

    /// Reads the time from the `Date` and `Age` headers of a response that has just arrived.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if `Date` is missing or
    /// invalid, if it is more than an hour from the client's clock, or if `Age` shows that the
    /// response came from a cache.
    pub fn read(&self, date: Option<&str>, age: Option<&str>) -> Result<Time> {
        self.read_at(date, age, SystemTime::now())
    }

    /// Like [`read`](Self::read), for the response to a request that was sent at `sent`. Prefer
    /// this if the process can be frozen between the two, as on AWS Lambda.
    ///
    /// # Errors
    ///
    /// The same as for `read`. If the wall clock has moved by more than a minute since `sent`, an
    /// old `Date` does not show that a clock is wrong. The error is then
    /// [`Unavailable`](ErrorKind::Unavailable), and the client repeats its request.
    pub fn read_since(
        &self,
        date: Option<&str>,
        age: Option<&str>,
        sent: SystemTime,
    ) -> Result<Time> {
        let now = SystemTime::now();
        if now.duration_since(sent).unwrap_or_else(|back| back.duration()) > WARN_DISTANCE {
            let message = "the process was frozen, or its clock was set, during a request";
            return Err(Error::new(ErrorKind::Unavailable, message).with_disconnected(true));
        }
        self.read_at(date, age, now)
    }

    /// Like [`read`](Self::read), with `now` in place of the client's wall clock.
    ///
    /// # Errors
    ///
    /// The same as for `read`.
    pub fn read_at(&self, date: Option<&str>, age: Option<&str>, now: SystemTime) -> Result<Time> {
        if age.is_some() {
            return Err(Error::misconfigured(
                "the response has an `Age` header, so it came from a cache and may be stale; \
                 connect to the store directly, or turn caching off in the proxy",
            ));
        }
        let Some(date) = date.and_then(|date| httpdate::parse_http_date(date).ok()) else {
            return Err(Error::misconfigured(
                "the response has no valid `Date` header, which leases expire by; connect to the \
                 store directly, or make the proxy pass that header on",
            ));
        };

        let [date, now] =
            [date, now].map(|time| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
        let seconds = date.as_secs().abs_diff(now.as_secs());
        let distance = Duration::from_secs(seconds);
        if distance > MAX_DISTANCE {
            let direction = if now < date { "behind" } else { "ahead of" };
            return Err(Error::misconfigured(format!(
                "this machine's clock is {seconds} seconds {direction} the store's, so leases \
                 cannot expire on time; synchronize the clocks"
            )));
        }
        if distance > WARN_DISTANCE && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                seconds,
                "this machine's clock differs from the store's, which delays the expiry of locks"
            );
        }

        // A lease expires only when both clocks say so, so leases follow the earlier one.
        let lease = if now < date { date.saturating_sub(distance) } else { date };
        // `Date` has whole seconds, so the client's clock supplies the fraction.
        let phase = Duration::from_micros(now.subsec_micros().into());
        let day = now.clamp(date, date + SECOND - Duration::from_micros(1));
        let error = (SECOND + distance).saturating_add(self.skew);
        let time = Time::of_day(day).with_lease_clock(lease, "").with_error(error);
        Ok(time.with_steps(SECOND, phase, date - lease))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATE: &str = "Sat, 26 Dec 2026 09:00:00 GMT";
    const DATE_MS: u64 = 1_798_275_600_000;

    /// Returns the lease clock and the wall clock relative to `Date`, and the error, in
    /// milliseconds.
    fn read(client_ahead_ms: i64) -> (i64, i64, u128) {
        let now = Duration::from_millis(DATE_MS.saturating_add_signed(client_ahead_ms));
        let time =
            HttpClock::new().read_at(Some(DATE), None, SystemTime::UNIX_EPOCH + now).unwrap();
        let relative =
            |time: Duration| i64::try_from(time.as_millis()).unwrap() - 1_798_275_600_000;
        (relative(time.lease()), relative(time.day()), time.error().as_millis())
    }

    /// Covers T1, F1.
    #[test]
    fn leases_follow_the_slower_clock_and_cover_the_faster_one() {
        assert_eq!(read(250), (0, 250, 3_000));
        assert_eq!(read(20_250), (0, 999, 23_000));
        assert_eq!(read(-19_750), (-20_000, 0, 23_000));
        assert_eq!(read(120_000), (0, 999, 123_000));
        assert_eq!(read(-120_000), (-120_000, 0, 123_000));
    }

    #[test]
    fn a_waiters_turn_goes_by_the_stores_clock() {
        for ahead_ms in [-299_750, 250, 300_250] {
            let now = Duration::from_millis(DATE_MS.saturating_add_signed(ahead_ms));
            let time = HttpClock::new().read_at(Some(DATE), None, SystemTime::UNIX_EPOCH + now);
            assert_eq!(time.unwrap().nominal_expiry(0), (DATE_MS + 250) * 1_000, "{ahead_ms}");
        }
    }

    /// Covers M3.
    #[test]
    fn a_turn_that_begins_as_the_second_ends_outlasts_the_next_reading() {
        let next_second = Duration::from_millis(DATE_MS) + SECOND;
        let time = HttpClock::new().read_at(Some(DATE), None, SystemTime::UNIX_EPOCH + next_second);
        let ends = Duration::from_micros(time.unwrap().nominal_expiry(1_000_000));
        assert!(ends > next_second, "{ends:?}");
    }

    /// Covers W3.
    #[test]
    fn rejects_clocks_that_are_more_than_an_hour_apart() {
        for (ahead_ms, direction) in [(3_601_000, "ahead of"), (-3_601_000, "behind")] {
            let now = Duration::from_millis(DATE_MS.saturating_add_signed(ahead_ms));
            let read = HttpClock::new().read_at(Some(DATE), None, SystemTime::UNIX_EPOCH + now);
            let error = read.unwrap_err();
            let expected = format!("3601 seconds {direction}");
            assert!(error.is_misconfigured() && error.to_string().contains(&expected), "{error}");
        }
    }

    #[test]
    fn a_response_that_is_handled_late_is_requested_again() {
        let clock = HttpClock::new();
        let hours = 2 * MAX_DISTANCE;
        for sent in [SystemTime::now() - hours, SystemTime::now() + hours] {
            let date = httpdate::fmt_http_date(sent);
            let late = clock.read_since(Some(&date), None, sent).unwrap_err();
            assert!(late.is_unavailable() && late.is_disconnected(), "{late}");
            let prompt = clock.read_since(Some(&date), None, SystemTime::now()).unwrap_err();
            assert!(prompt.is_misconfigured(), "{prompt}");
        }
    }

    /// Covers W3.
    #[test]
    fn rejects_cached_and_undated_responses() {
        for (date, age, names) in [
            (None, None, "`Date`"),
            (Some("now"), None, "`Date`"),
            (Some(DATE), Some("0"), "`Age`"),
        ] {
            let error = HttpClock::new().read(date, age).unwrap_err();
            assert!(error.is_misconfigured() && error.to_string().contains(names), "{error}");
        }
    }
}
