//! The schedule on which a client's held locks are renewed.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::{self, Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::watchdog;
use crate::__private::spawn_on;
use crate::backend::MAX_BATCH;
use crate::clock::{Clock, Moment};
use crate::engine::Bound;
use crate::holding::hold::Hold;
use crate::mutex;

/// When a lock's next renewal is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    pub(super) at: Moment,
    /// The delay until `at`, as of scheduling.
    pub(super) pause: Duration,
    /// The earliest time at which the renewal may join another lock's batch.
    pub(super) earliest: Moment,
    pub(super) if_slow: IfSlow,
}

/// Which renewals may take a lock along ahead of its time while the store is slow (guarantee G6).
///
/// A store with few connections may be unable to open more on a slow link. Separate renewals would
/// then wait for each other until their leases ran out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfSlow {
    StaysApart,
    /// From this time on, it joins the renewals of other healthy locks.
    JoinsRenewals(Moment),
    /// Its renewal is lingering, and it joins the retries of other such locks.
    JoinsRetries,
}

/// A store counts as slow while a renewal takes this long.
const SLOW: Duration = Duration::from_millis(250);

/// A client's renewal queues. There is one per runtime, so that a runtime that shuts down or stalls
/// cannot stop renewals on the others.
#[derive(Default)]
pub(crate) struct RenewalQueues {
    by_runtime: Mutex<HashMap<runtime::Id, RenewalQueue>>,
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

/// The automatically renewed locks of one runtime. A queue lives as long as its timer task.
struct RenewalQueue {
    runtime: Handle,
    clock: Arc<dyn Clock>,
    /// Starts the renewals of locks that are due.
    renew: Renew,
    /// Each lock with its [`Due::earliest`] and [`Due::if_slow`], ordered by [`Due::at`] and
    /// acquisition id.
    locks: BTreeMap<(Moment, u64), (Moment, IfSlow, Arc<Hold>)>,
    /// One of the locks that are being renewed, and since when.
    renewing: Option<(u64, Moment)>,
    /// Each lock's position in `locks`. Storing this in the lock would also enlarge the locks that
    /// are never renewed. The position is `None` while the lock is being renewed.
    due: HashMap<u64, Option<Moment>>,
    /// The end and the total length of the timer's current sleep.
    wakes_at: Moment,
    sleeps_for: Duration,
    wake: Arc<Notify>,
    /// The task that the watchdog spawned last.
    nudge: Option<JoinHandle<()>>,
}

type Renew = fn(Vec<Arc<Hold>>);

impl RenewalQueues {
    /// Schedules a lock, which is passed to `renew` when it is due. If its runtime has no timer
    /// yet, returns one for the caller to run there.
    #[must_use]
    pub(super) fn insert(
        self: &Arc<Self>,
        hold: &Arc<Hold>,
        due: Due,
        renew: Renew,
    ) -> Option<Timer> {
        let Bound { runtime, engine, id, .. } = &hold.bound;
        let mut timer = None;
        let mut queues = mutex::lock(&self.by_runtime);
        let queue = queues.entry(runtime.id()).or_insert_with(|| {
            if has_workers(runtime) && !self.is_watched.load(Relaxed) {
                let queues = Arc::downgrade(self);
                let nudge = move || queues.upgrade().is_some_and(|queues| queues.nudge());
                self.is_watched.store(watchdog::watch(nudge), Relaxed);
            }

            let queue = RenewalQueue::new(runtime.clone(), Arc::clone(&engine.clock), renew);
            timer = Some(Timer {
                queues: Arc::clone(self),
                clock: Arc::clone(&engine.clock),
                runtime: runtime.id(),
                wake: Arc::clone(&queue.wake),
                renew,
            });
            queue
        });

        queue.insert(*id, due, Arc::clone(hold));
        timer
    }

    /// Reschedules a lock, unless the timer has already taken it.
    pub(super) fn reschedule(&self, bound: &Bound, due: Due) {
        if let Some(queue) = mutex::lock(&self.by_runtime).get_mut(&bound.runtime.id())
            && let Some(hold) = queue.take(bound.id)
        {
            queue.insert(bound.id, due, hold);
        }
    }

    /// Removes a lock. The timer stops once the queue is empty (guarantee G5).
    pub(crate) fn remove(&self, bound: &Bound) {
        if let Some(queue) = mutex::lock(&self.by_runtime).get_mut(&bound.runtime.id()) {
            queue.take(bound.id);
            queue.renewing.take_if(|(renewing, _)| *renewing == bound.id);
            if queue.due.remove(&bound.id).is_some() && queue.due.is_empty() {
                queue.wake.notify_one();
            }
        }
    }

    /// Wakes an idle worker of each runtime, and has it start the renewals that the timer has
    /// missed. Returns `false` if there is no such runtime left to watch.
    fn nudge(self: &Arc<Self>) -> bool {
        let mut is_watched = false;
        let mut queues = mutex::lock(&self.by_runtime);
        for (&id, queue) in queues.iter_mut().filter(|(_, queue)| has_workers(&queue.runtime)) {
            is_watched = true;
            if queue.nudge.as_ref().is_none_or(JoinHandle::is_finished) {
                let queues = Arc::clone(self);
                let clock = Arc::clone(&queue.clock);
                let renew = queue.renew;
                queue.nudge = Some(spawn_on(&queue.runtime, async move {
                    renew(queues.take_due(id, clock.now()));
                }));
            }
        }
        self.is_watched.store(is_watched, Relaxed);
        is_watched
    }

