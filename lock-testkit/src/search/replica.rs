//! Whether a replica is running, and how it crashes and pauses.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use lock_core::__private::{locked, spawn};
use lock_memory::{Fault, Faults};
use tokio::time::{Instant, sleep};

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
    /// The crashes and pauses in progress. The replica runs again when the last one has ended.
    stops: AtomicUsize,
    crashes: Mutex<Vec<Instant>>,
    sleepers: Mutex<Sleepers>,
}

/// The tasks to wake when the replica stops or continues.
#[derive(Debug, Default)]
struct Sleepers {
    /// In an order that is the same in every run.
    wakers: Vec<Waker>,
    /// The addresses of those wakers, since a service may spawn thousands of tasks.
    known: BTreeSet<usize>,
}

impl Replica {
    pub(super) fn new(number: usize, timeline: Arc<Timeline>) -> Self {
        Self {
            number,
            network: network(number, Arc::clone(&timeline)),
            timeline,
            stops: AtomicUsize::new(0),
            crashes: Mutex::default(),
            sleepers: Mutex::default(),
        }
    }

    /// Stops the replica at once, and lets it continue in due course. `when` ends the sentence about
    /// that in the timeline.
    pub(super) fn stop(self: &Arc<Self>, stop: Stop, when: Arguments<'_>) {
        self.stops.fetch_add(1, Relaxed);
        if let Stop::Crash(_) = stop {
            locked(&self.crashes).push(Instant::now());
        }
        self.wake();

        let (what, time) = match stop {
            Stop::Crash(time) => ("crashes and stays down", time),
            Stop::Pause(time) => ("is paused", time),
        };
        let end = self.timeline.seconds_at(Instant::now()) + time.as_secs_f64();
        self.timeline.incident(self.number, time, format_args!("{what} until {end:.3}{when}"));

        let replica = Arc::clone(self);
        spawn(async move {
            sleep(time).await;
            if replica.stops.fetch_sub(1, Relaxed) == 1 {
                replica.timeline.note(replica.number, None, format_args!("runs again"));
            }
            replica.wake();
        });
    }

    /// Waits until the replica is running, and starts a process that lasts until the next crash.
    pub(super) async fn start(self: &Arc<Self>) -> Process {
        let immortal = self.immortal();
        poll_fn(|context| immortal.poll_alive(context)).await;
        Process { crashes: Some(locked(&self.crashes).len()), ..immortal }
    }

    /// Returns a process to which a crash is only a pause.
    pub(super) fn immortal(self: &Arc<Self>) -> Process {
        Process { replica: Arc::clone(self), crashes: None }
    }

    fn wake(&self) {
        let Sleepers { wakers, .. } = std::mem::take(&mut *locked(&self.sleepers));
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// Returns the faults between a replica and the store, which tell the timeline when they strike.
fn network(replica: usize, timeline: Arc<Timeline>) -> Faults {
    Faults::__watched(move |verb, key, fault| {
        let (what, time) = match *fault {
            Fault::DelayAnswer(time) => (format!("its response is {time:?} late"), time),
            Fault::Late(time) => (format!("it arrives {time:?} late"), time),
            _ => ("its response is lost".to_owned(), Duration::ZERO),
        };
        let key = key.as_str();
        timeline.name(key);
        timeline.incident(replica, time, format_args!("sends {verb:?} for {key:?}, and {what}"));
    })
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
        self.status() == Poll::Ready(true)
    }

    /// Returns whether crashes and pauses stop its code, instead of only cutting it off.
    pub(super) fn is_mortal(&self) -> bool {
        self.crashes.is_some()
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.status() == Poll::Ready(false)
    }

    /// Returns whether time has passed since the process crashed.
    pub(super) fn has_crashed_earlier(&self) -> bool {
        self.crashed_at().is_some_and(|crash| crash < Instant::now())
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
        let mut sleepers = locked(&self.replica.sleepers);
        if sleepers.known.insert(context.waker().data().addr()) {
            sleepers.wakers.push(context.waker().clone());
        }
        self.status()
    }

    fn crashed_at(&self) -> Option<Instant> {
        locked(&self.replica.crashes).get(self.crashes?).copied()
    }

    fn status(&self) -> Poll<bool> {
        if self.crashed_at().is_some() {
            Poll::Ready(false)
        } else if self.replica.stops.load(Relaxed) > 0 {
            Poll::Pending
        } else {
            Poll::Ready(true)
        }
    }
}
