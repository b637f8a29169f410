//! Cluster notifications, with one sharded subscription per awaited key.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use lock_core::__private::locked;
use lock_core::Result;
use lock_core::backend::Subscription;
use redis::Cmd;
use tokio::sync::{OnceCell, RwLock};

use super::channel::Channel;
use super::waiters::{WaiterId, Waiters};
use crate::config::driver::Connector;
use crate::keys::Keys;
use crate::net::cluster::Nodes;
use crate::net::listener::{Hook, Listener};

/// How many idle channels may stay subscribed, in addition to one for each channel in use.
const MAX_IDLE: usize = 100;

/// One sharded channel per lock, in the lock's slot, which lets the node that owns the lock count a
/// message's receivers. A sharded message is also forwarded to one other node instead of all, and
/// arrives in 15 µs instead of 105 µs (three masters and three replicas on one machine).
///
/// The channels use dedicated connections, because the driver mistakes some push messages for the
/// response to the oldest request: the notice that a channel has moved, and each confirmation of a
/// multi-channel subscription. That must never happen to a grant.
pub(super) struct ChannelPerKey {
    connector: Arc<Connector>,
    /// The provider-specific part of every channel name.
    name: String,
    waiters: Arc<Waiters>,
    /// Opened by the first waiter.
    nodes: OnceCell<Nodes>,
    /// The subscribed channels, including idle ones.
    open: Mutex<HashSet<Arc<str>>>,
    /// The number of open channels that triggers a sweep for idle ones. It grows with the number in
    /// use at the last sweep, which keeps the amortized cost per waiter low.
    sweep_at: AtomicUsize,
    /// Read-locked to subscribe and write-locked to unsubscribe, so that the two cannot race.
    subscribing: RwLock<()>,
}

impl ChannelPerKey {
    pub(super) fn new(connector: &Arc<Connector>, name: String, waiters: &Arc<Waiters>) -> Self {
        Self {
            connector: Arc::clone(connector),
            name,
            waiters: Arc::clone(waiters),
            nodes: OnceCell::new(),
            open: Mutex::default(),
            sweep_at: AtomicUsize::new(MAX_IDLE),
            subscribing: RwLock::default(),
        }
    }

    fn open(&self) -> MutexGuard<'_, HashSet<Arc<str>>> {
        locked(&self.open)
    }

    async fn nodes(&self) -> Result<&Nodes> {
        let connect = || async {
            let listener = Arc::clone(&self.waiters) as Arc<dyn Listener>;
            Nodes::connect(&self.connector, &self.close_hook(), Some(listener)).await
        };
        self.nodes.get_or_try_init(connect).await
    }

    /// Unsubscribes from idle channels once enough have accumulated.
    async fn close_idle(&self, nodes: &Nodes) {
        if self.open().len() < self.sweep_at.load(Ordering::Relaxed) {
            return;
        }
        let Ok(_alone) = self.subscribing.try_write() else { return };
        let used = self.waiters.shards();
        let idle: Vec<_> = self.open().difference(&used).cloned().collect();
        self.sweep_at.store(2 * used.len() + MAX_IDLE, Ordering::Relaxed);
        for shard in idle {
            self.open().remove(&shard);
            nodes.unsubscribe(&shard).await;
        }
    }
}

#[async_trait]
impl Channel for ChannelPerKey {
    fn name(&self, keys: &Keys) -> String {
        format!(";{}", keys.channel(&self.name))
    }

    async fn subscribe(&self, id: WaiterId, keys: &Keys) -> Result<Subscription> {
        let nodes = self.nodes().await?;
        self.close_idle(nodes).await;
        let _subscribing = self.subscribing.read().await;
        let shard: Arc<str> = keys.channel(&self.name).into();
        let subscription = self.waiters.add(id, Some(Arc::clone(&shard)));
        self.open().insert(Arc::clone(&shard));
        nodes.subscribe(&shard).await?;
        Ok(subscription)
    }

    /// Does nothing: in a cluster, waiters poll for releases by other libraries.
    fn follow(&self, _: WaiterId, _: &Keys, _: Cmd) {}

    fn resubscribe(&self) {
        if let Some(nodes) = self.nodes.get() {
            nodes.reopen(); // this ends the subscriptions
        }
    }

    /// Subscriptions must be ended explicitly, because a frozen node keeps them open and its
    /// replacement does not know about them.
    fn close_hook(&self) -> Hook {
        let waiters = Arc::clone(&self.waiters);
        Arc::new(move || waiters.end())
    }
}
