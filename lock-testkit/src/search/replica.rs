//! Whether a replica is running, and how it crashes and pauses.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use lock_core::__private::{locked, spawn};
use lock_memory::Faults;
use tokio::time::sleep;

use super::timeline::Timeline;

/// A way to stop a replica, and for how long.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    Crash(Duration),
    Pause(Duration),
}

/// A machine that runs the service, in one process after another.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) number: usize,
    /// The faults between the replica and the store, which outlast its processes.
    pub(super) network: Faults,
    timeline: Arc<Timeline>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The crashes and pauses in progress. The replica runs again when the last one has ended.
    stops: usize,
    crashes: usize,
    /// The tasks to wake at the next change, in an order that is the same in every run.
    wakers: Vec<Waker>,
    /// The addresses of those wakers, since a service may spawn thousands of tasks.
    known: BTreeSet<usize>,
}

impl Replica {
    pub(super) fn new(number: usize, timeline: Arc<Timeline>) -> Self {
        Self { number, network: Faults::new(), timeline, state: Mutex::default() }
    }

    /// Stops the replica at once, and lets it continue in due course. `when` ends the sentence about
    /// that in the timeline.
    pub(super) fn stop(self: &Arc<Self>, stop: Stop, when: Arguments<'_>) {
        self.change(|state| {
            state.stops += 1;
            state.crashes += usize::from(matches!(stop, Stop::Crash(_)));
        });

        let (what, time) = match stop {
            Stop::Crash(time) => ("crashes and stays down", time),
            Stop::Pause(time) => ("is paused", time),
        };
        self.timeline.incident(self.number, time, format_args!("{what} for {time:?}{when}"));

        let replica = Arc::clone(self);
        spawn(async move {
            sleep(time).await;
            replica.change(|state| state.stops -= 1);
            if replica.immortal().is_running() {
                replica.timeline.note(replica.number, format_args!("runs again"));
            }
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
        state.known.clear();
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

    /// Returns whether crashes and pauses stop its code, instead of only cutting it off.
    pub(super) fn is_mortal(&self) -> bool {
        self.crashes.is_some()
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.status(&locked(&self.replica.state)) == Poll::Ready(false)
    }

    /// Waits until the process has crashed.
    pub(super) async fn crash(&self) {
        poll_fn(|context| match self.poll_alive(context) {
            Poll::Ready(false) => Poll::Ready(()),
            _ => Poll::Pending,
        })
        .await;
    }

    /// Returns `Pending` while the process is paused, and otherwise whether it is alive. The task
    /// is woken when either changes.
    pub(super) fn poll_alive(&self, context: &mut Context<'_>) -> Poll<bool> {
        let mut state = locked(&self.replica.state);
        if state.known.insert(context.waker().data().addr()) {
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
