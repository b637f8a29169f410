//! The task that follows a record for as long as its key has waiters, by watching or polling.
//!
//! It signals the waiters, and extends their places in the queue. It never grants the key.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::__transport::as_queueing;
use lock_core::LockClient;
use lock_core::backend::{ProviderInfo, Signal};
use tokio::runtime::{self, Handle};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::contract::register::Register;
use crate::contract::repeats::as_waiter;
use crate::contract::time::Time;
use crate::contract::watch::{Changes, State};
use crate::ops::lock::RegisterLock;
use crate::ops::queues::STALL_TIMEOUT;
use crate::ops::race::Priority;
use crate::record::Record;
use crate::record::wait_queue::place_ttl;
use crate::wait::pace::{MAX_POLL, Pace};
use crate::wait::waiters::Outlook;

/// A watch without events for this long may have lost its connection. Waiters in the queue cause
/// events more often, by extending their places.
const MAX_SILENCE: Duration = Duration::from_secs(45);

/// The shortest interval between two watches of a record, and the longest pause after a failure.
const RETRY: Duration = Duration::from_secs(2);

/// How long to poll after the store has denied a watch.
const DENIAL_BACKOFF: Duration = Duration::from_secs(60);

/// What all followers of one provider share.
#[derive(Debug)]
pub(crate) struct Following {
    /// Followers bypass the client's request limit, so this keeps them from crowding out renewals.
    slots: Semaphore,
    info: ProviderInfo,
    watch_denied_until: Mutex<Option<Instant>>,
    /// A task that loops on a key starts a follower for each wait, which carries on at this pace.
    last_turn: Mutex<Option<LastTurn>>,
}

/// The length of a turn, as the last follower to stop has measured it.
#[derive(Debug)]
struct LastTurn {
    name: String,
    took: Duration,
    stopped: Instant,
}

impl Following {
    pub(crate) fn new(info: &ProviderInfo) -> Self {
        Self {
            slots: Semaphore::new(info.max_requests().map_or(8, |max| (max / 5).clamp(1, 64))),
            info: info.clone(),
            watch_denied_until: Mutex::default(),
            last_turn: Mutex::default(),
        }
    }

    /// Runs a request, and returns `None` if it fails or times out.
    async fn request<T>(&self, request: impl Future<Output = lock_core::Result<T>>) -> Option<T> {
        let _slot = self.slots.acquire().await.ok()?;
        let is_queueing = true;
        let request = as_queueing(is_queueing, as_waiter(request));
        let limit = self.info.request_timeout().unwrap_or(LockClient::DEFAULT_REQUEST_TIMEOUT);
        let result = timeout(limit, request).await.ok()?;
        result.inspect_err(|error| tracing::debug!(%error, "failed to follow a key")).ok()
    }

    /// Returns the pace at which a new follower of this record starts.
    fn recall_pace(&self, name: &str) -> Pace {
        let last = locked(&self.last_turn).take_if(|last| last.name == name);
        Pace::new(last.filter(|last| last.stopped.elapsed() < MAX_POLL).map(|last| last.took))
    }

    fn remember_pace(&self, name: &str, pace: &Pace) {
        if let Some(took) = pace.turn {
            let last = LastTurn { name: name.to_owned(), took, stopped: Instant::now() };
            *locked(&self.last_turn) = Some(last);
        }
    }

    fn watch_denied_until(&self) -> MutexGuard<'_, Option<Instant>> {
        locked(&self.watch_denied_until)
    }
}

/// Follows the key of `lock` for the waiters on one runtime.
pub(crate) struct Follower<R> {
    lock: RegisterLock<R>,
    runtime: runtime::Id,
    is_finished: bool,
}

/// The latest known record.
struct Seen {
    record: Record,
    /// How many of the waiters' attempts preceded it.
    attempts: u64,
    /// The store's clocks at the last read, and when that returned. A watch does not report them.
    time: (Time, Instant),
}

impl Seen {
    /// Returns whether the last reading of the clocks still applies. They may have stepped or
    /// restarted since, and the follower would then misjudge when to extend the places.
    fn knows_the_time(&self, place_ttl: Duration) -> bool {
        self.record.era == self.time.0.era() && self.time.1.elapsed() < place_ttl
    }
}

impl<R: Register> Follower<R> {
    pub(crate) fn spawn(lock: RegisterLock<R>, runtime: &Handle) {
        let mut follower = Self { lock, runtime: runtime.id(), is_finished: false };
        runtime.spawn(async move {
            let (sender, events) = watch::channel(None);
            let RegisterLock { shared, name, .. } = &follower.lock;
            let mut pace = shared.following.recall_pace(name);
            tokio::select! {
                biased;
                never = follower.keep_watching(Changes(sender)) => match never {},
                () = follower.follow(events, &mut pace) => {}
            }
            shared.following.remember_pace(name, &pace);
            follower.finish();
        });
    }

    fn finish(&mut self) {
        self.is_finished = true;
    }

    /// Keeps a watch open, if the store has them.
    async fn keep_watching(&self, changes: Changes<R::Version>) -> ! {
        let lock = &self.lock;
        let following = &self.lock.shared.following;
        let Some(store) = lock.register.as_watch() else { std::future::pending().await };
        loop {
            let denied_until = *following.watch_denied_until();
            if let Some(until) = denied_until.filter(|until| Instant::now() < *until) {
                tokio::time::sleep_until(until).await;
            }
            // Other requests can extend a pause, and a follower can start in the middle of one.
            while !lock.register.throttled_for().is_zero() {
                sleep(lock.register.throttled_for()).await;
            }

            let began = Instant::now();
            let mut events = changes.0.subscribe();
            let silence = async { while timeout(MAX_SILENCE, events.changed()).await.is_ok() {} };
            let result = tokio::select! {
                biased;
                result = store.watch(&lock.name, &changes) => result,
                () = silence => Ok(()),
            };
            changes.0.send_replace(None);
            if let Err(error) = result {
                tracing::debug!(%error, "no watch, polling instead");
                if error.is_denied() {
                    *following.watch_denied_until() = Some(Instant::now() + DENIAL_BACKOFF);
                }
            }
            sleep(RETRY.saturating_sub(began.elapsed())).await;
        }
    }

