//! Follows the events of every sentinel, since any of them may be told to fail over.
//!
//! The tasks run on the background runtime. Renewals continue there while the application's runtime
//! is blocked, and must not go to a master that has been replaced.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lock_core::__private::{background, locked, spawn_may_block};
use lock_core::Result;
use redis::aio::MultiplexedConnection;
use redis::{Msg, ProtocolVersion, PushInfo, PushKind, RedisResult};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::report::{Report, request_peers};
use super::{Access, Address, Deployment, Shared};
use crate::config::timeouts::Timeouts;
use crate::connect_error::explain_announced;

const FAILOVER_BEGINS: &str = "+try-failover";
/// The sentinel in charge has seen the promotion.
const REPLICA_PROMOTED: &str = "+failover-state-reconf-slaves";
const MASTER_SWITCHED: &str = "+switch-master";
/// A sentinel has appeared, or a server or sentinel has come back.
const PEER_EVENTS: [&str; 2] = ["+sentinel", "-sdown"];

/// The first and the longest pause before subscribing again.
const MIN_RETRY: Duration = Duration::from_millis(50);
const MAX_RETRY: Duration = Duration::from_secs(1);

/// Starts following the sentinels, until the result is dropped.
pub(super) fn follow_all(deployment: &Arc<Deployment>) -> JoinSet<()> {
    let runtime = background().unwrap_or_else(Handle::current);
    let mut task = JoinSet::new();
    task.spawn_on(supervise(Arc::clone(&deployment.shared), Arc::downgrade(deployment)), &runtime);
    task
}

/// Keeps one task for each sentinel that is configured, or known to one that is followed.
async fn supervise(shared: Arc<Shared>, deployment: Weak<Deployment>) {
    let mut followed = shared.followed.subscribe();
    let mut tasks = HashMap::new();
    loop {
        let mut wanted: HashSet<_> = shared.sentinels.hosts.iter().cloned().collect();
        for (host, peers) in &*followed.borrow_and_update() {
            wanted.extend(peers.iter().chain([host]).cloned());
        }

        tasks.retain(|host, _| wanted.contains(host));
        for host in wanted {
            tasks.entry(host.clone()).or_insert_with(|| {
                let mut task = JoinSet::new();
                task.spawn(follow(Arc::clone(&shared), Weak::clone(&deployment), host));
                task
            });
        }
        let _ = followed.changed().await;
    }
}

/// Follows one sentinel, and subscribes again whenever that ends.
async fn follow(shared: Arc<Shared>, deployment: Weak<Deployment>, host: Address) {
    let mut pause = MIN_RETRY;
    loop {
        let Some(access) = shared.access() else { return };

        // Connecting reads the system's root certificates, which blocks.
        let opening = Subscription::open(Arc::clone(&shared), host.clone(), access.clone());
        let Ok(opened) = spawn_may_block(opening).await else { return };

        match opened {
            Ok(mut subscription) => {
                if subscription.listen(&shared, &host).await.is_ok() {
                    pause = MIN_RETRY;
                }
                shared.followed.send_modify(|followed| drop(followed.remove(&host)));
            }
            Err(error) if error.is_unavailable() => {}
            Err(_) => {
                let _ = spawn_may_block(refresh_access(Weak::clone(&deployment))).await;
                if shared.access().as_ref() == Some(&access) {
                    sleep(Timeouts::DENIED_BACKOFF).await;
                }
            }
        }
        sleep(pause).await;
        pause = MAX_RETRY.min(2 * pause);
    }
}

/// Opens a connection as a request would, which picks up rotated passwords and certificates.
async fn refresh_access(deployment: Weak<Deployment>) {
    let Some(deployment) = deployment.upgrade() else { return };
    let settings = &deployment.shared.connection_settings();
    let connect = |master: redis::Client| async move {
        let opened = master.get_multiplexed_async_connection_with_config(settings).await;
        opened.map_err(explain_announced)
    };
    let _ = deployment.open(connect).await;
}

/// A connection that receives one sentinel's events.
pub(super) struct Subscription {
    pub(super) connection: MultiplexedConnection,
    /// The pushes that do not concern a failover.
    others: mpsc::UnboundedReceiver<PushKind>,
}

impl Subscription {
    pub(super) async fn open(shared: Arc<Shared>, host: Address, access: Access) -> Result<Self> {
        let client = shared.client(&host, &access, ProtocolVersion::RESP3)?;
        let (sender, others) = mpsc::unbounded_channel();
        let settings = shared.connection_settings().set_push_sender(move |push: PushInfo| {
            let kind = push.kind.clone();
            let message = Msg::from_push_info(push);
            match message.filter(|message| !PEER_EVENTS.contains(&message.get_channel_name())) {
                Some(message) => shared.handle_failover_event(&message),
                None => drop(sender.send(kind)),
            }
            Ok::<_, Infallible>(())
        });

        let subscribing = async {
            let opening = client.get_multiplexed_async_connection_with_config(&settings);
            let mut connection = opening.await?;
            // One at a time, because older drivers expect a single confirmation.
            for channel in [FAILOVER_BEGINS, REPLICA_PROMOTED, MASTER_SWITCHED] {
                connection.subscribe(channel).await?;
            }
            Ok(Self { connection, others })
        };
        subscribing.await.map_err(explain_announced)
    }

    /// Returns once the connection has closed.
    async fn listen(&mut self, shared: &Shared, host: &Address) -> RedisResult<()> {
        let service = &shared.sentinels.service;
        for channel in PEER_EVENTS {
            let _ = self.connection.subscribe(channel).await; // the user may lack this one
        }

        loop {
            let report = Report::request(&mut self.connection, service).await?;
            let peers = match &report {
                Some(report) if shared.lacks_sentinels(report) => {
                    request_peers(&mut self.connection, service).await?.unwrap_or_default()
                }
                _ => Vec::new(),
            };
            let is_new = !shared.followed.borrow().contains_key(host);
            shared.followed.send_modify(|followed| drop(followed.insert(host.clone(), peers)));

            // A failover may have begun before the subscription.
            if is_new && report.is_some_and(|one| one.supersedes(locked(&shared.latest).epoch)) {
                shared.terms.send_replace(());
            }

            loop {
                match self.others.recv().await {
                    Some(PushKind::Disconnection) | None => return Ok(()),
                    Some(PushKind::Message) => break,
                    Some(_) => {}
                }
            }
        }
    }
}

impl Shared {
    pub(super) fn access(&self) -> Option<Access> {
        locked(&self.latest).access.clone()
    }

    /// Returns whether there are more sentinels than the configuration names.
    pub(super) fn lacks_sentinels(&self, report: &Report) -> bool {
        report.other_sentinels >= self.sentinels.hosts.len()
    }

    /// Ends the term if the event is about this master.
    fn handle_failover_event(&self, message: &Msg) {
        // The text is `<name> <addresses>` for a switch, and otherwise `master <name> <address>`.
        let channel = message.get_channel_name();
        let text = String::from_utf8_lossy(message.get_payload_bytes());
        let name = text.split(' ').nth(usize::from(channel != MASTER_SWITCHED));
        if name != Some(&self.sentinels.service) {
            return;
        }

        if channel == FAILOVER_BEGINS {
            locked(&self.latest).failover_since = None; // each failover gets the whole pause
        }
        self.terms.send_replace(());
    }
}
