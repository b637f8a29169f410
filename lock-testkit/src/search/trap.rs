//! Crashes and pauses that wait for the next holder of a key.
//!
//! They count the holder's steps instead of its time, so a short step is hit as often as a long one.

use std::sync::Arc;
use std::time::Duration;

use lock_core::LockKey;
use tokio::time::Instant;

use super::keys::{below, stands_for};
use super::replica::{Replica, Stop};

/// Stops one holder of a key: some steps after its grant, or at the end of its work if that is
/// sooner.
#[derive(Debug)]
pub(super) struct Trap {
    name: &'static str,
    steps: u32,
    stop: Stop,
    created: Instant,
    /// How long after its creation the trap ignores grants.
    delay: Duration,
    state: State,
}

#[derive(Debug)]
enum State {
    Waiting,
    Following(Holder),
    Sprung,
}

#[derive(Debug)]
struct Holder {
    replica: Arc<Replica>,
    key: LockKey,
    granted: Instant,
    /// The steps that it has begun since the grant, and the time of the latest.
    steps: u32,
    stepped: Instant,
}

impl Trap {
    pub(super) fn new(name: &'static str, delay: Duration, steps: u32, stop: Stop) -> Self {
        Self { name, steps, stop, created: Instant::now(), delay, state: State::Waiting }
    }

    /// Starts to follow a replica that has just been granted a key, if the trap is waiting for it.
    pub(super) fn after_grant(&mut self, replica: &Arc<Replica>, key: &LockKey) {
        let is_set = matches!(self.state, State::Waiting) && self.created.elapsed() >= self.delay;
        if is_set && stands_for(self.name, key.as_str()) {
            let now = Instant::now();
            self.state = State::Following(Holder {
                replica: Arc::clone(replica),
                key: key.clone(),
                granted: now,
                steps: 0,
                stepped: now,
            });
        }
    }

    /// Stops the holder if it is about to take one step too many.
    pub(super) fn before_poll(&mut self, replica: &Arc<Replica>) {
        let Some(holder) = self.state.holder(replica) else { return };
        if holder.stepped == Instant::now() {
            return;
        }

        if holder.steps == self.steps {
            let when = format!("before step {} under {:?}", self.steps + 1, holder.key.as_str());
            return self.spring(replica, &when);
        }
        holder.steps += 1;
        holder.stepped = Instant::now();
    }

    /// Stops the holder if it is about to record its work or give up its lock.
    ///
    /// That is its first write to the lock or its markers, other than a renewal, after time has
    /// passed. The writes with which a recipe prepares the work come at the instant of the grant.
    pub(super) fn before_write(&mut self, replica: &Arc<Replica>, key: &LockKey) {
        let Some(holder) = self.state.holder(replica) else { return };
        let is_related = *key == holder.key || below(self.name, key.as_str()).is_some();
        if is_related && holder.granted < Instant::now() {
            let when = format!("at the end of its work under {:?}", holder.key.as_str());
            self.spring(replica, &when);
        }
    }

    /// Waits for the next holder, if this one has released its lock without springing the trap.
    pub(super) fn after_release(&mut self, replica: &Arc<Replica>, key: &LockKey) {
        if self.state.holder(replica).is_some_and(|holder| holder.key == *key) {
            self.state = State::Waiting;
        }
    }

    fn spring(&mut self, replica: &Arc<Replica>, when: &str) {
        self.state = State::Sprung;
        replica.stop(self.stop, format_args!(", {when}"));
    }
}

impl State {
    /// Returns the holder that is being followed, if it is this replica.
    fn holder(&mut self, replica: &Arc<Replica>) -> Option<&mut Holder> {
        match self {
            Self::Following(holder) if Arc::ptr_eq(&holder.replica, replica) => Some(holder),
            _ => None,
        }
    }
}
