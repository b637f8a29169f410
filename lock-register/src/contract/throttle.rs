//! How long an HTTP service wants to be left alone.

use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use tokio::time::Instant;

use crate::contract::repeats::Failures;

/// The longest pause that is honored. A waiter that is silent for longer loses its place.
const MAX_PAUSE: Duration = Duration::from_secs(20);

/// A longer `Retry-After` is cut to this, which no request's timeout is likely to reach.
const MAX_ASKED: Duration = Duration::from_secs(600);

/// The range of the pauses if the server names none. They double until a request succeeds.
const MIN_GUESS: Duration = Duration::from_secs(1);
const MAX_GUESS: Duration = Duration::from_secs(8);

/// Computes [`Register::throttled_for`](crate::Register::throttled_for) from a store's responses.
#[derive(Debug, Default)]
pub struct Throttle {
    state: Mutex<State>,
    pub(super) failures: Failures,
}

#[derive(Debug, Default)]
struct State {
    until: Option<Instant>,
    /// The end of the pause that the server has named, as opposed to one that was guessed.
    asked_until: Option<Instant>,
    last_guess: Duration,
}

impl Throttle {
    /// Records a response, given its status and its `Retry-After` and `Date` headers.
    pub fn record(&self, status: u16, retry_after: Option<&str>, date: Option<&str>) {
        let is_paused = !self.remaining().is_zero();
        let mut state = locked(&self.state);

        let asked_pause = retry_after.and_then(|text| parse(text.trim(), date));
        let pause = match (status, asked_pause) {
            (429 | 500.., Some(pause)) => {
                state.asked_until = Some(Instant::now() + pause.min(MAX_ASKED));
                pause.min(MAX_PAUSE)
            }
            // A request that was sent during the pause does not extend it.
            (429, None) if is_paused => return,
            (429, None) => {
                state.last_guess = (2 * state.last_guess).clamp(MIN_GUESS, MAX_GUESS);
                state.last_guess
            }
            _ => {
                state.last_guess = Duration::ZERO;
                // A store that serves requests again should not lose its repeats for minutes.
                state.asked_until = state.asked_until.min(state.until);
                return;
            }
        };

        state.until = state.until.max(Some(Instant::now() + pause));
    }

    /// Returns how long the current pause still lasts.
    pub fn remaining(&self) -> Duration {
        time_until(locked(&self.state).until)
    }

    /// Returns what is left of the server's last `Retry-After`.
    pub(super) fn asked_for(&self) -> Duration {
        time_until(locked(&self.state).asked_until)
    }
}

fn time_until(end: Option<Instant>) -> Duration {
    end.map_or(Duration::ZERO, |end| end.duration_since(Instant::now()))
}

/// Parses a number of seconds, or a time on the server's clock.
fn parse(retry_after: &str, date: Option<&str>) -> Option<Duration> {
    if let Ok(seconds) = retry_after.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let [until, now] = [retry_after, date?].map(|text| httpdate::parse_http_date(text).ok());
    until?.duration_since(now?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn follows_the_header_up_to_a_limit() {
        for (status, header, seconds) in [
            (429, "8", 8),
            (504, "3", 3),
            (503, "Thu, 01 Jan 2026 00:00:05 GMT", 5),
            (429, "18446744073709551615", 20),
            (503, "soon", 0),
            (200, "8", 0),
        ] {
            let throttle = Throttle::default();
            throttle.record(status, Some(header), Some("Thu, 01 Jan 2026 00:00:00 GMT"));
            throttle.record(429, Some("0"), None);
            assert_eq!(throttle.remaining().as_secs(), seconds, "{status} {header}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_longer_pauses_until_a_request_succeeds() {
        let throttle = Throttle::default();
        for (status, seconds) in
            [(429, 1), (429, 2), (429, 4), (429, 8), (429, 8), (200, 0), (429, 1)]
        {
            throttle.record(status, None, None);
            throttle.record(status, None, None);
            assert_eq!(throttle.remaining().as_secs(), seconds);
            tokio::time::sleep(throttle.remaining()).await;
        }
    }
}
