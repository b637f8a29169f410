//! Lends connections, one per request.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use deadpool::managed;
use deadpool_postgres::{Client, ClientWrapper, Object, Pool};
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::error::{translate_connecting, translate_pool};

/// How long a request on which a lock depends waits for the pool. Then it gets a connection beyond
/// the pool's limit.
const PATIENCE: Duration = Duration::from_millis(500);

/// How long other requests wait for the pool of an application. This is less than the time limit of
/// a request, so that the client learns that nothing was sent.
const LONGEST_WAIT: Duration = Duration::from_millis(1500);

/// The largest number of connections beyond the pool's limit. Many requests at once must not use up
/// those of the server.
const MOST_EXTRA: usize = 4;

/// How long a connection may still take to open after its request was given up, and how long it may
/// take to answer.
///
/// The first requests of a session are the slowest. If a busy server were too slow for them, and
/// their connections were closed at once, it would never get beyond first requests. But a request
/// that waits for a lock in the database must end soon, and the server ends it when the connection
/// is closed.
const OPENING: Duration = Duration::from_secs(5);
const ANSWERING: Duration = Duration::from_secs(1);

/// Lends the connections of the pool, and a few more.
pub(crate) struct Lender {
    pool: Pool,
    /// Whether the application uses the pool too, so that waiting for it may be of no use.
    is_shared: bool,
    extras: Arc<Extras>,
    /// How many connections of the pool may be closed, although the pool does not know it.
    suspects: AtomicUsize,
}

/// The connections beyond the pool's limit.
struct Extras {
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<Extra>>,
    /// Wakes one request that waits for an idle connection.
    returned: Notify,
}

/// A connection beyond the pool's limit. The permit counts it as long as it is open.
type Extra = (ClientWrapper, OwnedSemaphorePermit);

impl Lender {
    pub(crate) fn new(pool: Pool, is_shared: bool) -> Self {
        let permits = Arc::new(Semaphore::new(MOST_EXTRA));
        let extras = Arc::new(Extras { permits, idle: Mutex::default(), returned: Notify::new() });
        Self { pool, is_shared, extras, suspects: AtomicUsize::new(0) }
    }

    /// Lends a connection. With `beyond_the_pool`, an exhausted pool does not matter.
    ///
    /// An error means that the request was not sent.
    pub(crate) async fn lend(&self, beyond_the_pool: bool) -> Result<Lent> {
        if let Some(extra) = self.extras.take() {
            return Ok(self.lent(Connection::Extra(extra)));
        }
        let patience = match (beyond_the_pool, self.is_shared) {
            (true, _) => PATIENCE,
            (false, true) => LONGEST_WAIT,
            (false, false) => return self.lend_pooled().await,
        };
        tokio::select! {
            biased;
            pooled = self.lend_pooled() => return pooled,
            extra = self.extras.next() => return Ok(self.lent(Connection::Extra(extra))),
            () = tokio::time::sleep(patience) => {}
        }
        if !beyond_the_pool {
            let message = "the connection pool is exhausted; make it larger, or keep its connections \
                           for a shorter time";
            let error = Error::new(ErrorKind::Unavailable, message);
            return Err(error.with_effect(Effect::NotApplied));
        }
        tokio::select! {
            biased;
            pooled = self.lend_pooled() => pooled,
            extra = self.extras.next() => Ok(self.lent(Connection::Extra(extra))),
            Ok(permit) = Arc::clone(&self.extras.permits).acquire_owned() => {
                let opened = managed::Manager::create(self.pool.manager()).await;
                let extra = (opened.map_err(translate_connecting)?, permit);
                Ok(self.lent(Connection::Extra(extra)))
            }
        }
    }

    async fn lend_pooled(&self) -> Result<Lent> {
        loop {
            let pool = self.pool.clone();
            let pooled = Lasting::new(async move { pool.get().await }).await;
            let lent = self.lent(Connection::Pooled(pooled.map_err(translate_pool)?));
            let one_less = |suspects: usize| suspects.checked_sub(1);
            let (order, suspects) = (Ordering::Relaxed, &self.suspects);
            if suspects.fetch_update(order, order, one_less).is_err()
                || lent.client()?.simple_query("").await.is_ok()
            {
                return Ok(lent);
            }
            lent.close();
        }
    }

    fn lent(&self, connection: Connection) -> Lent {
        Lent {
            connection: Some(connection),
            extras: Arc::clone(&self.extras),
            pool: self.pool.clone(),
        }
    }

    /// Takes note that a connection turned out to be closed. Each idle one is then checked before
    /// its next request, because the server may have closed it too.
    pub(crate) fn suspect_idle(&self) {
        self.extras.idle().clear();
        self.suspects.store(self.pool.status().available, Ordering::Relaxed);
    }
}

impl Extras {
    fn idle(&self) -> std::sync::MutexGuard<'_, Vec<Extra>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self) -> Option<Extra> {
        let mut idle = self.idle();
        std::iter::from_fn(|| idle.pop()).find(|(client, _)| !client.is_closed())
    }

    /// Waits for an idle connection.
    async fn next(&self) -> Extra {
        loop {
            if let Some(extra) = self.take() {
                return extra;
            }
            self.returned.notified().await;
        }
    }

    fn give_back(&self, extra: Extra) {
        self.idle().push(extra);
        self.returned.notify_one();
    }
}

/// A connection for one request. If it is dropped before the answer, it is used again once the
/// answer has arrived.
pub(crate) struct Lent {
    /// `None` after it was given back.
    connection: Option<Connection>,
    extras: Arc<Extras>,
    pool: Pool,
}

enum Connection {
    Pooled(Client),
    Extra(Extra),
}

impl Lent {
    /// Returns the client for the request.
    pub(crate) fn client(&self) -> Result<&ClientWrapper> {
        match &self.connection {
            Some(Connection::Pooled(client)) => Ok(client),
            Some(Connection::Extra((client, _))) => Ok(client),
            None => Err(Error::new(ErrorKind::Unavailable, "the connection was given back")),
        }
    }

    /// Gives the connection back after an answer.
    pub(crate) fn give_back(mut self) {
        if let Some(Connection::Extra(extra)) = self.connection.take()
            && self.pool.status().available == 0
        {
            self.extras.give_back(extra);
        }
    }

    /// Closes the connection.
    pub(crate) fn close(mut self) {
        if let Some(Connection::Pooled(client)) = self.connection.take() {
            drop(Object::take(client));
        }
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        // It leaves the pool, whose next request must not wait for an answer to this one.
        let extra = match connection {
            Connection::Extra(extra) => Some(extra),
            Connection::Pooled(client) => {
                let client = Object::take(client);
                Arc::clone(&self.extras.permits)
                    .try_acquire_owned()
                    .ok()
                    .map(|permit| (client, permit))
            }
        };
        let (Some((client, permit)), Ok(runtime)) = (extra, Handle::try_current()) else {
            return;
        };
        let extras = Arc::clone(&self.extras);
        runtime.spawn(async move {
            // The answer to this comes after the one that is pending.
            if let Ok(Ok(_)) = timeout(ANSWERING, client.simple_query("")).await {
                extras.give_back((client, permit));
            }
        });
    }
}

/// A future that goes on in the background for a while if its caller leaves.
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
            runtime.spawn(async move { drop(timeout(OPENING, work).await) });
        }
    }
}