    /// Signals the waiters after each change of the record, until none is left.
    async fn follow(
        &self,
        mut events: watch::Receiver<Option<State<R::Version>>>,
        pace: &mut Pace,
    ) {
        let lock = &self.lock;
        let waiters = &self.lock.queues.waiters;
        let mut seen = None::<Seen>;
        let mut must_read = true;
        let mut failure_pause = MAX_POLL;
        let place_ttl = place_ttl(lock.register.limits());

        loop {
            // On MySQL, the waiters share a connection, so a read would delay their attempt.
            if lock.register.limits().has_cheap_requests() {
                drop(lock.queues.acquisitions.wait(STALL_TIMEOUT).await);
            }

            let changed = waiters.changed.notified();
            let Some(attempts) = waiters.follow(self.runtime) else { return };
            let is_watched = events.borrow().is_some();
            if must_read || !is_watched {
                seen = self.read(attempts).await;
            }

            // Signal the waiters, and extend their places in the queue before those expire.
            let mut current = seen.as_ref().map(|seen| self.signal(seen));
            if let Some((.., outlook)) = &mut current
                && outlook.place_left.is_some_and(|left| left <= place_ttl / 2)
            {
                outlook.is_stale = true;
                if !self.keep_places().await {
                    current = None;
                }
            }

            // Sleep until the next thing is due, or back off after a failure.
            let pause = match current {
                Some((record, time, outlook)) => {
                    pace.observe(&record, outlook.position);
                    must_read = outlook.is_stale;
                    failure_pause = MAX_POLL;

                    let poll = (!is_watched).then(|| self.poll_pause(pace, &outlook));
                    let held_off = Some(waiters.held_off_for()).filter(|left| !left.is_zero());
                    let read = must_read.then_some(Duration::ZERO);
                    let extend = outlook.place_left.map(|left| left.saturating_sub(place_ttl / 2));
                    let expiry = record.next_expiry(&time).map(|ends| time.until(ends));
                    // The limit lets the task notice subscriptions that were merely dropped.
                    [poll, held_off, extend, expiry, read]
                        .into_iter()
                        .flatten()
                        .fold(RETRY, Duration::min)
                }
                None => {
                    must_read = true;
                    failure_pause = (2 * failure_pause).min(RETRY);
                    failure_pause
                }
            };

            tokio::select! {
                biased;
                Ok(()) = events.changed() => {
                    let event = events.borrow_and_update().clone();
                    let Some(attempts) = waiters.follow(self.runtime) else { return };
                    // An event carries the record but not the store's time, so reuse that of the
                    // last read.
                    if let Some(state) = event {
                        seen = seen.and_then(|Seen { time, .. }| {
                            let record = lock.decode(state, &time.0).ok()?;
                            Some(Seen { record, attempts, time })
                        });
                        must_read = !seen.as_ref().is_some_and(|one| one.knows_the_time(place_ttl));
                    }
                }
                () = changed => {}
                () = sleep(pause) => {}
            }
        }
    }

    async fn read(&self, attempts: u64) -> Option<Seen> {
        if !self.lock.register.throttled_for().is_zero() {
            return None;
        }
        let (record, time) = self.lock.shared.following.request(self.lock.read()).await?;
        Some(Seen { record, attempts, time: (time, Instant::now()) })
    }

    /// Signals the waiters, based on what has become of the record by now.
    fn signal(&self, seen: &Seen) -> (Record, Time, Outlook) {
        let mut record = seen.record.clone();
        let time = seen.time.0.after(seen.time.1.elapsed());
        record.advance(&time);
        let limits = self.lock.register.limits();
        let outlook = self.lock.queues.waiters.signal(&record, seen.attempts, limits, &time);
        (record, time, outlook)
    }

    /// Extends the waiters' places. Returns `false` if that fails.
    async fn keep_places(&self) -> bool {
        if !self.lock.register.throttled_for().is_zero() {
            return false;
        }
        let waiting = Arc::new(self.lock.queues.waiters.owners());
        let limits = self.lock.register.limits();
        let extend = self.lock.step(Priority::Acquire, move |_, record, time| {
            Ok(record.keep_places(&waiting, limits, time))
        });
        self.lock.shared.following.request(extend).await.is_some()
    }

    fn poll_pause(&self, pace: &Pace, outlook: &Outlook) -> Duration {
        let held_off = self.lock.queues.waiters.held_off_for();
        if outlook.position.is_none() && !held_off.is_zero() {
            return held_off;
        }

        let is_cheap = self.lock.register.limits().has_cheap_requests();
        let pause = if is_cheap { pace.adaptive_pause() } else { pace.pause() };
        let interval = self.lock.shared.following.info.poll_interval_after(pace.held_for());
        // Whatever the store's interval, a waiter must notice its grant in time.
        pause.max(interval.min(Signal::CONFIRM_WINDOW / 2))
    }
}

impl<R> Drop for Follower<R> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.lock.queues.waiters.abandon(self.runtime);
        }
    }
}
