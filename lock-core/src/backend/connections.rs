//! Connection handling for a backend whose store is reached over a network.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio::{join, select};

use super::{caught, require_runtime};
use crate::__private::{spawn, spawn_may_block};
use crate::__transport::{Link, Linked, Pool, Pooled, Silence, Work};
use crate::error::{Effect, Error, ErrorKind, Result};

/// Connecting takes several round trips, so it gets more time than a response.
const CONNECT_TIMEOUT: Duration = Silence::LONGEST_RESPONSE.saturating_mul(2);

/// How long a further connection that could not be opened counts against the limit. Without this,
/// every request would knock at a server that is full.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// Opens a backend's connections, and lends them to its requests.
///
/// Use [`share`](Self::share) if the driver multiplexes concurrent requests, and
/// [`lend`](Self::lend) if a connection takes one request at a time. Clones use the same
/// connections.
///
/// * **Each runtime has its own connections**, which are closed when it shuts down. A connection
///   stops working while its runtime is blocked, and the client then renews from another one.
/// * **Failed connections are replaced.** If a request returns [`ErrorKind::Unavailable`], its
///   runtime's connections are closed. If they were open before the request began, the client
///   resends it at once, because the server may only have closed them for being idle. To keep the
///   connections after a response such as "too many requests", return that response in `Ok`, and
///   turn it into an error afterwards.
/// * **Silent connections are replaced, but slow ones are not.** When requests have waited for
///   unusually long, the next one opens a new connection. That replaces the old ones if they still
///   have not responded by then.
///
/// Turn off the driver's own reconnection, retries and request timeouts. If it can leave a request
/// pending after its connection has closed, give it a timeout of at least five seconds instead.
///
/// # Examples
///
/// ```
/// use std::io;
///
/// use lock_core::backend::Connections;
/// use lock_core::{Error, ErrorKind, Result};
/// # #[derive(Clone)]
/// # struct Client;
/// # impl Client {
/// #     async fn connect(_: String) -> io::Result<Self> { Ok(Self) }
/// #     async fn get(&self, _: &str) -> io::Result<Vec<u8>> { Ok(Vec::new()) }
/// # }
///
/// fn connections(address: String) -> Connections<Client> {
///     Connections::new(move || {
///         let address = address.clone();
///         async move { Client::connect(address).await.map_err(unavailable) }
///     })
/// }
///
/// async fn get(connections: &Connections<Client>, name: &str) -> Result<Vec<u8>> {
///     connections.share(async |client| client.get(name).await.map_err(unavailable)).await
/// }
///
/// fn unavailable(cause: io::Error) -> Error {
///     Error::new(ErrorKind::Unavailable, "the request failed").with_source(cause)
/// }
/// ```
pub struct Connections<C> {
    connect: Arc<dyn Fn() -> Work<Result<C>> + Send + Sync>,
    link: Arc<Link<Arc<Pool<C>>>>,
    max: usize,
}

