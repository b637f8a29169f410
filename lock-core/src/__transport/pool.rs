//! One runtime's connections to a server. They are replaced together, because whatever has closed or
//! silenced one of them has probably done the same to the others.

use std::mem::{self, DropGuard};
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::{Health, Linked, Silence};
use crate::__private::spawn;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::mutex::lock;

/// A connection, and its part of [`Pool::room`]. A pool's first connection needs none.
pub(crate) type Pooled<C> = (C, Option<OwnedSemaphorePermit>);

pub(crate) struct Pool<C> {
    idle: Mutex<Vec<Pooled<C>>>,
    /// Has a permit for each idle connection, and is closed when the pool is retired.
    ready: Semaphore,
    /// Limits further connections. It is shared with the suspect pool that this one has replaced,
    /// whose requests may still be keeping the server busy.
    pub(crate) room: Arc<Semaphore>,
    pub(crate) silence: Silence,
    opened: Instant,
    _ends_watch: oneshot::Sender<()>,
}

impl<C: Send + 'static> Pool<C> {
    /// Creates a pool that is retired when the current runtime shuts down.
    pub(crate) fn new(first: C, room: Arc<Semaphore>) -> Arc<Self> {
        let (ends_watch, dropped) = oneshot::channel();
        let pool = Arc::new(Self {
            idle: Mutex::new(vec![(first, None)]),
            ready: Semaphore::new(1),
            room,
            silence: Silence::default(),
            opened: Instant::now(),
            _ends_watch: ends_watch,
        });

        let watch = DropGuard::new(Arc::downgrade(&pool), |pool| {
            pool.upgrade().iter().for_each(Linked::retire);
        });
        spawn(async move {
            let _ = dropped.await;
            drop(watch);
        });
        pool
    }

    pub(crate) fn has_idle(&self) -> bool {
        self.ready.available_permits() > 0
    }

    /// Returns a clone of an idle connection, which stays in the pool.
    pub(crate) fn cloned(&self) -> Result<C>
    where
        C: Clone,
    {
        lock(&self.idle).first().map(|(connection, _)| connection.clone()).ok_or_else(replaced)
    }

    /// Waits for an idle connection. The wait is fair, so the caller must always be polled.
    pub(crate) async fn take(&self) -> Result<Pooled<C>> {
        self.ready.acquire().await.map_err(|_| replaced())?.forget();
        lock(&self.idle).pop().ok_or_else(replaced)
    }

    /// Makes a connection idle, or closes it if the pool has been retired.
    pub(crate) fn put(&self, connection: Pooled<C>) {
        let mut idle = lock(&self.idle);
        if !self.ready.is_closed() {
            idle.push(connection);
            self.ready.add_permits(1);
        }
    }

    /// Awaits a request on one of the connections, and retires the pool if the connection fails.
    pub(crate) async fn send<T>(
        self: &Arc<Self>,
        began: Instant,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let waiting = self.silence.begin();
        match request.await {
            Err(error) if error.is_unavailable() => {
                self.retire();
                // If a connection that was opened for this request fails, another would fail too.
                let is_worth_resending = error.is_disconnected() || self.opened < began;
                Err(error.with_disconnected(is_worth_resending))
            }
            response => {
                waiting.answered();
                response
            }
        }
    }
}

impl<C: Send + 'static> Linked for Arc<Pool<C>> {
    fn health(&self) -> Health {
        self.silence.health()
    }

    fn is_retired(&self) -> bool {
        self.ready.is_closed()
    }

    fn retire(&self) {
        self.ready.close();
        let idle = mem::take(&mut *lock(&self.idle));
        drop(idle);
    }
}

/// Returns the error that makes the client send its request again, to the next pool.
fn replaced() -> Error {
    let error = Error::new(ErrorKind::Unavailable, "the connection was being replaced");
    error.with_effect(Effect::NotApplied).with_disconnected(true)
}
