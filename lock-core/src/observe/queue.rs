//! The event queue between a client and its observer's thread.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::event::Event;
use crate::mutex;

/// The maximum number of events queued for a slow observer.
const CAPACITY: u64 = 4096;

/// How long the thread sleeps after each batch. Waking it for every event would cost more than
/// taking a lock.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// How often the thread checks for holds that have expired unnoticed.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A hold whose lease may expire while no task is watching it.
pub(crate) trait Watched: Debug + Send + Sync {
    /// Reports the lease's expiry if it has expired. Returns whether the hold has ended.
    fn report_if_over(&self) -> bool;
}

#[derive(Debug, Default)]
pub(super) struct EventQueue {
    state: Mutex<EventQueueState>,
    /// Wakes the observer's thread.
    wake: Condvar,
    /// Notified after each batch.
    served: Notify,
}

#[derive(Debug, Default)]
struct EventQueueState {
    events: Vec<Event>,
    /// Holds that started since the thread last collected them.
    watched: Vec<Weak<dyn Watched>>,
    /// Whether the thread is watching holds that it collected earlier.
    is_watching: bool,
    /// The number of events not yet delivered to the observer.
    waiting: u64,
    /// The thread is sleeping until it is woken.
    is_idle: bool,
    /// How many flushes have been requested, and how many have completed.
    flushes_requested: u64,
    flushes_done: u64,
    is_closed: bool,
}

/// The client's handle to the queue, which closes it when the last client is dropped.
#[derive(Debug)]
pub(super) struct QueueHandle(Arc<EventQueue>);

impl Drop for QueueHandle {
    fn drop(&mut self) {
        mutex::lock(&self.0.state).is_closed = true;
        self.0.wake.notify_one();
    }
}

impl QueueHandle {
    pub(super) fn new(queue: &Arc<EventQueue>) -> Self {
        Self(Arc::clone(queue))
    }

    /// Queues an event, or returns it if the queue is full.
    pub(super) fn put(&self, event: Event) -> Result<(), Event> {
        let mut state = mutex::lock(&self.0.state);
        if state.waiting >= CAPACITY {
            return Err(event);
        }
        state.events.push(event);
        state.waiting += 1;
        // Cut the thread's sleep short if the queue is filling up.
        let should_wake = std::mem::take(&mut state.is_idle) || state.waiting == CAPACITY / 2;
        drop(state);
        if should_wake {
            self.0.wake.notify_one();
        }
        Ok(())
    }

    /// Registers a hold, so that its end is reported even if nothing else notices it.
    pub(super) fn watch(&self, hold: Weak<dyn Watched>) {
        let mut state = mutex::lock(&self.0.state);
        if state.watched.len() == state.watched.capacity() {
            // Prune here, because a hanging observer would never remove finished holds.
            state.watched.retain(|one| one.strong_count() > 0);
            let live = state.watched.len();
            state.watched.reserve(live + 1); // amortizes the cost of pruning
        }
        state.watched.push(hold);
        let should_wake = std::mem::take(&mut state.is_idle);
        drop(state);
        if should_wake {
            self.0.wake.notify_one();
        }
    }

    /// Waits until the observer has received everything queued so far.
    pub(super) async fn flush(&self) {
        let number = {
            let mut state = mutex::lock(&self.0.state);
            if state.waiting == 0 && state.watched.is_empty() && !state.is_watching {
                return;
            }
            state.flushes_requested += 1;
            state.flushes_requested
        };
        self.0.wake.notify_one();
        loop {
            let served = self.0.served.notified();
            if mutex::lock(&self.0.state).flushes_done >= number {
                return;
            }
            served.await;
        }
    }
}

impl EventQueue {
    /// Passes events to `observe` until the queue is closed and empty.
    pub(super) fn serve(&self, observe: impl Fn(&Event)) {
        let mut batch = Vec::new();
        let mut watched = Vec::new();
        let mut last_check = Instant::now();

        loop {
            // Sleep until there is an event or a flush, or until the watched holds need a check.
            let mut state = mutex::lock(&self.state);
            while state.events.is_empty() && state.flushes_requested == state.flushes_done {
                if state.is_closed {
                    return;
                }

                state.is_idle = true;
                watched.append(&mut state.watched);
                state.is_watching = !watched.is_empty();
                if watched.is_empty() {
                    state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
                    continue;
                }

                let waited = self.wake.wait_timeout(state, EXPIRY_CHECK_INTERVAL);
                let (relocked, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
                state = relocked;
                if timeout.timed_out() {
                    break;
                }
            }

            state.is_idle = false;
            watched.append(&mut state.watched);
            let flushes_requested = state.flushes_requested;
            let flushes_done = state.flushes_done;
            drop(state);

            if flushes_requested != flushes_done || last_check.elapsed() >= EXPIRY_CHECK_INTERVAL {
                self.report_expiries(&mut watched, &mut batch, &observe);
                last_check = Instant::now();
            }
            self.deliver(&mut batch, &observe);

            let mut state = mutex::lock(&self.state);
            state.flushes_done = flushes_requested;
            state.is_watching = !watched.is_empty();
            self.served.notify_waiters();

            // Let the next batch build up, unless something is urgent.
            if state.flushes_requested == flushes_requested
                && !state.is_closed
                && state.waiting < CAPACITY / 2
            {
                drop(self.wake.wait_timeout(state, BATCH_INTERVAL));
            }
        }
    }

    /// Reports the watched holds that have expired, and stops watching all that have ended.
    fn report_expiries(
        &self,
        watched: &mut Vec<Weak<dyn Watched>>,
        batch: &mut Vec<Event>,
        observe: &impl Fn(&Event),
    ) {
        let mut live = Vec::with_capacity(watched.len());
        for weak in watched.drain(..) {
            let Some(hold) = weak.upgrade() else { continue };
            // This runs the application's clock and log subscriber, which may panic.
            let is_over = catch_unwind(AssertUnwindSafe(|| hold.report_if_over()));
            if !is_over.unwrap_or(true) {
                live.push(weak);
            }

            // Each expiry queues an event, and only this thread drains the queue.
            if mutex::lock(&self.state).waiting >= CAPACITY / 2 {
                self.deliver(batch, observe);
            }
        }
        *watched = live;
    }

    /// Delivers all queued events to the observer.
    fn deliver(&self, batch: &mut Vec<Event>, observe: &impl Fn(&Event)) {
        std::mem::swap(&mut mutex::lock(&self.state).events, batch);
        for event in batch.drain(..) {
            observe(&event);
            drop(event);
            mutex::lock(&self.state).waiting -= 1;
        }
    }
}
