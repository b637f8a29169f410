//! Explains a signature that was rejected because of the time.

use std::time::Duration;

use lock_core::Error;
use lock_core::backend::Effect;

/// The clouds accept a signature from a clock that is off by five minutes, or by fifteen.
const HARMLESS: Duration = Duration::from_mins(4);

/// Returns an error if the `Date` of a rejection is far enough from our clock to explain it.
pub fn wrong_clock(date: Option<&str>) -> Option<Error> {
    let (distance, direction) = match httpdate::parse_http_date(date?).ok()?.elapsed() {
        Ok(distance) => (distance, "ahead of"),
        Err(early) => (early.duration(), "behind"),
    };
    let message = format!(
        "this machine's clock is {} seconds {direction} the store's, which rejects its \
         signatures; synchronize the clock",
        distance.as_secs()
    );
    (distance >= HARMLESS).then(|| Error::misconfigured(message).with_effect(Effect::NotApplied))
}
