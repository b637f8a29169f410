//! The connection that receives notifications for all waiters of a provider.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use lock_core::Result;
use lock_core::backend::{Signal, SignalSender, Subscription};
use tokio::time::{sleep, timeout};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Socket};

use crate::config::{Certificates, PostgresConfig};
use crate::dial::{connect_timeout, dial};
use crate::error::{too_slow, translate, translate_connecting};
use crate::lender::lock;
use crate::tls::tls;

/// How often the connection is checked while there are waiters, and how long the server may take to
/// respond. TCP keepalives are not enough, because a proxy acknowledges them itself.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// Listens for all waiters of a provider. The first waiter opens the connection.
pub(crate) struct Listener {
    server: Config,
    certificates: Certificates,
    /// Keeps the connection open. The mutex is locked while a connection is being opened.
    client: tokio::sync::Mutex<Option<Arc<Client>>>,
    session: Mutex<Session>,
}

/// One listening connection, and the waiters that rely on it.
#[derive(Clone, Default)]
struct Session {
    /// A random number, which identifies the session in the database.
    number: i64,
    waiters: Arc<Mutex<Waiters>>,
}

/// The waiters of a session by their ids, or `None` after the session has ended.
type Waiters = Option<HashMap<i64, SignalSender>>;

impl Listener {
    pub(crate) fn new(server: Config, config: &PostgresConfig) -> Self {
        let (client, session) = Default::default();
        Self { server, certificates: config.certificates.clone(), client, session }
    }

    /// Subscribes a waiter. Opens a connection first if there is none.
    pub(crate) async fn subscribe(&self, id: i64) -> Result<Subscription> {
        let (sender, subscription) = Subscription::channel();
        let mut client = self.client.lock().await;
        while !self.session().add(id, &sender) {
            let opened = timeout(connect_timeout(&self.server), self.open()).await;
            let (opened, session) = opened.map_err(|_| too_slow())??;
            *client = Some(opened);
            *lock(&self.session) = session;
        }
        Ok(subscription)
    }

    async fn open(&self) -> Result<(Arc<Client>, Session)> {
        match self.server.get_ssl_mode() {
            SslMode::Require => listen(&self.server, tls(&self.certificates)?).await,
            _ => listen(&self.server, NoTls).await,
        }
    }

    /// Returns the number of the session that listens for a waiter, if there is one.
    pub(crate) fn number(&self, id: i64) -> Option<i64> {
        let session = self.session();
        let waiters = lock(&session.waiters);
        let waiter = waiters.as_ref()?.get(&id)?;
        (!waiter.is_closed()).then_some(session.number)
    }

    /// Ends the subscription of a waiter, if it has one.
    pub(crate) fn end(&self, id: i64) {
        if let Some(waiters) = lock(&self.session().waiters).as_mut() {
            waiters.remove(&id);
        }
    }

    fn session(&self) -> Session {
        lock(&self.session).clone()
    }
}

impl Session {
    /// Adds a waiter. Returns `false` if the session has ended.
    fn add(&self, id: i64, sender: &SignalSender) -> bool {
        let mut waiters = lock(&self.waiters);
        let Some(waiters) = waiters.as_mut() else { return false };
        waiters.retain(|_, waiter| !waiter.is_closed());
        waiters.insert(id, sender.clone());
        true
    }

    /// Returns once the connection has gone silent while a waiter relies on it.
    async fn wait_for_silence(&self, client: Weak<Client>) {
        loop {
            sleep(HEARTBEAT).await;
            let is_needed = lock(&self.waiters).iter().flatten().any(|(_, one)| !one.is_closed());
            if is_needed
                && let Some(client) = client.upgrade()
                && timeout(HEARTBEAT, client.check_connection()).await.is_err()
            {
                return;
            }
        }
    }

    /// Forwards a notification. Its payload is `granted` or `hint`, followed by the waiter's id.
    fn notify(&self, payload: &str) {
        let Some((what, id)) = payload.split_once(' ') else { return };
        let signal = if what == "granted" { Signal::Granted } else { Signal::Hint };
        let waiters = lock(&self.waiters);
        if let Some(waiter) = id.parse().ok().and_then(|id: i64| waiters.as_ref()?.get(&id)) {
            waiter.send(signal);
        }
    }
}

/// The session of an open connection. Dropping this ends the subscriptions, also if the runtime of
/// the connection has ended. The waiters then subscribe again and retry.
struct Listening(Session);

impl Drop for Listening {
    fn drop(&mut self) {
        *lock(&self.0.waiters) = None;
    }
}

/// Opens a connection that listens on its own channel.
async fn listen<T>(server: &Config, tls: T) -> Result<(Arc<Client>, Session)>
where
    T: MakeTlsConnect<Socket>,
    T::Stream: Send + 'static,
{
    let (client, mut connection) = dial(server, tls).await.map_err(translate_connecting)?;
    let mut session = Session { number: 0, waiters: Arc::new(Mutex::new(Some(HashMap::new()))) };
    let listening = Listening(session.clone());
    let client = Arc::new(client);
    let watched = Arc::downgrade(&client);
    tokio::spawn(async move {
        let Listening(session) = &listening;
        let receive = async {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await
            {
                if let AsyncMessage::Notification(message) = message {
                    session.notify(message.payload());
                }
            }
        };
        tokio::select! {
            biased;
            () = receive => {}
            () = session.wait_for_silence(watched) => {}
        }
    });
    let number = "SELECT (random() * 9e18)::bigint";
    let number = client.query_typed_one(number, &[]).await.map_err(translate)?;
    session.number = number.try_get(0).map_err(translate)?;
    // The advisory lock shows that this session exists. If this machine vanishes, the server must
    // end the session soon, so that it skips our waiters. While a notification is unacknowledged,
    // the kernel sends no keepalives, but `tcp_user_timeout` counts.
    let listen = format!(
        "SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 5; \
         SET tcp_keepalives_count = 2; SET tcp_user_timeout = 15000; SET idle_session_timeout = 0; \
         SELECT pg_advisory_lock({0}); LISTEN locks_{0}",
        session.number
    );
    client.batch_execute(&listen).await.map_err(translate)?;
    Ok((client, session))
}