    fn take_due(&self, runtime: runtime::Id, now: Moment) -> Vec<Arc<Hold>> {
        let mut queues = mutex::lock(&self.by_runtime);
        queues.get_mut(&runtime).map(|queue| queue.take_due(now)).unwrap_or_default()
    }
}

/// Returns whether another thread could take over from one that is blocked.
fn has_workers(runtime: &Handle) -> bool {
    runtime.runtime_flavor() == RuntimeFlavor::MultiThread
}

impl RenewalQueue {
    fn new(runtime: Handle, clock: Arc<dyn Clock>, renew: Renew) -> Self {
        Self {
            runtime,
            clock,
            renew,
            locks: BTreeMap::new(),
            renewing: None,
            due: HashMap::new(),
            wakes_at: Moment::default(),
            sleeps_for: Duration::ZERO,
            wake: Arc::default(),
            nudge: None,
        }
    }

    fn insert(&mut self, id: u64, due: Due, hold: Arc<Hold>) {
        // A renewal that has timed out but is lingering still shows that the store is slow.
        if due.if_slow != IfSlow::JoinsRetries {
            self.renewing.take_if(|(renewing, _)| *renewing == id);
        }
        self.due.insert(id, Some(due.at));
        self.locks.insert((due.at, id), (due.earliest, due.if_slow, hold));
        // Sleeps do not advance while the system is suspended, so the current one may still have
        // its full length to run, whatever the clock says.
        if due.at < self.wakes_at || due.pause < self.sleeps_for {
            self.wake.notify_one();
        }
    }

    fn take(&mut self, id: u64) -> Option<Arc<Hold>> {
        let at = self.due.get_mut(&id)?.take()?;
        self.locks.remove(&(at, id)).map(|(.., hold)| hold)
    }

    /// Takes the locks that are due, and fills their last batch with those due next.
    fn take_due(&mut self, now: Moment) -> Vec<Arc<Hold>> {
        let mut taken = Vec::new();
        let mut first = None;
        let is_stalled = self.renewing.is_some_and(|(_, since)| now.since(since) >= SLOW);

        while let Some(next) = self.locks.first_entry() {
            let &(at, id) = next.key();
            let &(earliest, if_slow, _) = next.get();
            let has_room = !taken.len().is_multiple_of(MAX_BATCH);
            let ready_at = if has_room { earliest } else { at };
            if now < ready_at {
                break;
            }

            self.due.insert(id, None);
            self.renewing.get_or_insert((id, now));
            first.get_or_insert(if_slow);
            taken.push(next.remove().2);
        }

        // On a slow store, the batch also takes along locks that are not nearly due.
        let Some((first, hold)) = first.zip(taken.first()) else { return taken };
        let is_slow = is_stalled || hold.bound.engine.latency.of_renewals() >= SLOW;
        if first == IfSlow::JoinsRetries || is_slow && first != IfSlow::StaysApart {
            self.take_along(first, now, &mut taken);
        }
        taken
    }

    /// Fills the last batch with locks that may join a renewal of the `first` kind.
    fn take_along(&mut self, first: IfSlow, now: Moment, taken: &mut Vec<Arc<Hold>>) {
        let joins = |other| match (first, other) {
            (IfSlow::JoinsRenewals(_), IfSlow::JoinsRenewals(from)) => from <= now,
            _ => other == first,
        };
        let room = taken.len().next_multiple_of(MAX_BATCH) - taken.len();
        let next = self.locks.iter().take(2 * MAX_BATCH).filter(|(_, one)| joins(one.1));
        let ids: Vec<_> = next.take(room).map(|((_, id), _)| *id).collect();
        taken.extend(ids.into_iter().filter_map(|id| self.take(id)));
    }
}

/// Waits for the locks in one renewal queue to become due.
pub(super) struct Timer {
    queues: Arc<RenewalQueues>,
    clock: Arc<dyn Clock>,
    runtime: runtime::Id,
    wake: Arc<Notify>,
    renew: Renew,
}

impl Timer {
    /// Starts renewals as they become due, until no lock is left.
    pub(super) async fn run(self) {
        while let Some(due) = self.wait_for_due().await {
            (self.renew)(due);
            // Yield, or this loop would starve the renewals when locks are constantly due.
            tokio::task::consume_budget().await;
        }
    }

    /// Waits until locks are due and removes them from the queue. Returns `None` once it is empty.
    async fn wait_for_due(&self) -> Option<Vec<Arc<Hold>>> {
        loop {
            let now = self.clock.now();
            let wakes_at = {
                let mut queues = mutex::lock(&self.queues.by_runtime);
                let queue = queues.get_mut(&self.runtime)?;
                if queue.due.is_empty() {
                    // Removed under the mutex, so that the next lock gets a new timer.
                    queues.remove(&self.runtime);
                    return None;
                }

                let due = queue.take_due(now);
                if !due.is_empty() {
                    return Some(due);
                }

                let next = queue.locks.first_key_value().map(|((at, _), _)| *at);
                queue.wakes_at = next.unwrap_or(Moment::NEVER);
                queue.sleeps_for = queue.wakes_at.since(now);
                next
            };

            let Some(wakes_at) = wakes_at else {
                self.wake.notified().await; // every lock is being renewed
                continue;
            };
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = self.clock.sleep_until(wakes_at) => {}
            }
        }
    }
}

impl Drop for Timer {
    /// Removes the queue when its runtime shuts down.
    fn drop(&mut self) {
        let mut queues = mutex::lock(&self.queues.by_runtime);
        if queues.get(&self.runtime).is_some_and(|queue| Arc::ptr_eq(&queue.wake, &self.wake)) {
            let _queue = queues.remove(&self.runtime);
            drop(queues); // dropping a lock runs backend code
        }
    }
}
