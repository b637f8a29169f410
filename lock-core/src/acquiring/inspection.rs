//! The questions for which a waiter inspects its key.

use std::fmt::Write as _;

use super::acquisition::Acquisition;
use crate::backend::{Limit, Mode, Occupancy};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};

impl Acquisition {
    /// Inspects the key, and fails as unavailable if that has not finished by `end`.
    pub(super) async fn inspect_until(&mut self, end: Moment) -> Result<Occupancy> {
        let engine = &self.bound.engine;
        let too_late = || Error::new(ErrorKind::Unavailable, "no time is left to inspect the key");
        let limit = end.since(self.now());
        if limit.is_zero() {
            return Err(too_late());
        }

        tokio::select! {
            biased;
            found = engine.inspect(self.bound.key()) => found,
            () = engine.clock.sleep(limit) => Err(too_late()),
        }
    }

    /// Returns whether an owner token that the application has chosen may hold the key already.
    ///
    /// Such an owner must not wait behind this client's waiters, who are waiting for it. An attempt
    /// would tell too, but could overtake them.
    pub(super) async fn may_hold_already(&mut self) -> bool {
        let Ok(found) = self.inspect_until(self.timing.deadline()).await else { return true };
        let holders = found.holders();
        holders.len() < found.live() || holders.iter().any(|one| one.owner() == self.bound.owner())
    }

    /// Says in the timeout of a permit how full the semaphore is, if the store responds within the
    /// wait's grace period (guarantee W1).
    pub(super) async fn explain_timeout(&mut self, error: Error) -> Error {
        let Mode::Permit { of: limit } = self.bound.claim.mode() else { return error };
        let end = self.timing.end_of_grace(&self.bound.engine.latency);
        match self.inspect_until(end).await.ok().and_then(|found| describe(&found, limit)) {
            Some(text) => {
                let message = format!("the wait for a permit timed out; {text}");
                Error::new(ErrorKind::TimedOut, message).with_remaining(error.remaining())
            }
            None => error,
        }
    }
}

/// Describes a semaphore to a claim with this limit. Returns `None` if no permit is held.
fn describe(found: &Occupancy, limit: Limit) -> Option<String> {
    let limits = found.limits();
    let names: Vec<_> = limits.iter().map(ToString::to_string).collect();
    let lowest = *limits.first()?;
    let mut text = format!("{} of {limit} permits are held", found.live());
    if limits.iter().any(|other| *other != limit) {
        let _ = write!(text, ", and were granted under a limit of {}", names.join(" or "));
    }
    if lowest < limit && found.live() < limit.get() as usize {
        text += "; a higher limit takes effect once the waiters with a lower one have been served";
    }
    Some(text)
}
