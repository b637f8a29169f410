//! Lends one connection per request, and recovers the connections of abandoned requests.
//!
//! The background runtime has a reserve of its own, and avoids the pool. The pool's connections may
//! need a runtime that is blocked, and one that is returned to it may go to a task of that runtime.

use std::collections::VecDeque;
use std::future::pending;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lock_core::__private::{is_in_background, locked};
use lock_core::__transport::{
    Health, NOTICE_CLOSURE, Probes, SessionSlot, Sessions, Silence, Split, Waiting, lasting,
    open_patiently,
};
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use crate::driver::{Connection, Driver};
use crate::error::is_full;

/// How long a renewal or release waits for the pool before it opens a reserve connection.
const RESERVE_AFTER: Duration = Duration::from_millis(500);

/// The same if an application's pool has no idle connection, since it may never return one.
const RESERVE_AFTER_EXHAUSTED: Duration = Duration::from_millis(50);

/// How long other requests wait for an application's pool. It is shorter than the request timeout,
/// so that the client learns that nothing was sent.
const SHARED_POOL_TIMEOUT: Duration = Duration::from_millis(1500);

/// How often a request that found no idle connection looks again. The pool does not pass one on to
/// a request for which it is opening another, and a full server never accepts that.
const IDLE_POLL: Duration = Duration::from_millis(10);

/// The number of connections in a reserve. It is small so that a burst cannot exhaust the server's.
const MAX_RESERVE: usize = 4;

/// How long a connection may keep opening after its request was abandoned, and the minimum time
/// that an abandoned statement is given to finish.
///
/// The first requests of a session are the slowest. If their connections were closed immediately, a
/// busy server would never get past first requests.
const OPEN_GRACE: Duration = Duration::from_secs(5);
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// How long a responsive server may take to end a blocked statement, which can wait out the lock
/// timeout twice: for the key's advisory lock, and then for its row.
const BLOCKED_AT_MOST: Duration = Duration::from_millis(2500);

/// What a connection is needed for.
#[derive(Clone, Copy, Default)]
pub(crate) struct Purpose<'a> {
    /// The key that the statement may block on, if there is exactly one.
    pub(crate) key: Option<&'a str>,
    /// Whether a held lock depends on the request, which entitles it to the reserve.
    pub(crate) is_for_holder: bool,
    /// Whether the request renews a lock, which lets it overtake others that wait for a connection.
    pub(crate) renews: bool,
    /// Whether the request may release a lock. If that is written to a closed connection, its
    /// repeat cannot report a loss (guarantee G4).
    pub(crate) releases: bool,
    /// Whether an earlier try reached the lock timeout, so a delay does not suggest a silent
    /// connection.
    pub(crate) is_blocked: bool,
}

/// Lends the connections of the pool and of the reserve.
pub(crate) struct Lender {
    pool: Arc<dyn Driver>,
    /// Whether the application uses the pool too, in which case waiting for it may be futile.
    is_shared: bool,
    reserves: Split<Reserve>,
    silence: Silence,
    probes: Probes,
    /// When a probe last showed that the older connections are silent.
    found_silent: Mutex<Option<Instant>>,
    /// How many pooled connections may have been closed without the pool noticing.
    suspects: AtomicUsize,
    /// The abandoned statements that still occupy a connection. Callers that give up quickly would
    /// otherwise fill the pool with those for a blocked key.
    abandoned: Arc<Sessions>,
    /// Dropping it ends the task that waits for the pool to close.
    _alive: oneshot::Sender<()>,
}

/// The connections outside the pool.
struct Reserve {
    permits: Arc<Semaphore>,
    /// Has a further reference for each connection that has finished opening.
    open: Arc<()>,
    idle: Mutex<Vec<Checkout>>,
    /// The requests that would take a returned connection, even a pooled one. Renewals come first.
    waiters: Mutex<VecDeque<Waiter>>,
}

struct Waiter {
    sender: oneshot::Sender<Checkout>,
    renews: bool,
}

impl Reserve {
    fn new() -> Self {
        let permits = Arc::new(Semaphore::new(MAX_RESERVE));
        Self { permits, open: Arc::default(), idle: Mutex::default(), waiters: Mutex::default() }
    }

    /// Counts a connection as part of this reserve.
    fn add(&self, connection: Box<dyn Connection>, permit: OwnedSemaphorePermit) -> Checkout {
        Checkout { connection, reserve: Some((permit, Arc::clone(&self.open))) }
    }

    /// Returns whether a connection is open, or is being opened.
    fn is_in_use(&self) -> bool {
        self.permits.available_permits() < MAX_RESERVE
    }

    fn take_idle(&self) -> Option<Checkout> {
        let mut idle = locked(&self.idle);
        std::iter::from_fn(|| idle.pop()).find(|reserve| !reserve.connection.is_closed())
    }
}

