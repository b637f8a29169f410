//! The queue of events between a client and the thread of its observer.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::event::Event;
use crate::mutex;

/// The number of events that may wait for a slow observer.
const MOST: u64 = 4096;

/// How long the thread rests after each batch. To wake it for each event would take longer than a
/// lock does.
const REST: Duration = Duration::from_millis(20);

/// The time between two looks at the holds that nobody watches.
const LOOK: Duration = Duration::from_millis(200);

/// A hold whose lease may end while nobody watches it.
pub(crate) trait Watched: Debug + Send + Sync {
    /// Reports the end of the lease, if that has come. Returns whether the hold is over.
    fn report_if_over(&self) -> bool;
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Wakes the thread of the observer.
    called: Condvar,
    /// Notified after each batch.
    served: Notify,
}

#[derive(Debug, Default)]
struct State {
    events: Vec<Event>,
    /// The holds that began since the thread has looked.
    watched: Vec<Weak<dyn Watched>>,
    /// Whether the thread watches others.
    is_watching: bool,
    /// How many events wait for the observer.
    waiting: u64,
    /// The thread sleeps until it is called.
    is_idle: bool,
    /// How many have asked for all events so far, and how many of them were answered.
    asked: u64,
    answered: u64,
    is_closed: bool,
}

/// Closes the queue when the last client is gone.
#[derive(Debug)]
pub(super) struct Entrance(Arc<Queue>);

impl Drop for Entrance {
    fn drop(&mut self) {
        mutex::lock(&self.0.state).is_closed = true;
        self.0.called.notify_one();
    }
}

impl Entrance {
    pub(super) fn new(queue: &Arc<Queue>) -> Self {
        Self(Arc::clone(queue))
    }

    /// Adds an event. Returns it if there is no room.
    pub(super) fn put(&self, event: Event) -> Result<(), Event> {
        let mut state = mutex::lock(&self.0.state);
        if state.waiting >= MOST {
            return Err(event);
        }
        state.events.push(event);
        state.waiting += 1;
        // A thread that rests is called early if the queue fills.
        let call = std::mem::take(&mut state.is_idle) || state.waiting == MOST / 2;
        drop(state);
        if call {
            self.0.called.notify_one();
        }
        Ok(())
    }

    /// Reports the end of a hold, should nobody else do it.
    pub(super) fn watch(&self, hold: Weak<dyn Watched>) {
        let mut state = mutex::lock(&self.0.state);
        if state.watched.len() == state.watched.capacity() {
            // If the observer hangs, nobody else removes the holds that are over.
            state.watched.retain(|one| one.strong_count() > 0);
            let live = state.watched.len();
            state.watched.reserve(live + 1); // the next sweep is due after as many again
        }
        state.watched.push(hold);
        let call = std::mem::take(&mut state.is_idle);
        drop(state);
        if call {
            self.0.called.notify_one();
        }
    }

    /// Waits until the observer has received all that was put into the queue before.
    pub(super) async fn flush(&self) {
        let number = {
            let mut state = mutex::lock(&self.0.state);
            if state.waiting == 0 && state.watched.is_empty() && !state.is_watching {
                return;
            }
            state.asked += 1;
            state.asked
        };
        self.0.called.notify_one();
        loop {
            let served = self.0.served.notified();
            if mutex::lock(&self.0.state).answered >= number {
                return;
            }
            served.await;
        }
    }
}

impl Queue {
    /// Hands all events to `observe`, until the queue is closed and empty.
    pub(super) fn serve(&self, observe: impl Fn(&Event)) {
        let (mut batch, mut watched, mut looked) = (Vec::new(), Vec::new(), Instant::now());
        loop {
            let mut state = mutex::lock(&self.state);
            while state.events.is_empty() && state.asked == state.answered {
                if state.is_closed {
                    return;
                }
                state.is_idle = true;
                watched.append(&mut state.watched);
                state.is_watching = !watched.is_empty();
                if watched.is_empty() {
                    state = self.called.wait(state).unwrap_or_else(PoisonError::into_inner);
                    continue;
                }
                let waited = self.called.wait_timeout(state, LOOK);
                let (again, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
                state = again;
                if timeout.timed_out() {
                    break;
                }
            }
            state.is_idle = false;
            watched.append(&mut state.watched);
            let (asked, answered) = (state.asked, state.answered);
            drop(state);
            if asked != answered || looked.elapsed() >= LOOK {
                let mut live = Vec::with_capacity(watched.len());
                for one in watched.drain(..) {
                    let Some(hold) = one.upgrade() else { continue };
                    // The clock and the log are those of the application.
                    let is_over = catch_unwind(AssertUnwindSafe(|| hold.report_if_over()));
                    if !is_over.unwrap_or(true) {
                        live.push(one);
                    }
                    if mutex::lock(&self.state).waiting >= MOST / 2 {
                        self.hand_out(&mut batch, &observe); // each end is an event, and nobody else removes them
                    }
                }
                (watched, looked) = (live, Instant::now());
            }
            self.hand_out(&mut batch, &observe);
            let mut state = mutex::lock(&self.state);
            (state.answered, state.is_watching) = (asked, !watched.is_empty());
            self.served.notify_waiters();
            if state.asked == asked && !state.is_closed && state.waiting < MOST / 2 {
                drop(self.called.wait_timeout(state, REST));
            }
        }
    }

    /// Hands all events that wait to the observer.
    fn hand_out(&self, batch: &mut Vec<Event>, observe: &impl Fn(&Event)) {
        std::mem::swap(&mut mutex::lock(&self.state).events, batch);
        for event in batch.drain(..) {
            observe(&event);
            drop(event);
            mutex::lock(&self.state).waiting -= 1;
        }
    }
}
