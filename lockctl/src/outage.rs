//! Waiting for a store that has not started yet, or has gone away.

use std::time::Duration;

use leasehold::Acquire;
use leasehold::clock::{Clock as _, Moment, SystemClock};

use crate::args::WaitArgs;
use crate::end::{self, Result};
use crate::say;

/// The pause before an unavailable store is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long to keep trying an unavailable store. Connecting and acquiring share this time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    until: Moment,
}

impl Patience {
    pub(crate) const FOREVER: Self = Self { until: Moment::NEVER };

    /// Starts the wait that the arguments ask for, or `default` if they ask for none.
    pub(crate) fn start(args: &WaitArgs, default: Duration) -> Self {
        let time = if args.forever { Duration::MAX } else { args.time().unwrap_or(default) };
        Self { until: SystemClock.now().after(time) }
    }

    pub(crate) fn left(self) -> Duration {
        self.until.since(SystemClock.now())
    }

    /// Reduces an explicit `--wait` to the time that is left.
    pub(crate) fn shorten(self, args: &WaitArgs, acquire: Acquire) -> Acquire {
        match args.time() {
            Some(time) if !time.is_zero() => acquire.wait_at_most(self.left()),
            _ => acquire,
        }
    }

    /// Repeats `attempt` while it fails because the store is unavailable and there is time left.
    pub(crate) async fn retry<T>(self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let mut is_reported = false;
        loop {
            let pause = match attempt().await {
                Err(failure) if failure.code == end::UNAVAILABLE && !self.left().is_zero() => {
                    if !std::mem::replace(&mut is_reported, true) {
                        say::remark(&format!("waiting for the store: {failure}"));
                    }
                    failure.pause.max(RETRY_INTERVAL)
                }
                result => return result,
            };
            tokio::time::sleep(pause.min(self.left())).await;
        }
    }
}