/// A pooled or reserve connection.
struct Checkout {
    connection: Box<dyn Connection>,
    /// Counts a reserve connection for as long as it is open.
    reserve: Option<(OwnedSemaphorePermit, Arc<()>)>,
}

impl Lender {
    pub(crate) fn new(pool: Arc<dyn Driver>, is_shared: bool) -> Arc<Self> {
        let (alive, dropped) = oneshot::channel();
        let lender = Arc::new(Self {
            pool,
            is_shared,
            reserves: Split::new(Reserve::new),
            silence: Silence::default(),
            probes: Probes::default(),
            found_silent: Mutex::default(),
            suspects: AtomicUsize::new(0),
            abandoned: Sessions::new(usize::MAX),
            _alive: alive,
        });

        // The reserve is closed with the pool, even if the application keeps the provider.
        if let Some(closed) = lender.pool.close_event() {
            let lender = Arc::downgrade(&lender);
            tokio::spawn(async move {
                tokio::select! {
                    () = closed => lender.upgrade().iter().for_each(|it| it.suspect_idle()),
                    _ = dropped => {}
                }
            });
        }
        lender
    }

    /// Lends a connection. An error means that the request was not sent.
    pub(crate) async fn lend<'a>(self: &'a Arc<Self>, purpose: Purpose<'a>) -> Result<Lent<'a>> {
        loop {
            let mut lent = self.find(purpose).await?;
            let connection = lent.connection()?;
            if !(purpose.releases && connection.may_be_closed()) || connection.ping().await {
                return Ok(lent);
            }
            lent.close();
        }
    }

    async fn find<'a>(self: &'a Arc<Self>, purpose: Purpose<'a>) -> Result<Lent<'a>> {
        if !purpose.is_for_holder {
            self.abandoned.wait_for_room(purpose.key).await;
        }

        self.silence.notice_closure().await;
        if self.silence.health() != Health::Responsive {
            Box::pin(self.probes.run(|| self.silence.health(), || Arc::clone(self).probe())).await;
        }

        if let Some(reserve) = self.take_reserve() {
            return Ok(Lent::new(self, reserve, purpose));
        }

        if is_in_background() {
            return Box::pin(self.find_in_background(purpose)).await;
        }

        let has_no_idle = self.pool.idle() == 0;
        let is_exhausted = self.is_shared && has_no_idle;
        // While a failure is held back, nothing else would take an idle connection.
        let has_failed = AtomicBool::new(false);
        let pooled = async {
            let lent = self.lend_pooled(purpose).await;
            lent.inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
        };
        let needs_idle = || has_no_idle || has_failed.load(Ordering::Relaxed);

        // Take the connection that becomes available first.
        tokio::select! {
            biased;
            pooled = open_patiently(pooled, || self.has_open()) => pooled,
            returned = self.next_returned(purpose) => Ok(Lent::new(self, returned, purpose)),
            idle = self.next_idle(purpose, needs_idle) => Ok(idle),
            reserve = self.bypass_pool(purpose, is_exhausted) => Ok(Lent::new(self, reserve?, purpose)),
        }
    }

    /// Opens a reserve connection. If that fails, the pool is worth a try, because its connections
    /// may belong to a runtime that still runs.
    async fn find_in_background<'a>(self: &'a Arc<Self>, purpose: Purpose<'a>) -> Result<Lent<'a>> {
        let has_others = || self.reserves.background.is_in_use();
        let opened = async {
            match self.open_reserve_in_turn().await {
                Err(_) if self.pool.idle() > 0 && !has_others() => self.lend_pooled(purpose).await,
                reserve => Ok(Lent::new(self, reserve?, purpose)),
            }
        };
        tokio::select! {
            biased;
            returned = self.next_returned(purpose) => Ok(Lent::new(self, returned, purpose)),
            opened = open_patiently(opened, has_others) => opened,
        }
    }

    /// Returns whether any connection is open, or a reserve connection is being opened.
    fn has_open(&self) -> bool {
        let Split { application, background } = &self.reserves;
        self.pool.size() > 0 || application.is_in_use() || background.is_in_use()
    }

