//! The timers that start a client's renewals when they are due.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use foldhash::HashMap;
use tokio::runtime::{self, Handle, RuntimeFlavor};
use tokio::sync::Notify;

use super::home::Senders;
use super::queue::{Due, RenewalQueue};
use super::watchdog;
use crate::__private::{background, spawn_on};
use crate::clock::{Clock, Moment};
use crate::engine::Bound;
use crate::holding::hold::Hold;
use crate::mutex;

/// How long a timer may stay after its queue has become empty. Most locks are released long before
/// their first renewal, and would otherwise each start a timer and wake its thread.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// A client's renewal queues. There is one for each runtime that has acquired locks, so that a
/// runtime that shuts down or stalls cannot hold up the renewals of the others.
#[derive(Default)]
pub(crate) struct RenewalQueues {
    by_runtime: Mutex<HashMap<runtime::Id, TimedQueue>>,
    /// Whether the watchdog calls [`nudge`](Self::nudge). Changed only with `by_runtime` locked.
    is_watched: AtomicBool,
    /// Notified when a lock is detached while a request for it is in flight.
    pub(super) detached: Notify,
}

impl fmt::Debug for RenewalQueues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewalQueues").finish_non_exhaustive()
    }
}

/// A queue, and the state of its timer. It lives as long as the timer's task.
struct TimedQueue {
    locks: RenewalQueue,
    /// The runtime that has acquired the locks, or `None` while there are none. A handle keeps a
    /// runtime's file descriptors open after it has shut down.
    home: Option<Handle>,
    shared: Arc<Shared>,
    /// The end and the total length of the timer's current sleep.
    wakes_at: Moment,
    sleeps_for: Duration,
}

/// What a timer shares with its queue.
struct Shared {
    home: runtime::Id,
    /// Whether another thread of the home could take over from one that is blocked.
    has_workers: bool,
    senders: Arc<Senders>,
    /// The runtime that runs the timer and the renewals that it starts, unless the home does.
    background: Option<Handle>,
    /// Whether a task that the watchdog has spawned has yet to run.
    is_nudged: AtomicBool,
    clock: Arc<dyn Clock>,
    /// Starts the renewals of locks that are due.
    renew: Renew,
    wake: Notify,
}

type Renew = fn(Vec<Arc<Hold>>);

impl RenewalQueues {
    /// Schedules a lock, which is passed to `renew` when it is due. If its runtime has no timer
    /// yet, returns one for the caller to start.
    #[must_use]
    pub(super) fn insert(
        self: &Arc<Self>,
        hold: &Arc<Hold>,
        due: Due,
        renew: Renew,
    ) -> Option<Timer> {
        let Bound { runtime, id, .. } = &hold.bound;
        let mut timer = None;
        let mut queues = mutex::lock(&self.by_runtime);
        let queue = queues.entry(runtime.id()).or_insert_with(|| {
            let queue = TimedQueue::new(&hold.bound, renew);
            if queue.shared.has_workers && !self.is_watched.load(Relaxed) {
                let queues = Arc::downgrade(self);
                let nudge = move || queues.upgrade().is_some_and(|queues| queues.nudge());
                self.is_watched.store(watchdog::watch(nudge), Relaxed);
            }

            timer = Some(Timer { queues: Arc::clone(self), shared: Arc::clone(&queue.shared) });
            queue
        });

        queue.home.get_or_insert_with(|| runtime.clone());
        queue.insert(*id, due, Arc::clone(hold));
        timer
    }

    /// Reschedules a lock, unless the timer has already taken it.
    pub(super) fn reschedule(&self, bound: &Bound, due: Due) {
        if let Some(queue) = mutex::lock(&self.by_runtime).get_mut(&bound.runtime.id())
            && let Some(hold) = queue.locks.take(bound.id)
        {
            queue.insert(bound.id, due, hold);
        }
    }

    /// Removes a lock. The timer stops soon after the last one (guarantee G5).
    pub(crate) fn remove(&self, bound: &Bound) {
        if let Some(queue) = mutex::lock(&self.by_runtime).get_mut(&bound.runtime.id()) {
            queue.locks.remove(bound.id);
            if queue.locks.is_empty() {
                queue.home = None;
                if queue.sleeps_for > IDLE_TIME {
                    queue.shared.wake.notify_one();
                }
            }
        }
    }

    /// Returns the senders of a lock's renewals, if the runtime that acquired it has a queue.
    pub(super) fn senders(&self, bound: &Bound) -> Option<Arc<Senders>> {
        let queues = mutex::lock(&self.by_runtime);
        queues.get(&bound.runtime.id()).map(|queue| Arc::clone(&queue.shared.senders))
    }

