//! The state of a connection across its reconnects.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Instant;

use lock_core::__private::{is_in_background, locked};
use lock_core::__transport::{Health, Silence};
use lock_core::connection::Secrets;
use redis::aio::{ConnectionLike as _, MultiplexedConnection};
use tokio::sync::{oneshot, watch};

use super::identity::{Database, Process};

/// The connections that take the same route to a server, and therefore tend to go silent together.
#[derive(Clone, Default)]
pub(crate) struct Peers(Arc<Mutex<Vec<Weak<Slot>>>>);

impl Peers {
    pub(super) fn add(&self, slot: &Arc<Slot>) {
        locked(&self.0).push(Arc::downgrade(slot));
    }

    /// Closes the connections that were opened before `moment`.
    pub(crate) fn close_if_older(&self, moment: Instant) {
        for slot in locked(&self.0).iter().filter_map(Weak::upgrade) {
            let mut state = slot.lock();
            if state.since.is_some_and(|since| since < moment) {
                state.discard();
            }
        }
    }
}

/// The time from asking the sentinels for their master until they announce a failover.
#[derive(Clone)]
pub(super) struct Term(pub(super) watch::Receiver<()>);

impl Term {
    pub(super) fn has_ended(&self) -> bool {
        self.0.has_changed().unwrap_or(true)
    }
}

/// An open connection, with the server's process if the server was checked.
#[derive(Clone)]
pub(super) struct Opened {
    pub(super) connection: MultiplexedConnection,
    pub(super) process: Option<Arc<Process>>,
    pub(super) silence: Arc<Silence>,
    pub(super) secrets: Option<Arc<Secrets>>,
    pub(super) term: Option<Term>,
    /// Whether the driver's task is on the background runtime.
    pub(super) runs_in_background: bool,
}

impl Opened {
    /// Returns how the connection is responding. The background runtime sends requests only if the
    /// application's cannot, so it suspects every connection that depends on that one.
    pub(super) fn health(&self) -> Health {
        let health = self.silence.health();
        let is_stranded = !self.runs_in_background && is_in_background();
        if is_stranded { health.max(Health::Suspect) } else { health }
    }

    /// Returns whether the server may no longer be the master.
    pub(super) fn is_outdated(&self) -> bool {
        self.term.as_ref().is_some_and(Term::has_ended)
    }
}

/// The current connection and its state.
#[derive(Default)]
pub(super) struct Slot(Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// Counts connection attempts.
    attempts: u64,
    /// The number of the attempt that is in use. Events carry their connection's generation, so a
    /// stale event cannot close a newer connection.
    generation: u64,
    /// The latest generation that the driver has reported closed, perhaps before it was installed.
    pub(super) closed: u64,
    /// The current generation's connection, or `None` while connecting and after it has broken.
    pub(super) opened: Option<Opened>,
    /// When the connection was opened.
    since: Option<Instant>,
    /// The process of the most recent server, if it was checked.
    pub(super) process: Option<Arc<Process>>,
    /// The database of the last connection, if its server was checked.
    pub(super) database: Option<Database>,
    /// Dropped together with the connection. This ends the watch on its runtime.
    pub(super) watched: Option<oneshot::Sender<!>>,
    /// The number of requests that have neither completed nor been abandoned.
    pub(super) in_flight: usize,
    /// When the previous connection was discarded for not responding.
    pub(super) found_silent: Option<Instant>,
}

impl Slot {
    /// Locks the state, which never has an outdated connection.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = locked(&self.0);
        if state.opened.as_ref().is_some_and(Opened::is_outdated) {
            state.discard();
        }
        state
    }

    pub(super) fn opened(&self) -> Option<(u64, Opened)> {
        let state = self.lock();
        state.opened.clone().map(|opened| (state.generation, opened))
    }

    /// Returns the generation of a new connection, which is current at once.
    pub(super) fn begin(&self) -> u64 {
        let mut state = self.lock();
        state.attempts += 1;
        state.generation = state.attempts;
        state.attempts
    }

    /// Returns the generation of a probe, which only [`prefer`](Self::prefer) makes current.
    pub(super) fn begin_probe(&self) -> u64 {
        let mut state = self.lock();
        state.attempts += 1;
        state.attempts
    }

    /// Makes a probe's generation current, if the suspect one still is and has not responded.
    pub(super) fn prefer(&self, probe: u64, suspect: u64) -> bool {
        let mut state = self.lock();
        let is_better = state.generation == suspect && state.health() != Health::Responsive;
        if is_better {
            state.generation = probe;
            // A connection that is only on the wrong runtime says nothing about its peers.
            if state.opened.as_ref().is_none_or(|old| old.silence.health() != Health::Responsive) {
                state.found_silent.get_or_insert_with(Instant::now);
            }
        }
        is_better
    }

    /// Updates the state, unless a newer connection has replaced this generation.
    pub(super) fn change(&self, generation: u64, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        if state.generation == generation {
            change(&mut state);
        }
    }

    pub(super) fn discard(&self, generation: u64) {
        self.change(generation, State::discard);
    }
}

impl State {
    pub(super) fn discard(&mut self) {
        self.opened = None;
        self.watched = None;
    }

    pub(super) fn health(&self) -> Health {
        self.opened.as_ref().map_or(Health::Silent, Opened::health)
    }

    pub(super) fn discard_as_silent(&mut self) {
        self.found_silent.get_or_insert_with(Instant::now);
        self.discard();
    }

    /// Installs a new connection, and returns whether it may have reached a different server.
    pub(super) fn open(&mut self, opened: Opened) -> bool {
        let process = opened.process.clone();
        let number = opened.connection.get_db();
        self.database = process.as_ref().and_then(|one| Database::new(one.run_id(), number));
        let same = self.database.is_some() && process == self.process;
        self.opened = Some(opened);
        self.process = process;
        self.since = Some(Instant::now());
        self.in_flight = 0;
        !same
    }
}