    /// Waits for an idle connection in a reserve, or in the pool at a time when `is_needed` returns
    /// true.
    async fn next_idle<'a>(
        self: &'a Arc<Self>,
        purpose: Purpose<'a>,
        is_needed: impl Fn() -> bool,
    ) -> Lent<'a> {
        loop {
            sleep(IDLE_POLL).await;
            if let Some(reserve) = self.take_reserve() {
                return Lent::new(self, reserve, purpose);
            }
            if is_needed()
                && self.pool.idle() > 0
                && let Ok(lent) = Box::pin(self.lend_pooled(purpose)).await
            {
                return lent;
            }
        }
    }

    /// Gives up on the pool after a while, and opens a reserve connection if a holder needs it.
    async fn bypass_pool(&self, purpose: Purpose<'_>, is_exhausted: bool) -> Result<Checkout> {
        match (purpose.is_for_holder, self.is_shared) {
            (true, _) if is_exhausted => sleep(RESERVE_AFTER_EXHAUSTED).await,
            (true, _) => sleep(RESERVE_AFTER).await,
            (false, false) => return pending().await,
            (false, true) => {
                sleep(SHARED_POOL_TIMEOUT).await;
                let message = "timed out waiting for a connection; the pool is exhausted or cannot \
                               reach the server";
                let error = Error::new(ErrorKind::Unavailable, message);
                return Err(error.with_effect(Effect::NotApplied));
            }
        }

        Box::pin(open_patiently(self.open_reserve_in_turn(), || self.has_open())).await
    }

    async fn open_reserve_in_turn(&self) -> Result<Checkout> {
        let Ok(permit) = Arc::clone(&self.reserves.current().permits).acquire_owned().await else {
            return pending().await;
        };
        self.open_reserve(permit).await
    }

    async fn open_reserve(&self, permit: OwnedSemaphorePermit) -> Result<Checkout> {
        let began = Instant::now();
        let mut opened = self.pool.open_reserve().await;
        if opened.as_ref().is_err_and(is_full) && self.may_make_room() && self.pool.close_one() {
            sleep(NOTICE_CLOSURE).await;
            opened = self.pool.open_reserve().await;
        }

        let connection = opened?;
        self.probes.record_opening(began.elapsed());
        Ok(self.reserves.current().add(connection, permit))
    }

    /// Returns whether to close another connection on a full server. Only the background runtime
    /// does so, for its first connection, and not while a response may merely be slow.
    fn may_make_room(&self) -> bool {
        let has_none = Arc::strong_count(&self.reserves.background.open) == 1;
        let waited = self.silence.duration();
        is_in_background() && has_none && (waited.is_zero() || waited >= Silence::LONGEST_RESPONSE)
    }

    /// Closes the idle connections if a new one opens before any of the others responds. They may
    /// be silent too, and finding out would cost a timeout each.
    async fn probe(self: Arc<Self>) -> bool {
        let Reserve { permits, idle, .. } = self.reserves.current();
        locked(idle).clear();
        let Ok(permit) = Arc::clone(permits).try_acquire_owned() else {
            return false;
        };
        let Ok(reserve) = self.open_reserve(permit).await else { return false };

        let is_better = self.silence.health() != Health::Responsive;
        if is_better {
            self.pool.evict_silent(self.silence.duration());
            *locked(&self.found_silent) = Some(Instant::now());
            self.offer(reserve).into_iter().for_each(|reserve| locked(idle).push(reserve));
            self.silence.reset();
        }
        is_better
    }

    async fn lend_pooled<'a>(self: &'a Arc<Self>, purpose: Purpose<'a>) -> Result<Lent<'a>> {
        loop {
            let pool = Arc::clone(&self.pool);
            // A pool may validate an idle connection, and hang if that is silent.
            let validating = (self.is_shared && pool.idle() > 0).then(|| self.silence.begin());
            let finish = |rest| async move { drop(timeout(OPEN_GRACE, rest).await) };
            let connection =
                lasting(Box::pin(async move { pool.checkout().await }), finish).await?;
            drop(validating);
            let mut lent = Lent::new(self, Checkout { connection, reserve: None }, purpose);

            // While the pool may contain closed connections, each one is pinged before its use.
            let one_less = |suspects: usize| suspects.checked_sub(1);
            let is_suspect =
                self.suspects.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok();
            if !is_suspect || lent.connection()?.ping().await {
                return Ok(lent);
            }
            lent.close();
        }
    }

    /// Records that a connection turned out to be closed. The server may have closed the idle ones
    /// too, so each is checked before its next request.
    pub(crate) fn suspect_idle(&self) {
        locked(&self.reserves.application.idle).clear();
        locked(&self.reserves.background.idle).clear();
        self.suspects.store(self.pool.idle(), Ordering::Relaxed);
    }

    /// Takes an idle reserve connection. The application may take over one of the background
    /// runtime, since the server may allow no other. That leaves room there to open the next.
    fn take_reserve(&self) -> Option<Checkout> {
        let reserve = self.reserves.current();
        reserve.take_idle().or_else(|| {
            let background = Some(&self.reserves.background).filter(|other| other.is_in_use())?;
            let permit = Arc::clone(&reserve.permits).try_acquire_owned().ok()?;
            Some(reserve.add(background.take_idle()?.connection, permit))
        })
    }

    /// Waits for another request to return its connection, which may be sooner than a new one
    /// opens.
    async fn next_returned(&self, Purpose { renews, .. }: Purpose<'_>) -> Checkout {
        let (sender, returned) = oneshot::channel();
        {
            let mut waiters = locked(&self.reserves.current().waiters);
            waiters.retain(|waiter| !waiter.sender.is_closed());
            let place = waiters.partition_point(|ahead| ahead.renews || !renews);
            waiters.insert(place, Waiter { sender, renews });
        }

        // A connection that arrives as the request leaves is passed on.
        let mut returned = DropGuard::new(returned, |mut returned| {
            returned.close();
            if let Ok(checkout) = returned.try_recv() {
                self.put_back(checkout);
            }
        });
        if let Some(reserve) = self.take_reserve() {
            return reserve;
        }
        match (&mut *returned).await {
            Ok(checkout) => checkout,
            Err(_) => pending().await,
        }
    }

    /// Passes a connection to the first waiting request, or returns it if there is none.
    fn offer(&self, mut checkout: Checkout) -> Option<Checkout> {
        let waiters = &self.reserves.current().waiters;
        loop {
            let Some(waiter) = locked(waiters).pop_front() else { return Some(checkout) };
            checkout = waiter.sender.send(checkout).err()?;
        }
    }

    /// Makes a connection available again. The application's own waiters keep their turn, and its
    /// reserve is kept only while the pool is exhausted.
    fn put_back(&self, checkout: Checkout) {
        if (checkout.reserve.is_some() || !self.is_shared)
            && let Some(checkout) = self.offer(checkout)
            && checkout.reserve.is_some()
            && !checkout.connection.is_closed()
            && (is_in_background() || self.pool.idle() == 0)
        {
            locked(&self.reserves.current().idle).push(checkout);
        }
    }
}

