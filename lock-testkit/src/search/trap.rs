//! Crashes and pauses that wait for the next holder of a key, and so hit even very short work.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::__private::{locked, spawn};
use lock_core::LockKey;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::keys::{below, stands_for};
use super::replica::{Replica, Stop};

/// Stops one holder of a key: some time after its grant, or at the end of its work if that is
/// sooner.
#[derive(Debug)]
pub(super) struct Trap {
    name: &'static str,
    after: Duration,
    stop: Stop,
    created: Instant,
    /// How long after its creation the trap ignores grants.
    delay: Duration,
    state: Mutex<State>,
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
    since: Instant,
    timer: JoinHandle<()>,
}

impl Trap {
    pub(super) fn new(name: &'static str, delay: Duration, after: Duration, stop: Stop) -> Self {
        let state = Mutex::new(State::Waiting);
        Self { name, after, stop, created: Instant::now(), delay, state }
    }

    /// Starts to follow a replica that has just been granted a key, if the trap is waiting for it.
    pub(super) fn after_grant(self: &Arc<Self>, replica: &Arc<Replica>, key: &LockKey) {
        let mut state = locked(&self.state);
        let is_set = matches!(*state, State::Waiting) && self.created.elapsed() >= self.delay;
        if !is_set || !stands_for(self.name, key.as_str()) {
            return;
        }

        let trap = Arc::clone(self);
        let timer = spawn(async move {
            sleep(trap.after).await;
            trap.spring();
        });
        let replica = Arc::clone(replica);
        let since = Instant::now();
        *state = State::Following(Holder { replica, key: key.clone(), since, timer });
    }

    /// Stops the holder if it is about to record its work or give up its lock.
    ///
    /// That is its first write to the lock or its markers, other than a renewal, after time has
    /// passed. The writes with which a recipe prepares the work come at the instant of the grant.
    pub(super) fn before_write(&self, replica: &Arc<Replica>, key: &LockKey) {
        let has_worked = locked(&self.state).holder(replica).is_some_and(|holder| {
            let is_related = *key == holder.key || below(self.name, key.as_str()).is_some();
            is_related && holder.since < Instant::now()
        });
        if has_worked {
            self.spring();
        }
    }

    /// Waits for the next holder, if this one has released its lock without springing the trap.
    pub(super) fn after_release(&self, replica: &Arc<Replica>, key: &LockKey) {
        let mut state = locked(&self.state);
        if let Some(holder) = state.holder(replica).filter(|holder| holder.key == *key) {
            holder.timer.abort();
            *state = State::Waiting;
        }
    }

    fn spring(&self) {
        if let State::Following(holder) = mem::replace(&mut *locked(&self.state), State::Sprung) {
            holder.replica.stop(self.stop);
        }
    }
}

impl State {
    /// Returns the holder that is being followed, if it is this replica.
    fn holder(&self, replica: &Arc<Replica>) -> Option<&Holder> {
        match self {
            Self::Following(holder) if Arc::ptr_eq(&holder.replica, replica) => Some(holder),
            _ => None,
        }
    }
}
