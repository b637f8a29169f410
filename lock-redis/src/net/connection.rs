//! A multiplexed connection that reconnects when it breaks.

use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use lock_core::__private::{is_in_background, spawn};
use lock_core::__transport::{Health, Probes, Split};
use lock_core::backend::Effect;
use lock_core::{Error, Result};
use redis::aio::{ConnectionLike as _, MultiplexedConnection};
use redis::{ErrorKind, PushInfo, PushKind, RedisError, RedisResult, ServerErrorKind};
use tokio::sync::{Mutex, oneshot};

use super::checks::{ServerChecks, translate_info_error};
use super::endpoint::{Dialed, Endpoint};
use super::identity::{Database, Process};
use super::listener::{Hook, Listener};
use super::slot::{Opened, Peers, Slot, State};
use crate::config::timeouts::Timeouts;
use crate::connect_error::{has_hung_up, hung_up};
use crate::error::{is_read_only, translate};

/// A connection is busy once this many requests are in flight, or once it has gone `BUSY_AFTER`
/// without a response it is waiting for.
const BUSY_REQUESTS: usize = 100;
const BUSY_AFTER: Duration = Duration::from_millis(50);

/// How to open a connection, and what to do once it is open.
pub(crate) struct Settings {
    pub(crate) endpoint: Endpoint,
    pub(crate) timeouts: Timeouts,
    /// `None` if checks are disabled or no lock depends on this connection.
    pub(crate) checks: Option<Arc<ServerChecks>>,
    /// Called after a reconnect that may have reached a different server, or that replaces a silent
    /// connection.
    pub(crate) replaced: Option<Hook>,
    pub(crate) peers: Peers,
    /// Receives push messages. `None` for connections that only carry requests.
    pub(crate) listener: Option<Arc<dyn Listener>>,
}

/// A single connection shared by any number of concurrent requests.
///
/// The connection is discarded when it closes, when a request fails with a connection error, or
/// when the server stops responding. The next request opens a new one, and a failure to do so
/// affects only that request.
///
/// The driver's `ConnectionManager` is unsuitable because it reconnects only after an I/O error. If
/// a reconnect hits a wrong password or a busy server, it returns that error forever. Packet loss
/// produces no error at all, so it would never replace such a connection.
pub(crate) struct Connection {
    settings: Arc<Settings>,
    slot: Arc<Slot>,
    /// Held while connecting, so that concurrent requests share one new connection.
    opening: Split<Arc<Mutex<()>>>,
    probes: Arc<Probes>,
}

impl Connection {
    /// Creates a connection that the first request will open.
    pub(crate) fn new(settings: Settings) -> Self {
        let slot = Arc::default();
        settings.peers.add(&slot);
        Self {
            settings: Arc::new(settings),
            slot,
            opening: Split::default(),
            probes: Arc::default(),
        }
    }

    /// Opens the connection unless it is already open.
    pub(crate) async fn connect(&self) -> Result<()> {
        self.open_if_closed().await.map(drop)
    }

    /// Returns the database of the most recent connection, if its server was checked.
    pub(crate) fn database(&self) -> Option<Database> {
        self.slot.lock().database.clone()
    }

    /// Returns whether the most recent connection was to an identified server with all the keys.
    pub(crate) fn is_single_server(&self) -> bool {
        let state = self.slot.lock();
        state.database.is_some() && state.process.as_ref().is_some_and(|one| !one.is_sharded)
    }

    /// Returns the server process of the most recent connection, if it was checked.
    #[cfg(feature = "deadpool")]
    pub(crate) fn process(&self) -> Option<Arc<Process>> {
        self.slot.lock().process.clone()
    }

