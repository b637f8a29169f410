//! Provides a connection for each request, and replaces connections that can no longer be trusted.

mod checkout;
mod waiters;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lock_core::__private::locked;
use lock_core::__transport::{
    Health, NOTICE_CLOSURE, Probes, SessionSlot, Sessions, Silence, Split, is_queueing, lasting,
    open_patiently, renewing_since,
};
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use mysql_async::{Opts, Pool};
use tokio::runtime::{Handle, Id};
use tokio::time::{Instant, sleep, timeout};

use self::checkout::{Age, Checkout};
use self::waiters::Waiters;
use crate::config::{MysqlConfig, Source};
use crate::dial::Dialer;
use crate::error::is_full;
use crate::renewals::Renewals;
use crate::session::Session;
use crate::statement::{Response, Statement};

/// How long to wait for the application's pool before also opening a dedicated connection.
const POOL_TIMEOUT: Duration = Duration::from_millis(500);

/// How long to avoid the application's pool after a problem. Its idle connections may have the same
/// problem, and cannot be closed from here.
const POOL_BYPASS: Duration = Duration::from_secs(30);

/// How often a request that cannot open a connection looks for an idle one.
const IDLE_POLL: Duration = Duration::from_millis(10);

/// How long a responsive server can take to finish a statement or time it out. Lock waits last one
/// second, which MySQL checks only once a second.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

/// On a slower link, the round trip that prepares a statement could cost a renewal its lock.
const MAX_LATENCY_TO_PREPARE: Duration = Duration::from_millis(250);

/// How long an abandoned request may take to finish. It can need two round trips.
const MAX_ABANDONED: Duration = Silence::LONGEST_RESPONSE.saturating_mul(2);

