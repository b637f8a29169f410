//! Parsing durations in arguments.

use std::time::Duration;

use humantime::DurationError::NumberOverflow;
use lock_core::__private::{DurationError, parse_duration};

/// The seconds in a year of 365.25 days, as `humantime` counts it.
const YEAR: u64 = 31_557_600;

/// The longest accepted duration. It is effectively forever, but can still be added to a timestamp
/// in microseconds without overflowing.
const MAX: Duration = Duration::from_secs(100_000 * YEAR);

const TOO_LONG: &str = "the duration is too long; the limit is 100,000 years";

/// Parses a duration such as `250ms`, `30s` or `1h 30m`.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Ok(duration) => limited(duration),
        Err(DurationError::AmbiguousUnit) => {
            Err("the unit `M` could be minutes or months; write `m` or `months`".into())
        }
        // A fraction overflows if it is too precise.
        Err(DurationError::Invalid(NumberOverflow)) if !text.contains('.') => Err(TOO_LONG.into()),
        Err(_) => Err("expected a duration with a unit, such as `30s` or `1h 30m`".into()),
    }
}

/// Like [`time`], for options where zero would make no sense.
pub(crate) fn positive_time(text: &str) -> Result<Duration, String> {
    let duration = time(text)?;
    if duration < Duration::from_millis(1) {
        return Err("the duration must be at least `1ms`".into());
    }
    Ok(duration)
}

/// Like [`time`], but also accepts a plain number of seconds, as `flock` does.
pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds) if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') => {
            limited(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
        }
        _ => time(text),
    }
}

fn limited(duration: Duration) -> Result<Duration, String> {
    if duration > MAX { Err(TOO_LONG.into()) } else { Ok(duration) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_add_up_as_in_humantime() {
        for text in ["0", "1h30m", " 1 h 30 min ", "1.5h", "2days 4µs", "1month", "23h 50m"] {
            assert_eq!(time(text).unwrap(), humantime::parse_duration(text).unwrap(), "{text}");
        }
        for text in ["", "5", "1h 30", "-5s", "1h-5m", "s", "5M", "1,5s", "1e3s"] {
            assert!(time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn timeout_accepts_plain_seconds() {
        for (text, millis) in [("5", 5_000), ("0.25", 250), (".5", 500), ("0", 0), ("1m", 60_000)] {
            assert_eq!(timeout(text).unwrap(), Duration::from_millis(millis), "{text}");
        }
        for text in ["", ".", "-1", "nan", "inf", "1e3", "99999999999999999999999"] {
            assert!(timeout(text).is_err(), "{text}");
        }
    }
}
