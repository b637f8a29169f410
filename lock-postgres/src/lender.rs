//! Lends one connection per request, and recovers the connections of abandoned requests.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::driver::{Connection, Driver};

/// How long a renewal or release waits for the pool before it opens a reserve connection.
const RESERVE_AFTER: Duration = Duration::from_millis(500);

/// How long other requests wait for an application's pool. It is shorter than the request timeout,
/// so that the client learns that nothing was sent.
const SHARED_POOL_TIMEOUT: Duration = Duration::from_millis(1500);

/// The number of reserve connections. It is small so that a burst cannot exhaust the server's.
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

/// A request abandoned after this long has probably timed out, rather than been cancelled.
const TIMED_OUT_AFTER: Duration = Duration::from_millis(250);

/// How many abandoned statements a key may have before its acquisitions wait for them to end.
const MAX_ABANDONED_PER_KEY: usize = 2;

/// What a connection is needed for.
#[derive(Clone, Copy, Default)]
pub(crate) struct Purpose<'a> {
    /// The key that the statement may block on, if there is exactly one.
    pub(crate) key: Option<&'a str>,
    /// Whether a held lock depends on the request, which entitles it to the reserve.
    pub(crate) is_for_holder: bool,
    /// Whether an earlier try reached the lock timeout, so a delay does not suggest a silent
    /// connection.
    pub(crate) is_blocked: bool,
}

/// Lends the connections of the pool and of the reserve.
pub(crate) struct Lender {
    pool: Arc<dyn Driver>,
    /// Whether the application uses the pool too, in which case waiting for it may be futile.
    is_shared: bool,
    reserve_permits: Arc<Semaphore>,
    idle_reserve: Mutex<Vec<Checkout>>,
    reserve_returned: Notify,
    /// How many pooled connections may have been closed without the pool noticing.
    suspects: AtomicUsize,
    /// The key and deadline of each abandoned statement that still occupies a connection.
    abandoned: Mutex<Vec<(String, Instant)>>,
    abandoned_ended: Notify,
}

/// A pooled or reserve connection.
struct Checkout {
    connection: Box<dyn Connection>,
    /// Counts a reserve connection for as long as it is open.
    reserve: Option<OwnedSemaphorePermit>,
}

impl Lender {
    pub(crate) fn new(pool: Arc<dyn Driver>, is_shared: bool) -> Arc<Self> {
        Arc::new(Self {
            pool,
            is_shared,
            reserve_permits: Arc::new(Semaphore::new(MAX_RESERVE)),
            idle_reserve: Mutex::default(),
            reserve_returned: Notify::new(),
            suspects: AtomicUsize::new(0),
            abandoned: Mutex::default(),
            abandoned_ended: Notify::new(),
        })
    }

    /// Lends a connection. An error means that the request was not sent.
    pub(crate) async fn lend<'a>(self: &'a Arc<Self>, purpose: Purpose<'a>) -> Result<Lent<'a>> {
        if let Some(key) = purpose.key.filter(|_| !purpose.is_for_holder) {
            self.wait_for_abandoned(key).await;
        }
        let lent = |reserve| Lent::new(self, reserve, purpose);
        if let Some(reserve) = self.take_reserve() {
            return Ok(lent(reserve));
        }
        let wait = match (purpose.is_for_holder, self.is_shared) {
            (true, _) => RESERVE_AFTER,
            (false, true) => SHARED_POOL_TIMEOUT,
            (false, false) => return self.lend_pooled(purpose).await,
        };
        tokio::select! {
            biased;
            pooled = self.lend_pooled(purpose) => return pooled,
            reserve = self.next_reserve() => return Ok(lent(reserve)),
            () = tokio::time::sleep(wait) => {}
        }
        // If the pool has idle connections, it was stuck validating a silent one.
        self.close_unused_for(wait);
        if !purpose.is_for_holder {
            let message = "timed out waiting for a connection; the pool is exhausted or cannot \
                           reach the server";
            let error = Error::new(ErrorKind::Unavailable, message);
            return Err(error.with_effect(Effect::NotApplied));
        }
        tokio::select! {
            biased;
            pooled = self.lend_pooled(purpose) => pooled,
            reserve = self.next_reserve() => Ok(lent(reserve)),
            Ok(permit) = Arc::clone(&self.reserve_permits).acquire_owned() => {
                let connection = self.pool.open_reserve().await?;
                Ok(lent(Checkout { connection, reserve: Some(permit) }))
            }
        }
    }

    async fn lend_pooled<'a>(self: &'a Arc<Self>, purpose: Purpose<'a>) -> Result<Lent<'a>> {
        loop {
            let pool = Arc::clone(&self.pool);
            let connection = Lasting::new(async move { pool.checkout().await }).await?;
            let mut lent = Lent::new(self, Checkout { connection, reserve: None }, purpose);
            let one_less = |suspects: usize| suspects.checked_sub(1);
            let (order, suspects) = (Ordering::Relaxed, &self.suspects);
            if suspects.fetch_update(order, order, one_less).is_err()
                || lent.connection()?.ping().await
            {
                return Ok(lent);
            }
            lent.close();
        }
    }

