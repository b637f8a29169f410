//! Connections to a Redis Cluster. The driver routes each key to its node.

mod announced;
mod masters;

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lock_core::__private::{is_in_background, locked, spawn_on};
use lock_core::__transport::Split;
use lock_core::backend::{Effect, explain_tls};
use lock_core::connection::Secrets;
use lock_core::{Error, ErrorKind, LockClient, Result};
use redis::cluster::ClusterClientBuilder;
use redis::{RedisError, RedisResult, Value};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::sleep;

pub(crate) use self::masters::{infos, request_infos};
use super::call::Call;
use super::listener::{Hook, Listener};
use super::node::{ClusterConnection, failures};
use super::shards::Shards;
use crate::config::driver::Connector;
use crate::config::timeouts::Timeouts;
use crate::connect_error::explain_cluster;
use crate::error::{io_kind, translate};
use crate::keys::slot;

/// How often a request checks whether its silent master is back.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The pause between attempts to reach a silent master.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// Connections to all nodes, which are reopened when a node stops responding.
///
/// The driver looks for a new master only when a node redirects it or closes the connection. If a
/// node goes silent, the driver keeps retrying it and never discovers its replacement.
///
/// Requests for a silent master are kept away from the driver. If it has no connection to that
/// master, each of them makes it refresh its slot map, which stalls the requests to all other nodes
/// for a connect timeout.
///
/// The driver also keeps the credentials and certificates that it started with, so it is replaced
/// when a node rejects them.
#[derive(Clone)]
pub(crate) struct Nodes(Arc<Inner>);

struct Inner {
    connector: Arc<Connector>,
    /// Called after the connections have been replaced.
    replaced: Hook,
    /// Receives push messages. `None` for connections that only carry requests.
    listener: Option<Arc<dyn Listener>>,
    /// Stays in use until its replacement is open.
    current: Mutex<Current>,
    /// Held while reconnecting, so that a silent node triggers one reconnect rather than one per
    /// request.
    opening: Split<Arc<tokio::sync::Mutex<()>>>,
    /// Notified after each attempt to replace a driver that cannot log in.
    tried_login: Notify,
}

/// The driver's connections, and what is known about the masters behind them.
struct Current {
    connection: ClusterConnection,
    secrets: Secrets,
    shards: Shards,
    /// How many times the connections have been replaced.
    generation: u64,
    /// The shards that the driver cannot log in to. Requests for the others still go through.
    locked_out: HashSet<u64>,
    /// Whether the driver's task is on the background runtime.
    runs_in_background: bool,
}

impl Current {
    /// Must be called on the runtime that has opened the connection.
    fn new(
        connection: ClusterConnection,
        secrets: Secrets,
        shards: Shards,
        generation: u64,
    ) -> Self {
        let runs_in_background = is_in_background();
        Self {
            connection,
            secrets,
            shards,
            generation,
            locked_out: HashSet::new(),
            runs_in_background,
        }
    }

    fn is_locked_out(&self, slot: u16) -> bool {
        !self.locked_out.is_empty() && self.locked_out.contains(&self.shards.id(slot))
    }
}

impl Nodes {
    /// Connects to the nodes of a cluster.
    pub(crate) async fn connect(
        connector: &Arc<Connector>,
        replaced: &Hook,
        listener: Option<Arc<dyn Listener>>,
    ) -> Result<Self> {
        let (mut connection, secrets) = open(connector, listener.as_ref()).await?;
        let shards = Shards::discover(&mut connection).await;
        if shards.is_none()
            && let Err(error) = announced::check(&connector.config, &secrets).await
        {
            // Without the checks, a program may start during an outage and wait for its end.
            if connector.config.options().checks.server {
                return Err(error);
            }
            lock_core::__private::warn("redis", &format!("{error:#}"));
        }

        Ok(Self(Arc::new(Inner {
            connector: Arc::clone(connector),
            replaced: Arc::clone(replaced),
            listener,
            current: Mutex::new(Current::new(connection, secrets, shards.unwrap_or_default(), 0)),
            opening: Split::default(),
            tried_login: Notify::new(),
        })))
    }