    #[cfg(feature = "sentinel")]
    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.settings.endpoint
    }

    /// Whether the connection is open, as far as the driver has reported.
    pub(crate) fn is_open(&self) -> bool {
        self.slot.lock().opened.is_some()
    }

    /// Like [`is_open`](Self::is_open), but first lets the driver look at an idle connection.
    pub(crate) async fn is_still_open(&self) -> bool {
        let silence = self.slot.lock().opened.as_ref().map(|opened| Arc::clone(&opened.silence));
        let Some(silence) = silence else { return false };
        if !silence.notice_closure().await {
            return true;
        }
        if !self.settings.endpoint.reports_closure()
            && let Some((generation, mut opened)) = self.slot.opened()
            && has_ended(&mut opened.connection)
        {
            self.slot.discard(generation);
        }
        self.is_open()
    }

    /// Returns this connection, or `spare` if only that one is open and the server is full.
    pub(crate) async fn or<'a>(&'a self, spare: &'a Self) -> Result<&'a Self> {
        if self.is_still_open().await {
            return Ok(self);
        }
        match Box::pin(self.connect()).await {
            Err(error) if spare.can_stand_in(&error) => Ok(spare),
            connected => connected.map(|()| self),
        }
    }

    /// Whether this connection can be used in place of one that failed to open with `error`.
    pub(crate) fn can_stand_in(&self, error: &Error) -> bool {
        self.is_open() && (error.is_unavailable() || error.is_denied())
    }

    /// Whether a request sent now is likely to get a quick response.
    pub(crate) fn is_responsive(&self) -> bool {
        let state = self.slot.lock();
        state.in_flight < BUSY_REQUESTS
            && state.opened.as_ref().is_some_and(|opened| opened.silence.duration() < BUSY_AFTER)
    }

    /// Returns a callback that closes whichever connection is current.
    pub(crate) fn close_hook(&self) -> impl Fn() + Send + Sync + 'static {
        let slot = Arc::clone(&self.slot);
        move || slot.lock().discard()
    }

    /// Runs a request, connecting first if necessary.
    pub(crate) async fn run<T>(
        &self,
        request: impl AsyncFnOnce(&mut MultiplexedConnection, Option<&Arc<Process>>) -> RedisResult<T>,
    ) -> Result<T> {
        let (generation, mut opened) = match self.slot.opened() {
            Some((generation, opened)) if opened.health() == Health::Responsive => {
                (generation, opened)
            }
            _ => Box::pin(self.open_or_check()).await?,
        };

        let _in_flight = InFlight::begin(self, generation);
        let waiting = opened.silence.begin();
        let reply = request(&mut opened.connection, opened.process.as_ref()).await;

        if reply.as_ref().is_err_and(RedisError::is_timeout) {
            self.slot.change(generation, State::discard_as_silent);
        } else if reply.as_ref().is_err_and(needs_reconnect) {
            self.slot.discard(generation);
        } else {
            waiting.answered();
        }

        // After a denial, the connection is replaced if the credentials have changed.
        let error = match reply.map_err(translate_request_error) {
            // Many users may subscribe but not track keys, and no lock depends on that.
            Err(error) if error.is_denied() && self.settings.listener.is_none() => error,
            reply => return reply,
        };
        let used = opened.secrets.as_deref();
        let error = Box::pin(self.settings.endpoint.after_denial(used, error)).await;
        if error.is_disconnected() {
            self.slot.discard(generation);
        }
        Err(error)
    }

    /// Returns the connection to use when the current one is closed or suspect.
    async fn open_or_check(&self) -> Result<(u64, Opened)> {
        let (generation, opened) = self.open_if_closed().await?;
        if opened.health() == Health::Responsive {
            return Ok((generation, opened));
        }
        self.check_suspect(generation, &opened).await;
        self.open_if_closed().await
    }

    /// Replaces a suspect connection if a new one opens before it responds.
    async fn check_suspect(&self, suspect: u64, current: &Opened) {
        if self.settings.listener.is_some() {
            return;
        }
        let settings = Arc::clone(&self.settings);
        let slot = Arc::clone(&self.slot);
        let probe = || async move {
            let generation = slot.begin_probe();
            let opened = settings.open(&slot, generation).await.ok();
            let opened = opened.filter(|_| slot.prefer(generation, suspect));
            opened.map(|opened| settings.install(&slot, generation, opened)).is_some()
        };
        self.probes.run(|| current.health(), probe).await;
    }

    /// Returns the current connection, or opens one. An error means that nothing was sent.
    ///
    /// Connecting continues even if the caller is cancelled. Otherwise, on a slow network, callers
    /// with short timeouts would keep starting connections and never finish one.
    async fn open_if_closed(&self) -> Result<(u64, Opened)> {
        if let Some(state) = self.slot.opened() {
            return Ok(state);
        }

        // Another request may open the connection while this one waits for its turn.
        let one_at_a_time = Arc::clone(self.opening.current()).lock_owned().await;
        if let Some(state) = self.slot.opened() {
            return Ok(state);
        }

        let settings = Arc::clone(&self.settings);
        let slot = Arc::clone(&self.slot);
        let probes = Arc::clone(&self.probes);
        let task = tokio::spawn(async move {
            let _until_done = one_at_a_time;
            loop {
                let generation = slot.begin();
                let began = Instant::now();
                let opened = settings.open(&slot, generation).await?;
                if !opened.is_outdated() {
                    probes.record_opening(began.elapsed());
                    settings.install(&slot, generation, opened.clone());
                    return Ok((generation, opened));
                }
            }
        });

        // The task is cancelled if its runtime shuts down while it is connecting. It panics if an
        // application's pool needs TLS and has no provider, which cannot be checked in advance.
        let task_failed = |error: tokio::task::JoinError| {
            if error.to_string().contains("CryptoProvider") {
                return Err(lock_core::connection::no_crypto_provider());
            }
            Err(translate(std::io::Error::other(error).into()).with_disconnected(true))
        };
        let opened = task.await.unwrap_or_else(task_failed);
        opened.map_err(|error| error.with_effect(Effect::NotApplied))
    }
}

/// Detects that a subscription connection's runtime has shut down, taking the driver's task with
/// it. Waiters on other runtimes would otherwise never find out.
struct RuntimeWatch {
    slot: Weak<Slot>,
    generation: u64,
    listener: Arc<dyn Listener>,
}

