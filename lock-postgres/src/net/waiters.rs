//! Routes notifications from a provider's listening connection to its waiters.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use lock_core::__private::locked;
use lock_core::Result;
use lock_core::backend::{Signal, SignalSender, Subscription};

/// How often the connection is checked while there are waiters, and how long the server may take to
/// respond. TCP keepalives are not enough, because a proxy acknowledges them itself.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);

/// Picks the number that identifies a listening session in the database.
pub(crate) const RANDOM_NUMBER: &str = "SELECT (random() * 9e18)::bigint";

/// Returns the statements that make a session listen on the channel for `number`.
///
/// The advisory lock shows that the session exists. If this machine vanishes, the server must end
/// the session soon so that it skips our waiters. The kernel sends no keepalives while a
/// notification is unacknowledged, and `tcp_user_timeout` covers that case.
pub(crate) fn listen_sql(number: i64) -> String {
    format!(
        "SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 5; \
         SET tcp_keepalives_count = 2; SET tcp_user_timeout = 15000; SET idle_session_timeout = 0; \
         SELECT pg_advisory_lock({number}); LISTEN locks_{number}"
    )
}

/// A driver's way to open listening connections.
#[async_trait]
pub(crate) trait Listen: Send + Sync {
    /// Opens a connection, and spawns a task that feeds `inbox` until the connection fails.
    ///
    /// Returns the session's number, and a value that closes the connection when dropped.
    async fn listen(&self, inbox: Inbox) -> Result<(i64, Box<dyn Send>)>;
}

/// Listens for all waiters of a provider. The first waiter opens the connection.
pub(crate) struct Listener {
    driver: Box<dyn Listen>,
    /// Keeps the connection open. The mutex is locked while a connection is being opened.
    connection: tokio::sync::Mutex<Option<Box<dyn Send>>>,
    session: Mutex<Session>,
}

/// One listening connection, and the waiters that rely on it.
#[derive(Clone, Default)]
struct Session {
    number: i64,
    waiters: Waiters,
}

/// A session's waiters by id, or `None` once the session has ended.
type Waiters = Arc<Mutex<Option<HashMap<i64, SignalSender>>>>;

impl Listener {
    pub(crate) fn new(driver: impl Listen + 'static) -> Self {
        Self {
            driver: Box::new(driver),
            connection: tokio::sync::Mutex::default(),
            session: Mutex::default(),
        }
    }

    /// Subscribes a waiter, opening a connection first if there is none.
    pub(crate) async fn subscribe(&self, id: i64) -> Result<Subscription> {
        let (sender, subscription) = Subscription::channel();
        let mut connection = self.connection.lock().await;
        while !self.session().add(id, &sender) {
            let waiters = Arc::new(Mutex::new(Some(HashMap::new())));
            let (number, opened) = self.driver.listen(Inbox(Arc::clone(&waiters))).await?;
            *connection = Some(opened);
            *locked(&self.session) = Session { number, waiters };
        }
        Ok(subscription)
    }

    /// Returns the number of the session that listens for a waiter, if there is one.
    pub(crate) fn number(&self, id: i64) -> Option<i64> {
        let session = self.session();
        let waiters = locked(&session.waiters);
        let waiter = waiters.as_ref()?.get(&id)?;
        (!waiter.is_closed()).then_some(session.number)
    }

    /// Ends a waiter's subscription, if it has one.
    pub(crate) fn end(&self, id: i64) {
        if let Some(waiters) = locked(&self.session().waiters).as_mut() {
            waiters.remove(&id);
        }
    }

    fn session(&self) -> Session {
        locked(&self.session).clone()
    }
}

impl Session {
    /// Adds a waiter. Returns `false` if the session has ended.
    fn add(&self, id: i64, sender: &SignalSender) -> bool {
        let mut waiters = locked(&self.waiters);
        let Some(waiters) = waiters.as_mut() else { return false };
        waiters.retain(|_, waiter| !waiter.is_closed());
        waiters.insert(id, sender.clone());
        true
    }
}

/// Receives one connection's notifications. Dropping it ends the subscriptions, even if the cause
/// is a runtime shutting down. The waiters then subscribe again and retry.
pub(crate) struct Inbox(Waiters);

impl Inbox {
    /// Forwards a notification. Its payload is `granted` or `hint`, followed by the waiter's id.
    pub(crate) fn notify(&self, payload: &str) {
        let Some((what, id)) = payload.split_once(' ') else { return };
        let signal = if what == "granted" { Signal::Granted } else { Signal::Hint };
        let waiters = locked(&self.0);
        if let Some(waiter) = id.parse().ok().and_then(|id: i64| waiters.as_ref()?.get(&id)) {
            waiter.send(signal);
        }
    }

    /// Returns whether any waiter relies on the connection.
    pub(crate) fn has_waiters(&self) -> bool {
        locked(&self.0).iter().flatten().any(|(_, waiter)| !waiter.is_closed())
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        *locked(&self.0) = None;
    }
}
