//! Detects releases by other libraries, which publish nothing, by *following* the key with
//! `CLIENT TRACKING`.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Waker};
use std::time::Instant;

use lock_core::__private::{locked, spawn, spawn_on};
use redis::Cmd;
use redis::aio::MultiplexedConnection;

use super::waiters::{WaiterId, Waiters};
use crate::config::timeouts::Timeouts;
use crate::net::connection::Connection;

/// The waiters whose key is held by another library.
pub(super) struct Followers {
    waiters: Arc<Waiters>,
    /// The keys followed on the current connection. Owners that have stopped waiting are pruned on
    /// the next request or notification.
    keys: Mutex<BTreeMap<String, Following>>,
    /// The prefixes tracked on the current connection. Empty while they are unknown.
    prefixes: Mutex<Vec<String>>,
    /// Held while updating the tracked prefixes, so that the latest update wins.
    changing: tokio::sync::Mutex<()>,
    /// The tracking connection. The reference is weak because the connection's listener owns this
    /// value.
    connection: Mutex<Weak<Connection>>,
    /// When the server last denied tracking.
    denied: Mutex<Option<Instant>>,
}

/// The waiters on one key, by ID.
#[derive(Default)]
struct Following {
    waiters: HashMap<u64, Prepared>,
    /// Whether another library has been seen holding the key since its last change. If so, the next
    /// change is that library's release. Otherwise it is one of our own writes.
    foreign: bool,
}

/// An acquisition that is ready to be sent immediately.
///
/// A holder that releases the key can reacquire it within one round trip, so a waiter that has to
/// wake up before sending its request always loses. The request is therefore sent as soon as the
/// release is reported. The waiter then wakes, retries and finds that it already holds the key,
/// just as after a grant from the queue (guarantee E2). If the waiter is gone, its undo frees the
/// key.
///
/// The request could also be delayed until its owner has acquired and released the key by itself,
/// which is why such an owner's release always leaves a tombstone.
#[derive(Clone)]
struct Prepared {
    command: Cmd,
    connection: MultiplexedConnection,
}

impl Followers {
    pub(super) fn new(waiters: &Arc<Waiters>) -> Self {
        Self {
            waiters: Arc::clone(waiters),
            keys: Mutex::default(),
            prefixes: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            connection: Mutex::default(),
            denied: Mutex::default(),
        }
    }

    /// Starts tracking a key on behalf of a waiter. If the ACL denies tracking, the waiter polls.
    pub(super) fn follow(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        key: &str,
        id: WaiterId,
        command: Cmd,
    ) {
        if locked(&self.denied).is_some_and(|when| when.elapsed() < Timeouts::DENIED_BACKOFF) {
            return;
        }

        *locked(&self.connection) = Arc::downgrade(connection);
        let followers = Arc::clone(self);
        let connection = Arc::clone(connection);
        let key = key.to_owned();

        // Run in the background so that the attempt can return without waiting.
        spawn(async move {
            let track_and_check = async |opened: &mut MultiplexedConnection, _: Option<&_>| {
                let prepared = Prepared { command, connection: opened.clone() };
                followers.add(&key, id.0, prepared);
                followers.track(opened).await?;
                redis::cmd("EXISTS").arg(&key).query_async::<bool>(opened).await
            };
            match connection.run(track_and_check).await {
                // The key was released before tracking started.
                Ok(false) => followers.handle_change(&key),
                Err(error) if error.is_denied() => {
                    *locked(&followers.denied) = Some(Instant::now());
                }
                // After any other error, the waiter falls back to polling.
                Ok(true) | Err(_) => {}
            }
        });
    }

    fn add(&self, key: &str, id: u64, prepared: Prepared) {
        let mut keys = locked(&self.keys);
        let following = keys.entry(key.to_owned()).or_default();
        following.waiters.insert(id, prepared);
        following.foreign = true;
    }

    /// Updates `CLIENT TRACKING` if the set of followed keys has changed.
    ///
    /// This uses broadcast mode, in which the server notifies followers before it responds to the
    /// client that released the key.
    async fn track(&self, connection: &mut MultiplexedConnection) -> redis::RedisResult<()> {
        let _one_at_a_time = self.changing.lock().await;
        let wanted = self.prune_keys();
        if *locked(&self.prefixes) == wanted {
            return Ok(());
        }

        // The server's state is unknown until both commands have succeeded.
        locked(&self.prefixes).clear();
        let mut request = redis::pipe();
        request.cmd("CLIENT").arg("TRACKING").arg("OFF").ignore();
        if !wanted.is_empty() {
            request.cmd("CLIENT").arg("TRACKING").arg("ON").arg("BCAST");
            for prefix in &wanted {
                request.arg("PREFIX").arg(prefix);
            }
            request.ignore();
        }

        request.query_async::<()>(connection).await?;
        *locked(&self.prefixes) = wanted;
        Ok(())
    }

    /// Drops keys that have no waiters and returns the prefixes to track. The server rejects
    /// overlapping prefixes, so a key that starts with another followed key is omitted.
    fn prune_keys(&self) -> Vec<String> {
        let mut keys = locked(&self.keys);
        keys.retain(|_, following| {
            following.waiters.retain(|id, _| self.waiters.is_subscribed(*id));
            !following.waiters.is_empty()
        });
        let mut wanted: Vec<String> = Vec::new();
        for key in keys.keys() {
            // In sorted order, a prefix immediately precedes the keys that start with it.
            if !wanted.last().is_some_and(|shorter| key.starts_with(shorter)) {
                wanted.push(key.clone());
            }
        }
        wanted
    }

    /// Handles a change to a key. If another library held it, sends one waiter's prepared
    /// acquisition and wakes all the waiters.
    pub(super) fn handle_change(self: &Arc<Self>, key: &str) {
        let mut keys = locked(&self.keys);
        let Some(following) = keys.get_mut(key) else { return };
        following.waiters.retain(|id, _| self.waiters.is_subscribed(*id));
        let ids: Vec<_> = following.waiters.keys().copied().collect();
        let foreign = std::mem::take(&mut following.foreign);
        let prepared = following.waiters.values().next().cloned();
        drop(keys);

        match prepared {
            Some(prepared) if foreign => {
                prepared.send();
                ids.iter().for_each(|id| self.waiters.hint(*id));
            }
            Some(_) => {}
            None => self.stop(),
        }
    }

    /// Stops tracking keys that have no waiters, in the background.
    fn stop(self: &Arc<Self>) {
        let connection = locked(&self.connection).upgrade();
        if let (Some(connection), Ok(runtime)) = (connection, tokio::runtime::Handle::try_current())
        {
            let followers = Arc::clone(self);
            spawn_on(&runtime, async move {
                let _ = connection.run(async |opened, _| followers.track(opened).await).await;
            });
        }
    }

    /// Forgets the keys followed on a connection that has closed.
    pub(super) fn clear(&self) {
        locked(&self.keys).clear();
        locked(&self.prefixes).clear();
    }
}

impl Prepared {
    /// Hands the request to the driver immediately and ignores the response.
    fn send(self) {
        let Self { command, mut connection } = self;
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut sending = Box::pin(async move {
            let _ = connection.send_packed_command(&command).await;
        });
        // The first poll hands the request to the driver, without waiting for a task to be
        // scheduled.
        let mut context = Context::from_waker(Waker::noop());
        if pin!(&mut sending).poll(&mut context).is_pending() {
            spawn_on(&runtime, sending);
        }
    }
}

impl fmt::Debug for Followers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Followers")
    }
}