impl RuntimeWatch {
    /// Starts watching the current runtime until the returned sender is dropped.
    fn begin(slot: Weak<Slot>, generation: u64, listener: Arc<dyn Listener>) -> oneshot::Sender<!> {
        let (sender, ended) = oneshot::channel();
        let watch = Self { slot, generation, listener };
        spawn(async move {
            let _ = ended.await;
            drop(watch);
        });
        sender
    }
}

impl Drop for RuntimeWatch {
    fn drop(&mut self) {
        let Some(slot) = self.slot.upgrade() else { return };
        let mut was_open = false;
        slot.change(self.generation, |state| {
            was_open = state.opened.is_some();
            state.discard();
        });
        if was_open {
            self.listener.on_push(&PushInfo { kind: PushKind::Disconnection, data: Vec::new() });
        }
    }
}

/// Returns whether the driver's task has ended, which makes every command fail at once. Otherwise
/// the command is dropped, usually before it is sent.
fn has_ended(connection: &mut MultiplexedConnection) -> bool {
    let ping = redis::cmd("PING");
    let reply = pin!(connection.req_packed_command(&ping));
    matches!(reply.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_)))
}

/// Translates an error from a request on an established connection.
pub(super) fn translate_request_error(error: RedisError) -> Error {
    if error.kind() == ErrorKind::Server(ServerErrorKind::Moved) {
        let message = "the server is a cluster node and the key belongs to another node; write \
            `redis+cluster://`";
        return Error::new(lock_core::ErrorKind::Misconfigured, message).with_source(error);
    }
    let disconnected = needs_reconnect(&error) && !error.is_timeout();
    translate(error).with_disconnected(disconnected)
}

/// Whether reconnecting may help: the connection is broken, or its server has been demoted and the
/// same address may now lead to the new master.
fn needs_reconnect(error: &RedisError) -> bool {
    error.is_io_error() || error.is_unrecoverable_error() || is_read_only(error)
}

impl Settings {
    /// Puts a new connection to use, unless its generation is no longer current.
    ///
    /// A subscription that has already closed is left out, since no request would ever reveal that.
    fn install(&self, slot: &Arc<Slot>, generation: u64, opened: Opened) {
        let mut is_other = false;
        let mut found_silent = None;
        slot.change(generation, |state| {
            if self.listener.is_some() && state.closed == generation {
                return;
            }
            is_other = state.open(opened);
            found_silent = state.found_silent.take();
            state.watched = self.listener.as_ref().map(|listener| {
                RuntimeWatch::begin(Arc::downgrade(slot), generation, Arc::clone(listener))
            });
        });

        // The peers are closed only now that the server has responded. While it is frozen, they are
        // the only way to get an undo into its buffers.
        if let Some(moment) = found_silent {
            self.peers.close_if_older(moment);
        }

        if let Some(replaced) = &self.replaced
            && generation > 1
            && (is_other || found_silent.is_some())
        {
            replaced();
        }
    }

    /// Opens a connection that clears its slot when it closes.
    async fn open(&self, slot: &Arc<Slot>, generation: u64) -> Result<Opened> {
        if let Some(listener) = &self.listener {
            listener.on_connecting();
        }

        let slot = Arc::downgrade(slot);
        let listener = self.listener.clone();
        let report = move |push: &PushInfo| {
            if push.kind == PushKind::Disconnection
                && let Some(slot) = slot.upgrade()
            {
                slot.change(generation, |state| {
                    state.closed = generation;
                    state.discard();
                });
            }
            if let Some(listener) = &listener {
                listener.on_push(push);
            }
        };

        let listens = self.listener.is_some();
        let Dialed { mut connection, secrets, term } =
            self.endpoint.open(self.timeouts, listens, report).await?;
        if let Some(channel) = self.listener.as_ref().and_then(|listener| listener.channel()) {
            connection.subscribe(channel).await.map_err(translate)?;
        }

        let mut process = None;
        if let Some(checks) = &self.checks {
            let info = match redis::cmd("INFO").query_async(&mut connection).await {
                Ok(info) => info,
                Err(error) if has_hung_up(&error) => return Err(hung_up(error, None)),
                Err(error) => return Err(translate_info_error(error)),
            };
            checks.check(&info)?;
            process = Some(Arc::new(Process::new(&info)));
            checks.check_slots(&info, &mut connection).await;
        }

        // A subscription stays until the requests have reached another server.
        let term = term.filter(|_| !listens);
        let runs_in_background = is_in_background();
        Ok(Opened {
            connection,
            process,
            silence: Arc::default(),
            secrets,
            term,
            runs_in_background,
        })
    }
}

/// Counts an in-flight request.
struct InFlight<'a> {
    connection: &'a Connection,
    generation: u64,
}

impl<'a> InFlight<'a> {
    fn begin(connection: &'a Connection, generation: u64) -> Self {
        connection.slot.change(generation, |state| state.in_flight += 1);
        Self { connection, generation }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let Connection { slot, settings, .. } = self.connection;
        slot.change(self.generation, |state| {
            state.in_flight = state.in_flight.saturating_sub(1);
            // A subscription cannot be probed, because a listener follows one connection at a time.
            if settings.listener.is_some()
                && state.opened.is_some()
                && state.health() != Health::Responsive
            {
                state.discard_as_silent();
            }
        });
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}