    fn connection(&self) -> ClusterConnection {
        locked(&self.0.current).connection.clone()
    }

    /// Identifies the master that owned a slot when the connections were opened.
    pub(crate) fn shard(&self, slot: u16) -> u64 {
        locked(&self.0.current).shards.id(slot)
    }

    /// Returns the announced addresses of the masters that are not responding.
    pub(crate) fn silent_masters(&self) -> Vec<String> {
        locked(&self.0.current).shards.silent_masters()
    }

    /// Subscribes to a sharded channel on the node that owns its slot.
    pub(crate) async fn subscribe(&self, channel: &str) -> Result<()> {
        let subscribe =
            async |connection: &mut ClusterConnection| connection.ssubscribe(channel).await;
        self.send(channel, subscribe).await
    }

    /// Unsubscribes from a sharded channel. Errors are ignored, since they only cause unwanted
    /// messages.
    pub(crate) async fn unsubscribe(&self, channel: &str) {
        if !locked(&self.0.current).shards.is_silent(Some(slot(channel))) {
            let _ = self.connection().sunsubscribe(channel).await;
        }
    }

    /// Runs a script on the node that owns its keys.
    ///
    /// If the driver may have sent it twice, the reply says nothing about the first copy. That is
    /// reported as the failed connection that it was, so that the client knows when a release's
    /// "not held" proves a loss (guarantee G4).
    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Value> {
        let slot = slot(call.first_key());
        let request = async |connection: &mut ClusterConnection| {
            let before = failures(slot);
            let reply = call.run_on_shard(connection, || self.shard(slot)).await?;
            Ok((failures(slot) == before).then_some(reply))
        };

        self.send(call.first_key(), request).await?.ok_or_else(|| {
            let message = "the connection to a cluster node failed during the request";
            Error::new(ErrorKind::Unavailable, message).with_disconnected(true)
        })
    }

    /// Replaces a driver that needs the application's runtime, which is evidently not serving
    /// requests. If that takes too long, the caller tries the old driver.
    async fn move_to_background(&self) {
        let began = Instant::now();
        while !locked(&self.0.current).runs_in_background && began.elapsed() < RECONNECT_PAUSE {
            self.reconnect(Replace::ToChangeRuntime);
            sleep(CHECK_EVERY).await;
        }
    }

    /// Waits while the slot's master is silent, or any master if there is no slot.
    async fn wait_for_master(&self, slot: Option<u16>) -> Result<()> {
        let mut began = None;
        while locked(&self.0.current).shards.is_silent(slot) {
            self.reconnect(Replace::IfBetter);
            if began.get_or_insert_with(Instant::now).elapsed() >= Timeouts::default().response {
                let message = format!(
                    "a master that this request needs is not responding; of the addresses that \
                     the cluster announces, these are silent: {}",
                    self.silent_masters().join(", ")
                );
                let error = Error::new(ErrorKind::Unavailable, message);
                return Err(error.with_effect(Effect::NotApplied));
            }
            sleep(CHECK_EVERY).await;
        }
        Ok(())
    }

    /// Sends a request. Reconnects if the slot's node has been silent for too long, or if the
    /// driver has no connections left or cannot log in.
    ///
    /// The effect of a failure is unknown: the driver may retry and reports only the last error, so
    /// an earlier try may have been applied.
    async fn send<T>(
        &self,
        key: &str,
        request: impl AsyncFnOnce(&mut ClusterConnection) -> RedisResult<T>,
    ) -> Result<T> {
        if is_in_background() {
            Box::pin(self.move_to_background()).await;
        }

        let slot = slot(key);
        let locked_out = {
            let current = locked(&self.0.current);
            current.is_locked_out(slot).then_some(current.generation)
        };
        if let Some(generation) = locked_out {
            Box::pin(self.log_in(slot, generation)).await?;
        }
        self.wait_for_master(Some(slot)).await?;

        let tried_login = self.0.tried_login.notified();
        let (mut connection, generation, silence) = {
            let mut current = locked(&self.0.current);
            (current.connection.clone(), current.generation, current.shards.record_request(slot))
        };

        let mut in_flight = InFlight { nodes: self, key, slot, generation, has_response: false };
        let waiting = silence.begin();
        let reply = tokio::select! {
            biased;
            reply = request(&mut connection) => reply,
            error = self.until_stranded(slot, generation, tried_login) => Err(error),
            never = in_flight.watch() => match never {},
        };

        in_flight.has_response = !reply.as_ref().is_err_and(RedisError::is_timeout);
        if in_flight.has_response {
            waiting.answered();
        }
        drop(in_flight);

        let reply = match reply {
            Err(error) if needs_new_driver(&error) => {
                // This request may have been applied, so a rejected login is left for its resent
                // copy to report.
                let _ = Box::pin(self.log_in(slot, generation)).await;
                let message = "the connection to a cluster node was lost";
                let lost = Error::new(ErrorKind::Unavailable, message);
                Err(lost.with_source(translate(error)).with_disconnected(true))
            }
            Err(error) => Err(Box::pin(self.after_error(translate(error), slot, generation)).await),
            Ok(reply) => Ok(reply),
        };
        reply.map_err(|error| error.with_effect(Effect::Unknown))
    }