/// The row that a request concerns.
#[derive(Clone, Copy)]
pub(crate) enum Row<'a> {
    Read(&'a str),
    Written(&'a str),
    /// It concerns no row, or several.
    Any,
}

/// A client's connections to one server.
pub(crate) struct Connections {
    config: MysqlConfig,
    /// Opens dedicated connections. With a pool, its options are copied from the first connection.
    dialer: OnceLock<Dialer>,
    /// Whether the pool may have replaced its TCP connections with a local socket.
    pool_prefers_socket: OnceLock<bool>,
    sessions: Split<Arc<Sessions>>,
    dedicated_in_use: AtomicUsize,
    renewals: Renewals<Checkout>,
    waiters: Arc<Waiters>,
    state: Mutex<State>,
    silence: Silence,
    probes: Probes,
}

#[derive(Default)]
struct State {
    /// Dedicated connections, oldest first. Each works only on the runtime that opened it.
    idle: Vec<(Id, Session)>,
    bypass_pool_until: Option<Instant>,
}

impl State {
    fn close_idle(&mut self) {
        self.idle.drain(..).for_each(|(_, session)| session.close());
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.close_idle();
    }
}

impl Connections {
    pub(crate) fn new(config: &MysqlConfig) -> Result<Arc<Self>> {
        let dialer = config.server().map(|server| Dialer::new(server, config)).transpose()?;
        Ok(Arc::new(Self {
            config: config.clone(),
            dialer: dialer.map_or_else(OnceLock::new, OnceLock::from),
            pool_prefers_socket: OnceLock::new(),
            sessions: Split::new(|| Sessions::new(config.connections)),
            dedicated_in_use: AtomicUsize::new(0),
            renewals: Renewals::new(),
            waiters: Arc::default(),
            state: Mutex::default(),
            silence: Silence::default(),
            probes: Probes::default(),
        }))
    }

    /// Returns the driver options. A pool's options are unknown until it has lent a connection.
    pub(crate) fn server(&self) -> Option<&Opts> {
        self.dialer.get().map(Dialer::server)
    }

    /// Returns whether the connections are encrypted, once that is known.
    pub(crate) fn is_encrypted(&self) -> Option<bool> {
        self.dialer.get().map(Dialer::is_encrypted)
    }

    pub(crate) fn has_fallen_back(&self) -> bool {
        self.dialer.get().is_some_and(Dialer::has_fallen_back)
    }

    pub(crate) fn pool_prefers_socket(&self) -> bool {
        self.pool_prefers_socket.get() == Some(&true)
    }

    /// Returns how long the last request took.
    pub(crate) fn latency(&self) -> Duration {
        self.silence.latency()
    }

    /// Runs one statement in autocommit mode.
    pub(crate) async fn execute(self: &Arc<Self>, statement: Statement) -> Result<Response> {
        self.run(Row::Any, |session| Box::pin(session.execute(statement))).await
    }

    /// Runs `work` on a session.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `work` continues in the background for up to [`MAX_ABANDONED`].
    /// Closing the connection would not stop the server, but would lose track of the session.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        row: Row<'_>,
        work: impl FnOnce(&mut Session) -> BoxFuture<'_, mysql_async::Result<T>> + Send + 'static,
    ) -> Result<T> {
        let turn = match row {
            Row::Read(name) | Row::Written(name) if is_queueing() => {
                Some(self.waiters.take_turn(name).await)
            }
            _ => None,
        };

        let row = if let Row::Written(name) = row { Some(name) } else { None };
        let since = renewing_since();
        let mut checkout = tokio::select! {
            biased;
            checkout = self.find_in_turn(row, since) => checkout?,
            Some(passed) = async { self.renewals.wait(since?, row).await } => passed,
        };
        checkout.is_renewing = since.is_some();
        let running = Box::pin(async move {
            let _turn = turn;
            checkout.run(work).await
        });
        self.finish_even_if_dropped(running).await
    }

    /// Finds a connection that no older renewal is waiting for.
    ///
    /// The application's pool serves requests in the order of their arrival, which would put a
    /// renewal's write behind the reads of all later renewals.
    async fn find_in_turn(
        self: &Arc<Self>,
        row: Option<&str>,
        since: Option<Instant>,
    ) -> Result<Checkout> {
        loop {
            let mut checkout = self.find_or_open(row).await?;
            if !since.is_some_and(|since| checkout.pass_to_renewal(Some(since))) {
                return Ok(checkout);
            }
        }
    }

    async fn find_or_open(self: &Arc<Self>, row: Option<&str>) -> Result<Checkout> {
        let busy = self.sessions.current().take(row, SERVER_TIMEOUT).await;
        if self.silence.health() != Health::Responsive {
            Box::pin(self.probes.run(|| self.silence.health(), || Arc::clone(self).probe())).await;
        }

        if let Some(session) = self.take_idle() {
            return Ok(Checkout::new(self, session, busy, Age::Reused));
        }

        // If this request leaves, a later one can use the connection. Opening has its own timeouts.
        let opening = Box::pin(Arc::clone(self).open(busy));
        let opening = lasting(opening, |rest| async { drop(rest.await) });
        tokio::select! {
            biased;
            opened = open_patiently(opening, || self.has_open()) => opened,
            returned = self.next_idle(row) => Ok(returned),
        }
    }

    /// Returns whether a request can expect [`next_idle`](Self::next_idle) to find a connection.
    fn has_open(&self) -> bool {
        let runtime = Handle::current().id();
        self.dedicated_in_use.load(Ordering::SeqCst) > 0
            || self.usable_pool().is_none() && self.state().idle.iter().any(|one| one.0 == runtime)
    }

    /// Waits for another request to return its connection, which may be sooner than a new one
    /// opens.
    async fn next_idle(self: &Arc<Self>, row: Option<&str>) -> Checkout {
        loop {
            // A connection that returns just before this wait begins does not end it.
            let _ = timeout(IDLE_POLL, self.sessions.current().freed()).await;
            if let Some(busy) = self.sessions.current().try_take(row, SERVER_TIMEOUT)
                && let Some(session) = self.take_idle()
            {
                return Checkout::new(self, session, busy, Age::Reused);
            }
        }
    }

    /// Replaces the idle connections if a new one opens before any of the others responds.
    async fn probe(self: Arc<Self>) -> bool {
        let (Some(dialer), Some(busy)) =
            (self.dialer.get(), self.sessions.current().try_take(None, SERVER_TIMEOUT))
        else {
            return false;
        };
        let Ok(session) = self.dial(dialer).await else { return false };

        let is_better = self.silence.health() != Health::Responsive;
        if is_better {
            self.distrust_idle();
        }
        drop(Checkout::new(&self, session, busy, Age::Fresh));
        if is_better {
            self.silence.reset();
        }
        is_better
    }

    async fn finish_even_if_dropped<T: Send + 'static>(
        self: &Arc<Self>,
        future: BoxFuture<'static, T>,
    ) -> T {
        let started = Instant::now();
        let finish = |rest| {
            let connections = Arc::clone(self);
            async move {
                if timeout(MAX_ABANDONED.saturating_sub(started.elapsed()), rest).await.is_err() {
                    connections.distrust_idle();
                }
            }
        };
        lasting(future, finish).await
    }

    /// Takes the most recently used idle connection, unless it is the pool's turn.
    fn take_idle(&self) -> Option<Session> {
        self.usable_pool().is_none().then(|| self.take_dedicated())?
    }

    fn take_dedicated(&self) -> Option<Session> {
        let runtime = Handle::current().id();
        let mut state = self.state();
        if let Some(index) = state.idle.iter().rposition(|(id, _)| *id == runtime) {
            return Some(state.idle.remove(index).1);
        }
        // Make room for a new connection among those that belong to other runtimes.
        if state.idle.len() > self.sessions.current().available() {
            state.idle.remove(0).1.close();
        }
        None
    }

    fn usable_pool(&self) -> Option<&Pool> {
        let Source::Pool(pool) = &self.config.source else { return None };
        let is_bypassed = self.state().bypass_pool_until.is_some_and(|end| Instant::now() < end);
        (!is_bypassed).then_some(pool)
    }

    async fn open(self: Arc<Self>, busy: SessionSlot) -> Result<Checkout> {
        let session = self.borrow_or_connect().await?;
        busy.restart(SERVER_TIMEOUT);
        let age = if session.is_borrowed() { Age::Reused } else { Age::Fresh };
        Ok(Checkout::new(&self, session, busy, age))
    }

    async fn borrow_or_connect(&self) -> Result<Session> {
        let pool = self.usable_pool();
        let (dialer, borrowed) = match (self.dialer.get(), pool) {
            (Some(dialer), Some(pool)) => tokio::select! {
                biased;
                borrowed = borrow_patiently(pool) => (dialer, borrowed),
                dedicated = Box::pin(self.overtake_pool(pool, dialer)) => return dedicated,
            },
            (Some(dialer), None) => match (self.dial(dialer).await, self.usable_pool()) {
                (Err(error), Some(pool)) if !is_rejected_login(&error) && has_open(pool) => {
                    let borrowed = timeout(self.config.connect_timeout, borrow_patiently(pool));
                    (dialer, borrowed.await.unwrap_or(Err(error)))
                }
                (opened, _) => return opened,
            },
            // The dialer takes its options from the first connection that the pool lends.
            (None, Some(pool)) => {
                let first = timeout(self.config.connect_timeout, borrow_patiently(pool)).await;
                let first = first.map_err(|_| pool_timed_out())??;
                (self.adopt(first.options())?, Ok(first))
            }
            (None, None) => unreachable!("a pool is never bypassed before it has a dialer"),
        };

        match borrowed {
            // A different socket means that the driver has switched to one by itself.
            Ok(session)
                if session.autocommits() == Some(true)
                    && session.options().socket() == dialer.server().socket() =>
            {
                self.state().close_idle();
                Ok(session)
            }
            Err(error) if !is_rejected_login(&error) => Err(error),
            // Held locks must not depend on what the application does with its pool, or on the
            // password that the pool was created with.
            unusable => {
                drop(unusable);
                self.state().bypass_pool_until = Some(Instant::now() + POOL_BYPASS);
                self.dial(dialer).await
            }
        }
    }

    /// Opens a dedicated connection for a request that the pool keeps waiting.
    ///
    /// The pool is bypassed only if that succeeds. If the link is slow or the server is full, its
    /// connections may be the only ones that are available, so the request keeps its place there.
    async fn overtake_pool(&self, pool: &Pool, dialer: &Dialer) -> Result<Session> {
        sleep(POOL_TIMEOUT).await;
        let session = match self.take_dedicated() {
            Some(idle) => idle,
            None => open_patiently(self.dial(dialer), || has_open(pool)).await?,
        };
        self.state().bypass_pool_until = Some(Instant::now() + POOL_BYPASS);
        Ok(session)
    }

    async fn dial(&self, dialer: &Dialer) -> Result<Session> {
        let mut began = Instant::now();
        let mut outcome = dialer.open().await;
        if outcome.as_ref().is_err_and(is_full) && self.close_idle_of_another_runtime() {
            sleep(NOTICE_CLOSURE).await;
            began = Instant::now();
            outcome = dialer.open().await;
        }

        if outcome.is_ok() {
            self.probes.record_opening(began.elapsed());
        } else if self.dedicated_in_use.load(Ordering::SeqCst) == 0
            || outcome.as_ref().is_err_and(is_rejected_login)
        {
            // The pool's open connections may be the only ones that still work.
            self.state().bypass_pool_until = None;
        }
        outcome
    }

    /// Closes a connection that this runtime cannot use, and returns whether there was one.
    fn close_idle_of_another_runtime(&self) -> bool {
        let runtime = Handle::current().id();
        let mut state = self.state();
        let index = state.idle.iter().position(|(id, _)| *id != runtime);
        index.map(|index| state.idle.remove(index).1.close()).is_some()
    }

    /// Copies the options of the pool's first connection.
    fn adopt(&self, options: &Opts) -> Result<&Dialer> {
        let prefers_socket = options.prefer_socket() && options.socket().is_some();
        if self.pool_prefers_socket.set(prefers_socket).is_ok() && prefers_socket {
            tracing::warn!(
                "the pool has `prefer_socket` on and uses a local socket, which may belong to a \
                 different server than its host; set `prefer_socket=false`"
            );
        }
        let dialer = Dialer::new(options, &self.config)?;
        dialer.note_pool_login();
        Ok(self.dialer.get_or_init(|| dialer))
    }

    /// Makes the next request use a new connection, because whatever went wrong with one connection
    /// has probably affected the idle ones too.
    fn distrust_idle(&self) {
        let mut state = self.state();
        state.close_idle();
        if self.dialer.get().is_some() {
            state.bypass_pool_until = Some(Instant::now() + POOL_BYPASS);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }
}

/// Borrows a connection. If the pool fails to open another, waits for one of those that it has.
async fn borrow_patiently(pool: &Pool) -> Result<Session> {
    loop {
        let error = match Session::borrow(pool).await {
            Err(error) if !is_rejected_login(&error) => error,
            borrowed => return borrowed,
        };

        loop {
            sleep(IDLE_POLL).await;
            if pool.metrics().connections_in_pool.load(Ordering::Relaxed) > 0 {
                break;
            }
            if !has_open(pool) {
                return Err(error);
            }
        }
    }
}

fn has_open(pool: &Pool) -> bool {
    pool.metrics().connection_count.load(Ordering::Relaxed) > 0
}

fn is_rejected_login(error: &Error) -> bool {
    error.is_denied() || error.is_misconfigured() || error.is_login_pending()
}

fn pool_timed_out() -> Error {
    let message = "timed out connecting; the server is overloaded or unreachable, the \
                   application's pool is exhausted, or the link is slow and needs a larger \
                   `connect_timeout`";
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
}
