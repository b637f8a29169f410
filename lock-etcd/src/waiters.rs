//! The provider's subscriptions, and one task per lock that follows its line through a watch.
//!
//! The task signals waiters when they are due, keeps their places in the queue alive, and skips a
//! waiter ahead of them that does not confirm its grant. Safety never depends on it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use lock_core::__private::locked;
use lock_core::Result;
use lock_core::backend::{Mode, Signal, SignalSender, Subscription, limited};
use lock_core::clock::SystemClock;
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, sleep, sleep_until};

use crate::line::{Entry, Line};
use crate::net::proto::Txn;
use crate::net::txn::Span;
use crate::net::{Client, Watcher};
use crate::watched::Watched;

/// The TTL of a place in the queue, in seconds. It limits how long a dead waiter can block
/// attempts that do not wait.
pub(crate) const PLACE_TTL: i64 = 10;

/// The interval at which closed subscriptions are noticed.
const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_KEEP_ALIVE: u64 = 3;

const WATCH_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Each runtime follows a lock for itself, because another one may be idle.
type Lines = HashMap<Span, Vec<Followed>>;

#[derive(Default)]
pub(crate) struct Waiters {
    lines: Mutex<Lines>,
    tasks: AtomicU64,
}

/// A lock that this provider is waiting for on one runtime.
struct Followed {
    runtime: runtime::Id,
    task: u64,
    /// The subscriptions, by the key of their claim.
    waiters: HashMap<Bytes, Waiter>,
    /// What the watch has reported so far, which may be out of date.
    watched: Watched,
}

struct Waiter {
    signals: SignalSender,
    mode: Mode,
    has_entry: bool,
}

impl Waiters {
    /// Subscribes without waiting for the watch, since its first read catches earlier changes.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        client: &Arc<Client>,
        span: &Span,
        claim: &Span,
        mode: Mode,
    ) -> Subscription {
        let (signals, subscription) = Subscription::channel();
        let task = self.tasks.fetch_add(1, Ordering::Relaxed);

        // The waiters on a line share one follower per runtime.
        let mut lines = locked(&self.lines);
        let all = lines.entry(span.clone()).or_default();
        let runtime = Handle::current().id();
        let waiter = Waiter { signals, mode, has_entry: false };
        let known = all.iter().position(|followed| followed.runtime == runtime);
        if known.is_none() {
            all.push(Followed {
                runtime,
                task,
                waiters: HashMap::new(),
                watched: Watched::default(),
            });
        }
        let index = known.unwrap_or(all.len() - 1);
        all[index].waiters.insert(claim.start.clone(), waiter);

        // A runtime that is shutting down drops the follower at once, which needs the mutex.
        drop(lines);
        if known.is_none() {
            let waiters = Arc::clone(self);
            let client = Arc::clone(client);
            tokio::spawn(Follower { waiters, client, span: span.clone(), task }.run());
        }
        subscription
    }

    pub(crate) fn unsubscribe(&self, span: &Span, claim: &Span) {
        for followed in locked(&self.lines).get_mut(span).into_iter().flatten() {
            followed.waiters.remove(&claim.start);
        }
    }

    pub(crate) fn is_subscribed(&self, span: &Span, claim: &Span) -> bool {
        let lines = locked(&self.lines);
        lines.get(span).into_iter().flatten().any(|followed| followed.serves(claim))
    }

    /// Returns the line as last seen, if the claim was due in it.
    pub(crate) fn line_if_due(&self, span: &Span, claim: &Span) -> Option<Line> {
        let lines = locked(&self.lines);
        let line = lines.get(span)?.iter().find(|followed| followed.serves(claim))?.watched.line();
        let index = line.position(claim)?;
        (line.entries[index].is_waiting() && index < line.admitted()).then(|| line.clone())
    }
}

impl Followed {
    fn serves(&self, claim: &Span) -> bool {
        self.waiters.get(&claim.start).is_some_and(|waiter| !waiter.signals.is_closed())
    }

    /// Signals the waiters that should make an attempt. Returns the waiters of any client that
    /// have yet to confirm their grants, and whether one of ours is queued behind them.
    fn notify(&mut self) -> (Vec<Entry>, bool) {
        let line = self.watched.line();
        let admitted = line.admitted();
        let mut is_blocked = false;

        for (key, waiter) in &mut self.waiters {
            let position = self.watched.position(key);
            let had_entry = std::mem::replace(&mut waiter.has_entry, position.is_some());
            match position {
                Some(index) if index >= admitted => is_blocked = true,
                Some(_) => _ = waiter.signals.send(Signal::Granted),
                // A waiter that has lost its place needs an attempt to get a new one.
                None if had_entry || line.admits(waiter.mode) => {
                    waiter.signals.send(Signal::Hint);
                }
                None => {}
            }
        }

        let due = line.entries[..admitted].iter().filter(|entry| entry.is_waiting());
        (due.cloned().collect(), is_blocked)
    }
}

/// The task for one lock. If its runtime drops it, the subscriptions close.
struct Follower {
    waiters: Arc<Waiters>,
    client: Arc<Client>,
    span: Span,
    task: u64,
}