    /// Replaces the connections after a denial, if the credentials have changed.
    async fn after_error(&self, error: Error, slot: u16, generation: u64) -> Error {
        if !error.is_denied() || self.0.listener.is_some() {
            return error;
        }

        let used = {
            let current = locked(&self.0.current);
            (current.generation == generation).then(|| current.secrets.clone())
        };
        let Some(used) = used else {
            let replaced = Error::new(ErrorKind::Unavailable, "the connection has been replaced");
            return replaced.with_source(error).with_disconnected(true);
        };

        let error = self.0.connector.login.after_denial(&used, error).await;
        if error.is_disconnected() {
            let _ = self.log_in(slot, generation).await;
        }
        error
    }

    /// Waits until another request has found that the driver of `generation` cannot serve the slot.
    ///
    /// A driver that cannot log in to refresh its slot map fails its requests one by one, after
    /// several logins for each, so the last requests of a burst would time out.
    async fn until_stranded(&self, slot: u16, generation: u64, tried: Notified<'_>) -> RedisError {
        tried.await;
        loop {
            let tried = self.0.tried_login.notified();
            let is_stranded =
                |now: &Current| now.generation != generation || now.is_locked_out(slot);
            if is_stranded(&locked(&self.0.current)) {
                return (redis::ErrorKind::ClusterConnectionNotFound, "no usable connection")
                    .into();
            }
            tried.await;
        }
    }

    /// Replaces the connections of `generation`, and fails only if the login is rejected. In that
    /// case, requests for the slot's shard come here before they are sent.
    async fn log_in(&self, slot: u16, generation: u64) -> Result<()> {
        let _one_at_a_time = self.0.opening.current().lock().await;
        if locked(&self.0.current).generation != generation {
            // The driver may have been replaced in the background, which wakes no request.
            self.0.tried_login.notify_waiters();
            return Ok(());
        }

        let replaced = self.0.replace(Replace::Always).await;
        let mut current = locked(&self.0.current);
        // The woken requests cannot read `current` before it has been updated and unlocked.
        self.0.tried_login.notify_waiters();

        let shard = current.shards.id(slot);
        match replaced {
            Err(error) if error.is_login_pending() || !error.is_unavailable() => {
                current.locked_out.insert(shard);
                Err(error.with_effect(Effect::NotApplied))
            }
            _ => {
                current.locked_out.remove(&shard);
                Ok(())
            }
        }
    }

    /// Waits for one response from a key's master. If all callers give up early, nothing else would
    /// show that it is only slow.
    async fn check(self, key: String, generation: u64) {
        let slot = slot(&key);
        let mut connection = self.connection();
        let silence = locked(&self.0.current).shards.record_request(slot);
        let waiting = silence.begin();
        let reply = redis::cmd("EXISTS").arg(key).exec_async(&mut connection).await;
        let mut current = locked(&self.0.current);
        if current.generation == generation && !reply.is_err_and(|error| error.code().is_none()) {
            waiting.answered();
            current.shards.record_response(slot);
        }
    }