impl<C: Send + 'static> Connections<C> {
    /// Creates a set of connections. None is opened until a request needs it.
    ///
    /// `connect` should wait for a response from the server, such as its greeting, because a server
    /// that hangs still accepts TCP connections. It is given ten seconds, even if the request that
    /// needed the connection has timed out. To honour a shorter `connect_timeout`, apply it inside
    /// `connect`. Its errors always get [`Effect::NotApplied`].
    pub fn new<F>(connect: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<C>> + Send + 'static,
    {
        Self { connect: Arc::new(move || Box::pin(connect())), link: Arc::default(), max: 10 }
    }

    /// Sets how many connections [`lend`](Self::lend) keeps for each runtime. The default is 10,
    /// and the minimum is one.
    ///
    /// Pass the same number to [`with_max_requests`](super::ProviderInfo::with_max_requests), so
    /// that a burst waits in the client, where renewals go first and waiting causes no timeouts.
    #[must_use]
    pub fn with_max(self, max: usize) -> Self {
        Self { max: max.clamp(1, Semaphore::MAX_PERMITS), ..self }
    }

    /// Runs a request on a clone of this runtime's one connection.
    ///
    /// # Errors
    ///
    /// Returns the error from `request`, or from connecting.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the request, and keeps the connection.
    pub async fn share<T, F>(&self, request: impl FnOnce(C) -> F) -> Result<T>
    where
        C: Clone,
        F: Future<Output = Result<T>>,
    {
        require_runtime()?;
        let began = Instant::now();
        let pool = self.pool().await?;
        pool.send(began, request(pool.cloned()?)).await
    }

    /// Runs a request on a connection that no other request is using.
    ///
    /// The request runs in a task, so that a caller which is no longer polled cannot keep a
    /// connection from a renewal. It must therefore own its arguments. If it fails with anything but
    /// [`ErrorKind::Unavailable`], it must leave the connection ready for the next request.
    ///
    /// # Errors
    ///
    /// Returns the error from `request`, or from connecting.
    ///
    /// # Cancel safety
    ///
    /// A request that has not got a connection yet is dropped with the future. One that has runs on
    /// until it is five seconds old, and only then is its connection closed.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::{Result, backend::Connections};
    /// # struct Session;
    /// # impl Session {
    /// #     async fn get(&mut self, _: &str) -> Result<Vec<u8>> { Ok(Vec::new()) }
    /// # }
    /// async fn get(connections: &Connections<Session>, name: &str) -> Result<Vec<u8>> {
    ///     let name = name.to_owned();
    ///     connections.lend(async move |mut session| session.get(&name).await).await
    /// }
    /// ```
    pub async fn lend<T, F>(
        &self,
        request: impl FnOnce(OwnedMutexGuard<C>) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send,
    {
        require_runtime()?;
        let began = Instant::now();
        let connections = self.clone();
        let (mut caller, _while_waiting) = oneshot::channel::<()>();

        let lending = spawn_may_block(async move {
            let (pool, (connection, room)) = select! {
                biased;
                () = caller.closed() => return Err(interrupted()),
                taken = connections.take() => taken?,
            };

            let connection = Arc::new(Mutex::new(connection));
            let lent = Arc::clone(&connection).lock_owned().await;
            let abandoned = async { join!(caller.closed(), sleep(Silence::LONGEST_RESPONSE)) };
            let sending = async {
                select! {
                    biased;
                    _ = abandoned => Err(interrupted()),
                    response = caught(async { request(lent).await }) => response,
                }
            };
            let response = pool.send(began, sending).await;

            match Arc::into_inner(connection) {
                Some(connection) => pool.put((connection.into_inner(), room)),
                None => pool.retire(), // the request has kept it
            }
            response
        });
        lending.await.map_err(|_| interrupted())?
    }

    /// Returns this runtime's pool, after replacing it if necessary.
    async fn pool(&self) -> Result<Arc<Pool<C>>> {
        let open = |suspect: Option<&Arc<Pool<C>>>| {
            let room = suspect.map(|suspect| Arc::clone(&suspect.room));
            let room = room.unwrap_or_else(|| Arc::new(Semaphore::new(self.max - 1)));
            let opening = self.open();
            async move { Ok(Pool::new(opening.await?, room)) }
        };
        let pool = self.link.get(open).await?;
        pool.silence.notice_closure().await;
        Ok(Arc::clone(&pool))
    }

    /// Takes the first connection that becomes idle, which may be a new one.
    async fn take(&self) -> Result<(Arc<Pool<C>>, Pooled<C>)> {
        let pool = self.pool().await?;
        if !pool.has_idle()
            && let Ok(room) = Arc::clone(&pool.room).try_acquire_owned()
        {
            let opening = self.open();
            let pool = Arc::clone(&pool);
            spawn(async move {
                match opening.await {
                    Ok(connection) => pool.put((connection, Some(room))),
                    // The server may be full, or the link slow, while the open connections work.
                    Err(_) => sleep(PAUSE_AFTER_FAILURE).await,
                }
            });
        }
        let connection = pool.take().await?;
        Ok((pool, connection))
    }

    fn open(&self) -> impl Future<Output = Result<C>> + use<C> {
        let connect = Arc::clone(&self.connect);
        async move {
            let connecting = timeout(CONNECT_TIMEOUT, caught(async move { connect().await }));
            let opened = match spawn_may_block(connecting).await {
                Ok(Ok(opened)) => opened,
                Ok(Err(_)) => Err(timed_out()),
                Err(_) => Err(interrupted()),
            };
            opened.map_err(|error| error.with_effect(Effect::NotApplied))
        }
    }
}

fn timed_out() -> Error {
    Error::new(ErrorKind::Unavailable, format!("failed to connect within {CONNECT_TIMEOUT:?}"))
}

fn interrupted() -> Error {
    Error::new(ErrorKind::Unavailable, "the request was interrupted")
}

impl<C> Clone for Connections<C> {
    fn clone(&self) -> Self {
        Self { connect: Arc::clone(&self.connect), link: Arc::clone(&self.link), max: self.max }
    }
}

impl<C> fmt::Debug for Connections<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connections").finish_non_exhaustive()
    }
}