    /// Holds back requests for a blocked key. Callers that give up quickly would otherwise fill the
    /// pool with its abandoned statements.
    async fn wait_for_abandoned(&self, key: &str) {
        loop {
            let ended = self.abandoned_ended.notified();
            // An entry outlives its deadline if the runtime of its task is suspended.
            let is_running =
                |(other, deadline): &&(String, _)| other == key && Instant::now() < *deadline;
            if lock(&self.abandoned).iter().filter(is_running).count() < MAX_ABANDONED_PER_KEY {
                return;
            }
            let _ = timeout(RESPONSE_GRACE, ended).await;
        }
    }

    /// Records that a connection turned out to be closed. The server may have closed the idle ones
    /// too, so each is checked before its next request.
    pub(crate) fn suspect_idle(&self) {
        lock(&self.idle_reserve).clear();
        self.suspects.store(self.pool.idle(), Ordering::Relaxed);
    }

    /// Closes the idle connections that have not been used since a request began to hang.
    ///
    /// They may be silent too, and finding out would cost a timeout each.
    fn close_unused_for(&self, time: Duration) {
        lock(&self.idle_reserve).clear();
        self.pool.evict_silent(time);
    }

    fn take_reserve(&self) -> Option<Checkout> {
        let mut idle = lock(&self.idle_reserve);
        std::iter::from_fn(|| idle.pop()).find(|reserve| !reserve.connection.is_closed())
    }

    async fn next_reserve(&self) -> Checkout {
        loop {
            if let Some(reserve) = self.take_reserve() {
                return reserve;
            }
            self.reserve_returned.notified().await;
        }
    }

    /// Makes a connection available again. The reserve is kept only while the pool is exhausted.
    fn put_back(&self, checkout: Checkout) {
        if checkout.reserve.is_some() && self.pool.idle() == 0 {
            lock(&self.idle_reserve).push(checkout);
            self.reserve_returned.notify_one();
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
}

impl<'a> Lent<'a> {
    fn new(lender: &'a Arc<Lender>, checkout: Checkout, purpose: Purpose<'a>) -> Self {
        Self { checkout: Some(checkout), lender, purpose, since: Instant::now() }
    }

    pub(crate) fn connection(&mut self) -> Result<&mut Box<dyn Connection>> {
        let connection = self.checkout.as_mut().map(|checkout| &mut checkout.connection);
        connection.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the connection was returned"))
    }

    /// Returns the connection after a response.
    pub(crate) fn put_back(mut self) {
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
        if waited >= TIMED_OUT_AFTER && !self.purpose.is_blocked {
            self.lender.close_unused_for(waited);
        }
        let limit = BLOCKED_AT_MOST.saturating_sub(waited).max(RESPONSE_GRACE);
        let entry = self.purpose.key.map(|key| (key.to_owned(), Instant::now() + limit));
        let lender = Arc::clone(self.lender);
        lock(&lender.abandoned).extend(entry.clone());
        let abandoned = Abandoned { checkout: Some(checkout), lender, entry };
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
    entry: Option<(String, Instant)>,
}

impl Abandoned {
    async fn recover(mut self, sent: Instant, limit: Duration) {
        let Some(checkout) = &mut self.checkout else { return };
        match timeout(limit, checkout.connection.ping()).await {
            Ok(true) => self.checkout.take().into_iter().for_each(|it| self.lender.put_back(it)),
            Ok(false) => self.lender.suspect_idle(),
            Err(_) => self.lender.close_unused_for(sent.elapsed()),
        }
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        if let Some(checkout) = self.checkout.take() {
            checkout.connection.close();
        }
        let mut abandoned = lock(&self.lender.abandoned);
        if let Some(index) = abandoned.iter().position(|entry| Some(entry) == self.entry.as_ref()) {
            abandoned.swap_remove(index);
            drop(abandoned);
            self.lender.abandoned_ended.notify_waiters();
        }
    }
}

/// A future that keeps running in the background for a while if it is dropped.
struct Lasting<T: Send + 'static>(Option<Pin<Box<dyn Future<Output = T> + Send>>>);

impl<T: Send + 'static> Lasting<T> {
    fn new(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(Box::pin(work)))
    }
}

impl<T: Send + 'static> Future for Lasting<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Some(work) = &mut self.0 else { return Poll::Pending };
        let done = std::task::ready!(work.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(done)
    }
}

impl<T: Send + 'static> Drop for Lasting<T> {
    fn drop(&mut self) {
        if let Some(work) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move { drop(timeout(OPEN_GRACE, work).await) });
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