/// A connection for one request. Dropping it abandons the request.
pub(crate) struct Lent<'a> {
    /// `None` once it has been returned or closed.
    checkout: Option<Checkout>,
    lender: &'a Arc<Lender>,
    purpose: Purpose<'a>,
    since: Instant,
    waiting: Option<Waiting<'a>>,
}

impl<'a> Lent<'a> {
    fn new(lender: &'a Arc<Lender>, checkout: Checkout, purpose: Purpose<'a>) -> Self {
        let waiting = (!purpose.is_blocked).then(|| lender.silence.begin());
        Self { checkout: Some(checkout), lender, purpose, since: Instant::now(), waiting }
    }

    pub(crate) fn connection(&mut self) -> Result<&mut Box<dyn Connection>> {
        let connection = self.checkout.as_mut().map(|checkout| &mut checkout.connection);
        connection.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the connection was returned"))
    }

    /// Returns the connection after a response.
    pub(crate) fn put_back(mut self) {
        self.waiting.take().into_iter().for_each(Waiting::answered);
        if let Some(checkout) = self.checkout.take() {
            self.lender.put_back(checkout);
        }
    }

    pub(crate) fn close(mut self) {
        if let Some(checkout) = self.checkout.take() {
            checkout.connection.close();
        }
    }
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        let Some(checkout) = self.checkout.take() else { return };
        let waited = self.since.elapsed();
        let limit = BLOCKED_AT_MOST.saturating_sub(waited).max(RESPONSE_GRACE);
        let lender = Arc::clone(self.lender);
        let busy = self.lender.abandoned.count(self.purpose.key, limit);
        let abandoned = Abandoned { checkout: Some(checkout), lender, _busy: busy };
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(abandoned.recover(self.since, limit));
        }
    }
}

/// A connection whose response is still pending. It stays checked out, because its session counts
/// towards the limit until the statement ends. Dropping it closes the connection.
struct Abandoned {
    checkout: Option<Checkout>,
    lender: Arc<Lender>,
    _busy: SessionSlot,
}

impl Abandoned {
    async fn recover(mut self, sent: Instant, limit: Duration) {
        let Some(checkout) = &mut self.checkout else { return };
        let lender = Arc::clone(&self.lender);

        // After `limit`, the link is either slow or silent.
        let give_up = async {
            let began = Instant::now();
            sleep(limit).await;
            while began.elapsed() < Silence::LONGEST_RESPONSE
                && locked(&lender.found_silent).is_none_or(|found| found < sent)
            {
                sleep(RESPONSE_GRACE / 4).await;
            }
        };

        let waiting = lender.silence.begin();
        let works = tokio::select! {
            biased;
            works = checkout.connection.ping() => works,
            () = give_up => return,
        };

        if works {
            waiting.answered();
            self.checkout.take().into_iter().for_each(|it| lender.put_back(it));
        } else {
            lender.suspect_idle();
        }
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        if let Some(checkout) = self.checkout.take() {
            checkout.connection.close();
        }
    }
}
