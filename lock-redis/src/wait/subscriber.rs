//! Subscribes for the waiters of one provider, and keeps their state.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use lock_core::backend::{Claim, Subscription};
use lock_core::{Error, ErrorKind, OwnerToken, Result};
use redis::Cmd;
#[cfg(feature = "cluster")]
use redis::cluster::ClusterClient;

use super::channel::Channel;
#[cfg(feature = "cluster")]
use super::channel_per_key::ChannelPerKey;
use super::one_channel::OneChannel;
use super::waiters::{Place, Standing, WaiterId, Waiters, letter};
use crate::config::timeouts::Timeouts;
use crate::keys::{Keys, Prefix};
use crate::net::endpoint::Endpoint;
use crate::net::listener::Hook;
use crate::net::mutex::locked;

/// The shortest time between two new subscriptions for the same reason. A busy client also loses
/// its place, if it confirms a grant too late.
const PATIENCE: Duration = Duration::from_secs(1);

/// Subscribes for the waiters of one provider.
pub(crate) struct Subscriber {
    /// The waiters, which are shared with the channel.
    waiters: Arc<Waiters>,
    channel: Box<dyn Channel>,
    /// When the server denied the subscription; `None` if the last failure was another one.
    denied: Mutex<Option<Instant>>,
    /// When the subscription was last found to be open at the wrong server.
    moved: Mutex<Option<Instant>>,
}

impl Subscriber {
    /// Makes a subscriber for set-ups with one server at a time.
    pub(crate) fn new(endpoint: Endpoint, timeouts: Timeouts, prefix: &Prefix) -> Result<Self> {
        let waiters = Arc::default();
        let name = prefix.channel(&unique()?);
        let channel = Box::new(OneChannel::new(endpoint, timeouts, name, &waiters));
        Ok(Self { waiters, channel, denied: Mutex::default(), moved: Mutex::default() })
    }

    /// Makes a subscriber for a cluster.
    #[cfg(feature = "cluster")]
    pub(crate) fn for_cluster(client: &ClusterClient) -> Result<Self> {
        let waiters = Arc::default();
        let channel = Box::new(ChannelPerKey::new(client, unique()?, &waiters));
        Ok(Self { waiters, channel, denied: Mutex::default(), moved: Mutex::default() })
    }

    /// Returns a function that ends the subscription. Waiters then open another. It is called when
    /// a server was replaced: a frozen server keeps the subscription open, and its successor does
    /// not notify its subscribers.
    pub(crate) fn close_hook(&self) -> Hook {
        self.channel.close_hook()
    }

    /// Begins to listen for one owner.
    pub(crate) async fn subscribe(&self, id: WaiterId, keys: &Keys) -> Result<Subscription> {
        if self.denied().is_some_and(|when| when.elapsed() < Timeouts::DENIED) {
            let message = "the server's ACL denied this user a subscription less than a minute ago";
            return Err(Error::new(ErrorKind::Denied, message));
        }
        let opened = self.channel.subscribe(id, keys).await;
        if let Err(error) = &opened {
            *self.denied() = error.is_denied().then(Instant::now);
        }
        opened
    }

    /// Requests that the server reports the release of a lock that another library holds.
    pub(crate) fn follow(&self, id: WaiterId, keys: &Keys, command: Cmd) {
        self.waiters.record_follower(id);
        self.channel.follow(id, keys, command);
    }

    /// Returns the entry of a waiter in the queue, which `queue.lua` describes.
    pub(crate) fn queue_entry(&self, claim: &Claim, place: Place, keys: &Keys) -> String {
        let owner = claim.owner_token();
        let letter = match place {
            Place::Line => letter(claim.mode()),
            Place::Rear => "h",
        };
        let limit = claim.mode().limit().map_or(String::new(), |limit| format!("/{limit}"));
        let (WaiterId(id), ttl) = (WaiterId::new(claim), claim.ttl().as_millis());
        let channel = self.channel.name(keys);
        format!("{}{letter}{id:016x}{ttl}{limit}{channel}", owner.expose())
    }

    /// Returns the state of a claim; `None` if it never subscribed, or has released since.
    pub(crate) fn standing(&self, claim: &Claim) -> Option<Standing> {
        self.waiters.standing(claim)
    }

    /// Reserves a place in the queue for an attempt. Returns the place that it gets.
    pub(crate) fn reserve_place(&self, id: WaiterId, wanted: Place) -> Option<Place> {
        self.waiters.reserve_place(id, wanted)
    }

    /// Records that such an attempt was answered. `joined` says that the owner is new in the queue.
    ///
    /// The server removes an owner from the queue if nobody receives what it publishes to the
    /// owner's channel. If that happens during a subscription, the subscription is open at another
    /// server, such as the former master after a planned failover.
    pub(crate) fn record_answer(&self, id: WaiterId, joined: bool) {
        let has_lost_its_place = self.waiters.record_answer(id, joined);
        if !has_lost_its_place {
            return;
        }
        let mut moved = locked(&self.moved);
        if moved.is_none_or(|when| when.elapsed() >= PATIENCE) {
            *moved = Some(Instant::now());
            self.channel.subscribe_anew();
        }
    }

    /// Forgets an owner that has released; `for_good` if a tombstone refuses its late requests.
    pub(crate) fn forget(&self, id: WaiterId, for_good: bool) {
        self.waiters.remove(id, for_good);
    }

    fn denied(&self) -> MutexGuard<'_, Option<Instant>> {
        locked(&self.denied)
    }
}

/// Makes a name that no other provider has.
fn unique() -> Result<String> {
    Ok(format!("{:016x}", OwnerToken::mint()?.fingerprint().as_u64()))
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Subscriber")
    }
}