impl Follower {
    async fn run(self) {
        let watching = async {
            let mut pause = MIN_PAUSE;
            loop {
                let began = Instant::now();
                let Err(error) = self.follow().await;
                tracing::debug!(%error, "restarting a watch");
                pause = if began.elapsed() > TICK { MIN_PAUSE } else { MAX_PAUSE.min(pause * 2) };
                sleep(pause).await;
            }
        };
        tokio::select! {
            () = watching => {}
            () = self.tend_places() => {}
        }
    }

    /// Follows the line until the watch fails.
    ///
    /// The watch starts at the current revision and the line is read afterwards. Nothing depends on
    /// older revisions, which may have been compacted.
    async fn follow(&self) -> Result<!> {
        let start = async {
            let watcher = self.client.watch(&self.span).await?;
            Ok((watcher, self.read().await?))
        };
        let (mut watcher, (mut due, mut is_blocked)) =
            limited(&SystemClock, WATCH_TIMEOUT, start).await?;

        // When the confirmation window of each due waiter ends, by the revision of its entry.
        let mut windows = HashMap::new();
        loop {
            // A waiter that was already due keeps its window. Its end matters only if one of our
            // waiters is blocked.
            let next_end = Instant::now() + Signal::CONFIRM_WINDOW;
            let end_of = |entry: &Entry| windows.get(&entry.modified).copied().unwrap_or(next_end);
            windows = due.iter().map(|entry| (entry.modified, end_of(entry))).collect();
            let first_end = windows.values().min().copied().filter(|_| is_blocked);

            tokio::select! {
                biased;
                update = self.next_update(watcher.as_mut()) => (due, is_blocked) = update?,
                () = sleep_until(first_end.unwrap_or(next_end)), if first_end.is_some() => {
                    windows.retain(|_, end| *end > Instant::now());
                    let lapsed = due.iter().filter(|entry| !windows.contains_key(&entry.modified));
                    lapsed.for_each(|entry| self.skip(entry));
                }
            }
        }
    }

    /// Waits for a change, or polls if there is no room for a watch. This is cancel safe.
    async fn next_update(&self, watcher: Option<&mut Watcher<'_>>) -> Result<(Vec<Entry>, bool)> {
        let Some(watcher) = watcher else {
            sleep(MAX_PAUSE).await;
            return limited(&SystemClock, WATCH_TIMEOUT, self.read()).await;
        };
        let events = watcher.next().await?;
        Ok(self.update(|watched| watched.apply(&self.span, events)))
    }

    async fn read(&self) -> Result<(Vec<Entry>, bool)> {
        let read = self.client.read(self.span.range()).await?;
        let line = Line::new(&self.span, read.header.revision, read.kvs);
        Ok(self.update(|known| *known = Watched::new(line)))
    }

    fn update(&self, change: impl FnOnce(&mut Watched)) -> (Vec<Entry>, bool) {
        let mut lines = locked(&self.waiters.lines);
        let Some(followed) = self.find(&mut lines) else { return Default::default() };
        change(&mut followed.watched);
        followed.notify()
    }

    fn find<'a>(&self, lines: &'a mut Lines) -> Option<&'a mut Followed> {
        lines.get_mut(&self.span)?.iter_mut().find(|followed| followed.task == self.task)
    }

    fn remove(&self, lines: &mut Lines) {
        let Some(all) = lines.get_mut(&self.span) else { return };
        all.retain(|followed| followed.task != self.task);
        if all.is_empty() {
            lines.remove(&self.span);
        }
    }

    /// Removes a waiter from the queue, unless it has confirmed its grant in the meantime.
    fn skip(&self, entry: &Entry) {
        let key = entry.span();
        self.client.txn_later(Txn::when([key.was_written_at(entry.modified)], [key.delete()], []));
    }

    /// Keeps the places of open subscriptions alive and frees the others, until none is left.
    async fn tend_places(&self) {
        for tick in 1_u64.. {
            sleep(TICK).await;
            let mut lines = locked(&self.waiters.lines);
            let Some(Followed { waiters, watched, .. }) = self.find(&mut lines) else { return };
            let line = watched.line();

            let mut kept = Vec::new();
            let mut abandoned = Vec::new();
            let admitted = line.admitted();
            for (entry, index) in line.entries.iter().zip(0..).filter(|(one, _)| one.is_waiting()) {
                match waiters.get(&entry.key) {
                    Some(waiter) if waiter.signals.is_closed() => abandoned.push(entry.lease),
                    // A due waiter whose future is not being polled must not block the lock for
                    // ever.
                    Some(_) if index >= admitted => kept.push(entry.lease),
                    _ => {}
                }
            }

            waiters.retain(|_, waiter| !waiter.signals.is_closed());
            let is_idle = waiters.is_empty();
            if is_idle {
                self.remove(&mut lines);
            }
            drop(lines);

            // A grant has a lease of its own, so this cannot end one.
            abandoned.into_iter().for_each(|lease| self.client.discard(lease));
            if is_idle {
                return;
            }

            if tick % TICKS_PER_KEEP_ALIVE == 0 && !kept.is_empty() {
                self.client.keep_alive_later(kept);
            }
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.remove(&mut locked(&self.waiters.lines));
    }
}