    /// Wakes an idle worker of each runtime. If the timer runs there too, that worker starts the
    /// renewals that it has missed. Returns `false` if there is no such runtime left to watch.
    fn nudge(self: &Arc<Self>) -> bool {
        let mut is_watched = false;
        let queues = mutex::lock(&self.by_runtime);
        for TimedQueue { home, shared, .. } in queues.values() {
            is_watched |= shared.has_workers;
            if let Some(home) = home.as_ref().filter(|_| shared.has_workers)
                && !shared.is_nudged.swap(true, Relaxed)
            {
                let queues = Arc::clone(self);
                let shared = Arc::clone(shared);
                spawn_on(home, async move {
                    shared.is_nudged.store(false, Relaxed);
                    if shared.background.is_none() {
                        (shared.renew)(queues.take_due(shared.home, shared.clock.now()));
                    }
                });
            }
        }
        self.is_watched.store(is_watched, Relaxed);
        is_watched
    }

    fn take_due(&self, runtime: runtime::Id, now: Moment) -> Vec<Arc<Hold>> {
        let mut queues = mutex::lock(&self.by_runtime);
        queues.get_mut(&runtime).map(|queue| queue.locks.take_due(now)).unwrap_or_default()
    }
}

impl TimedQueue {
    #[cold]
    fn new(bound: &Bound, renew: Renew) -> Self {
        // Any other clock may depend on the caller's runtime, as tokio's paused time does.
        let clock = Arc::clone(&bound.engine.clock);
        let shared = Shared {
            home: bound.runtime.id(),
            has_workers: bound.runtime.runtime_flavor() == RuntimeFlavor::MultiThread,
            senders: Arc::default(),
            background: clock.__is_system().then(background).flatten(),
            is_nudged: AtomicBool::new(false),
            clock,
            renew,
            wake: Notify::new(),
        };
        Self {
            locks: RenewalQueue::default(),
            home: None,
            shared: Arc::new(shared),
            wakes_at: Moment::NEVER,
            sleeps_for: Duration::ZERO,
        }
    }

    fn insert(&mut self, id: u64, due: Due, hold: Arc<Hold>) {
        self.locks.insert(id, due, hold);
        // Sleeps do not advance while the system is suspended, so the current one may still have
        // its full length to run, whatever the clock says.
        if due.at < self.wakes_at || due.pause < self.sleeps_for {
            self.shared.wake.notify_one();
        }
    }
}

/// Waits for the locks in one renewal queue to become due.
pub(super) struct Timer {
    queues: Arc<RenewalQueues>,
    shared: Arc<Shared>,
}

impl Timer {
    /// Spawns the task that starts renewals as they become due, until no lock is left.
    pub(super) fn start(self, home: &Handle) {
        let runtime = self.shared.background.as_ref().unwrap_or(home).clone();
        spawn_on(&runtime, async move {
            while let Some(due) = self.wait_for_due().await {
                (self.shared.renew)(due);
                // Yield, or this loop would starve the renewals when locks are constantly due.
                tokio::task::consume_budget().await;
            }
        });
    }

    /// Waits until locks are due and removes them from the queue. Returns `None` if it is empty
    /// at the end of a sleep.
    async fn wait_for_due(&self) -> Option<Vec<Arc<Hold>>> {
        let Shared { home, clock, wake, .. } = &*self.shared;
        loop {
            let now = clock.now();
            let wakes_at = {
                let mut queues = mutex::lock(&self.queues.by_runtime);
                let queue = queues.get_mut(home)?;
                let is_idle = queue.locks.is_empty();
                if is_idle && now >= queue.wakes_at {
                    // Removed under the mutex, so that the next lock gets a new timer.
                    queues.remove(home);
                    return None;
                }

                let due = queue.locks.take_due(now);
                if !due.is_empty() {
                    return Some(due);
                }

                let next = queue.locks.next_due().or(is_idle.then(|| now.after(IDLE_TIME)));
                queue.wakes_at = next.unwrap_or(Moment::NEVER);
                queue.sleeps_for = queue.wakes_at.since(now);
                next
            };

            let Some(wakes_at) = wakes_at else {
                wake.notified().await; // every lock is being renewed
                continue;
            };
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = clock.sleep_until(wakes_at) => {}
            }
        }
    }
}

impl Drop for Timer {
    /// Removes the queue when the timer's runtime shuts down.
    fn drop(&mut self) {
        let id = self.shared.home;
        let mut queues = mutex::lock(&self.queues.by_runtime);
        if queues.get(&id).is_some_and(|queue| Arc::ptr_eq(&queue.shared, &self.shared)) {
            let _queue = queues.remove(&id);
            drop(queues); // dropping a lock runs backend code
        }
    }
}
