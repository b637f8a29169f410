//! Whether a replica is running, and how it crashes and pauses.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use lock_core::__private::{locked, spawn};
use lock_memory::Faults;
use tokio::time::sleep;

/// A way to stop a replica, and for how long.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    Crash(Duration),
    Pause(Duration),
}

/// A machine that runs the service, in one process after another.
#[derive(Debug, Default)]
pub(super) struct Replica {
    /// The faults between the replica and the store, which outlast its processes.
    pub(super) network: Faults,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The crashes and pauses in progress. The replica runs again when the last one has ended.
    stops: usize,
    crashes: usize,
    /// The tasks to wake at the next change.
    wakers: Vec<Waker>,
}

impl Replica {
    /// Stops the replica at once, and lets it continue in due course.
    pub(super) fn stop(self: &Arc<Self>, stop: Stop) {
        self.change(|state| {
            state.stops += 1;
            state.crashes += usize::from(matches!(stop, Stop::Crash(_)));
        });

        let (Stop::Crash(time) | Stop::Pause(time)) = stop;
        let replica = Arc::clone(self);
        spawn(async move {
            sleep(time).await;
            replica.change(|state| state.stops -= 1);
        });
    }

    /// Waits until the replica is running, and starts a process that lasts until the next crash.
    pub(super) async fn start(self: &Arc<Self>) -> Process {
        let immortal = self.immortal();
        poll_fn(|context| immortal.poll_alive(context)).await;
        Process { crashes: Some(locked(&self.state).crashes), ..immortal }
    }

    /// Returns a process to which a crash is only a pause.
    pub(super) fn immortal(self: &Arc<Self>) -> Process {
        Process { replica: Arc::clone(self), crashes: None }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = locked(&self.state);
        change(&mut state);
        state.wakers.drain(..).for_each(Waker::wake);
    }
}

/// One life of a replica, with its own client.
#[derive(Clone, Debug)]
pub(super) struct Process {
    pub(super) replica: Arc<Replica>,
    /// How often the replica had crashed when this process started, unless it is immortal.
    crashes: Option<usize>,
}

impl Process {
    pub(super) fn is_running(&self) -> bool {
        self.status(&locked(&self.replica.state)) == Poll::Ready(true)
    }

    /// See [`Host::poll_alive`](lock_core::__client::Host::poll_alive).
    pub(super) fn poll_alive(&self, context: &mut Context<'_>) -> Poll<bool> {
        let mut state = locked(&self.replica.state);
        if !state.wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            state.wakers.push(context.waker().clone());
        }
        self.status(&state)
    }

    fn status(&self, state: &State) -> Poll<bool> {
        if self.crashes.is_some_and(|at_start| at_start < state.crashes) {
            Poll::Ready(false)
        } else if state.stops > 0 {
            Poll::Pending
        } else {
            Poll::Ready(true)
        }
    }
}
