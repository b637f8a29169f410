//! State shared by a provider's locks, and the queries that inspect and list keys.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use lock_core::__private::unless_unreadable;
use lock_core::backend::{Claim, Mode, Page, Ttl};
use lock_core::{Error, ErrorKind, FencingToken, Holder, LockKey, Occupancy, OwnerToken, Result};
use redis::Value;
use tokio::task::JoinSet;

use super::reply::{
    foreign, holder, joint_holders, joint_owner, owner, remaining, split_tag, unexpected,
};
use super::scripts::Scripts;
use super::sighting::Sightings;
use super::split::Migrations;
use crate::keys::{Keys, Prefix};
use crate::net::call::Call;
use crate::net::links::{Links, Purpose};
use crate::wait::subscriber::Subscriber;

/// State shared by all locks of a provider.
pub(crate) struct Store {
    pub(crate) links: Links,
    /// Delivers notifications to waiters. `None` where they poll instead, as with a pool, whose
    /// connections cannot subscribe.
    pub(crate) subscriber: Option<Subscriber>,
    pub(crate) scripts: Scripts,
    pub(crate) prefix: Prefix,
    /// For a quorum node: the key of the node mark, and how long the node grants nothing after
    /// finding it missing.
    pub(crate) node_mark: Option<(String, Ttl)>,
    /// The holders that this provider's waiters have seen. `None` for a quorum node, and where no
    /// server checks identify the process.
    pub(crate) sightings: Option<Arc<Sightings>>,
    /// Whether a script's keys must share a slot. A service may hide shards behind one address,
    /// which only becomes apparent when it rejects a batch.
    pub(crate) has_slots: AtomicBool,
    /// Whether acquisitions and releases may share a script call.
    pub(crate) coalesces: bool,
    pub(crate) migrations: Migrations,
}

/// The maximum number of holders per key. See `holders.lua`.
const MAX_HOLDERS: usize = 10_000;

/// How many keys a listing inspects concurrently.
const CONCURRENT_INSPECTIONS: usize = 64;

impl Store {
    fn keys_to_inspect(&self, key: &LockKey) -> Keys {
        // Any owner will do, since inspection does not read tombstones.
        Keys::new(&self.prefix, key, &OwnerToken::from_bits([0; 16]))
    }

    /// Runs `inspect.lua`, listing up to `max` readers or permits.
    async fn run_inspect(&self, key: &LockKey, max: usize) -> Result<Value> {
        let keys = self.keys_to_inspect(key);
        let [ends, records] = keys.for_holders();
        let all = [keys.lock(), keys.fence(), keys.queue(), &ends, &records];
        let mut call = Call::new(&self.scripts.inspect, all);
        call.arg(max);
        self.links.invoke(Purpose::Acquire, &mut call).await
    }

    /// Reconstructs the claim of the holder with this fencing token. Its TTL is a placeholder.
    pub(crate) async fn claim_of(
        &self,
        key: &LockKey,
        fencing: FencingToken,
    ) -> Result<Option<Claim>> {
        let reply = self.run_inspect(key, MAX_HOLDERS).await?;
        let found = match split_tag(&reply)? {
            (b"held", [Value::BulkString(value), _, token, _]) => {
                owner(value, token, fencing).map(|owner| (owner, Mode::Exclusive))
            }
            (b"joint", [letter, _, _, listed @ ..]) => joint_owner(letter, listed, fencing),
            _ => None,
        };
        let claim = |(owner, mode)| Claim::new(key.clone(), owner, Ttl::MIN).with_mode(mode);
        Ok(found.map(claim))
    }

    /// Lists held keys. The scan matches fence keys, because each of our locks has one and foreign
    /// data does not.
    pub(crate) async fn list(
        self: &Arc<Self>,
        key_prefix: &str,
        page: Option<&str>,
    ) -> Result<Page> {
        let pattern = self.prefix.fences(key_prefix);
        let scanned = self.links.scan(&pattern, page.unwrap_or("0")).await?;
        let mut keys = scanned.keys.iter().filter_map(|fence| self.prefix.lock_of(fence));

        let mut held = Vec::new();
        let mut inspecting = JoinSet::new();
        loop {
            while inspecting.len() < CONCURRENT_INSPECTIONS
                && let Some(key) = keys.next()
            {
                let store = Arc::clone(self);
                inspecting.spawn(async move {
                    let occupancy = store.inspect(&key).await;
                    (key, occupancy)
                });
            }

            let Some(inspected) = inspecting.join_next().await else { break };
            let (key, occupancy) = inspected.map_err(|gone| {
                let message = "an inspection task was cancelled or panicked";
                Error::new(ErrorKind::Unavailable, message).with_source(gone)
            })?;
            let is_ours = |found: &Occupancy| found.holder().is_some_and(|one| !one.is_foreign());
            if let Some(found) = unless_unreadable(key.as_str(), occupancy)?.filter(is_ours) {
                held.push((key, found));
            }
        }
        Ok(Page { held, next: scanned.next })
    }

    /// Reports who holds a key.
    pub(crate) async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        // While the slot migrates, its keys are read one by one. That has to be repeated if the
        // lock changes hands in between.
        let reply = loop {
            let whole = self.run_inspect(key, Occupancy::MOST_LISTED);
            if let Some(reply) = self.unless_migrating(key, whole).await {
                break reply?;
            }
            if let Some(reply) = Box::pin(self.inspect_split(&self.keys_to_inspect(key))).await? {
                break reply;
            }
        };

        let (occupancy, waiting) = match split_tag(&reply)? {
            (b"free", [Value::Int(waiting)]) => (Occupancy::free(), waiting),
            (b"foreign", []) => return Err(foreign()),
            (b"other", [Value::Int(left), Value::Int(waiting)]) => {
                let holder = Holder::foreign(b"").with_remaining(remaining(*left));
                (Occupancy::held_by(holder), waiting)
            }
            (b"held", [Value::BulkString(value), Value::Int(left), token, Value::Int(waiting)]) => {
                (Occupancy::held_by(holder(value, *left, token)), waiting)
            }
            (b"joint", [letter, Value::Int(waiting), live, listed @ ..]) => {
                let damaged =
                    || Error::new(ErrorKind::Corrupt, "the entry of a reader or permit is damaged");
                (joint_holders(letter, live, listed).ok_or_else(damaged)?, waiting)
            }
            _ => return Err(unexpected(&reply)),
        };

        // Only subscribed waiters are queued on the server, so polling ones are not counted.
        Ok(occupancy.with_waiting(usize::try_from(*waiting).ok()))
    }
}