    fn reopen_after(&self, error: &RedisError) {
        if needs_new_driver(error) {
            self.reopen();
        }
    }

    /// Reconnects in the background. The current connections stay in use until that succeeds.
    pub(crate) fn reopen(&self) {
        self.reconnect(Replace::Always);
    }

    fn reconnect(&self, when: Replace) {
        let Ok(runtime) = Handle::try_current() else { return };
        let Ok(one_at_a_time) = Arc::clone(self.0.opening.current()).try_lock_owned() else {
            return;
        };
        let shared = Arc::clone(&self.0);
        spawn_on(&runtime, async move {
            let _until_done = one_at_a_time;
            // A failure is ignored here, because later requests will report it.
            if !shared.replace(when).await.unwrap_or(false) {
                sleep(RECONNECT_PAUSE).await;
            }
        });
    }
}

/// When new connections take the place of the current ones.
#[derive(Clone, Copy, PartialEq)]
enum Replace {
    Always,
    IfBetter,
    /// Always, but the waiters are interrupted only if the new connections are better.
    ToChangeRuntime,
}

impl Inner {
    /// Opens new connections, and returns whether they have replaced the current ones.
    async fn replace(&self, when: Replace) -> Result<bool> {
        let (mut connection, secrets) = open(&self.connector, self.listener.as_ref()).await?;
        let shards = Shards::discover(&mut connection).await;

        let mut current = locked(&self.current);
        let is_better = shards.as_ref().is_some_and(|new| current.shards.is_improved_by(new));
        if when == Replace::IfBetter && !is_better {
            return Ok(false);
        }
        let generation = current.generation + 1;
        *current = Current::new(connection, secrets, shards.unwrap_or_default(), generation);
        drop(current);

        if is_better || when == Replace::Always {
            (self.replaced)();
        }
        Ok(true)
    }
}

/// Whether the driver has lost every connection, its task was dropped with its runtime, or a node
/// rejects its password or certificates. It keeps some of the nodes' errors only as text.
fn needs_new_driver(error: &RedisError) -> bool {
    error.kind() == redis::ErrorKind::ClusterConnectionNotFound
        || io_kind(error) == Some(std::io::ErrorKind::BrokenPipe)
        || ["WRONGPASS", "NOAUTH"].iter().any(|code| error.to_string().contains(code))
        || explain_tls(error).is_some()
}

/// Triggers a reconnect if a request is abandoned or times out after its node has been silent for
/// too long.
struct InFlight<'a> {
    nodes: &'a Nodes,
    key: &'a str,
    slot: u16,
    generation: u64,
    has_response: bool,
}

impl InFlight<'_> {
    /// Looks for a new master while the request is still waiting, since a lingering renewal is not
    /// dropped at its timeout.
    async fn watch(&self) -> ! {
        sleep(LockClient::DEFAULT_REQUEST_TIMEOUT).await;
        self.record();
        std::future::pending().await
    }

    fn record(&self) {
        let mut current = locked(&self.nodes.0.current);
        if current.generation != self.generation {
            return;
        }
        if self.has_response {
            return current.shards.record_response(self.slot);
        }

        let needs_check = current.shards.needs_check(self.slot);
        let is_stuck = current.shards.is_stuck(self.slot);
        drop(current);
        if needs_check && let Ok(runtime) = Handle::try_current() {
            spawn_on(&runtime, self.nodes.clone().check(self.key.to_owned(), self.generation));
        }
        if is_stuck {
            self.nodes.reconnect(Replace::IfBetter);
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.record();
    }
}

async fn open(
    connector: &Connector,
    listener: Option<&Arc<dyn Listener>>,
) -> Result<(ClusterConnection, Secrets)> {
    connector.open_cluster(|client| connect(client, listener.cloned())).await
}

async fn connect(
    mut client: ClusterClientBuilder,
    listener: Option<Arc<dyn Listener>>,
) -> Result<ClusterConnection> {
    if let Some(listener) = listener {
        client = client.push_sender(move |push| {
            listener.on_push(&push);
            Ok::<_, !>(())
        });
    }
    let client = client.build().map_err(translate)?;
    client.get_async_generic_connection().await.map_err(explain_cluster)
}
