//! What the locks of one provider share, and the request about a key.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use lock_core::backend::{Claim, Mode, Page, Ttl};
use lock_core::{Error, ErrorKind, FencingToken, Holder, LockKey, Occupancy, OwnerToken, Result};
use redis::Value;
use tokio::task::JoinSet;

use super::answer::{
    foreign, holder, joint_holders, joint_owner, owner, remaining, senseless, words,
};
use super::scripts::Scripts;
use crate::keys::{Keys, Prefix};
use crate::net::call::Call;
use crate::net::links::{Links, Purpose};
use crate::wait::subscriber::Subscriber;

/// What the locks of one provider share.
pub(crate) struct Store {
    pub(crate) links: Links,
    /// Lets waiters listen; not with a pool, whose connections cannot.
    pub(crate) subscriber: Option<Subscriber>,
    pub(crate) scripts: Scripts,
    pub(crate) prefix: Prefix,
    /// The key of the node mark, and for how long the node grants nothing without it. Only for a
    /// node of a quorum.
    pub(crate) node_mark: Option<(String, Ttl)>,
    /// The keys of a script must be in one slot. A service may have shards behind one address,
    /// which only its refusal of a batch shows.
    pub(crate) has_slots: AtomicBool,
}

/// The largest number of holders of a key, see `holders.lua`.
const MOST_HOLDERS: usize = 10_000;

/// How many keys are inspected at the same time for a listing.
const AT_ONCE: usize = 64;

impl Store {
    /// Asks who holds a key, and lists `most` readers or permits.
    async fn look(&self, key: &LockKey, most: usize) -> Result<Value> {
        // No owner's tombstone is looked at.
        let keys = Keys::new(&self.prefix, key, &OwnerToken::from_bits([0; 16]));
        let [ends, records] = keys.for_holders();
        let all = [keys.lock(), keys.fence(), keys.queue(), &ends, &records];
        let mut call = Call::new(&self.scripts.inspect, all);
        call.arg(most);
        self.links.invoke(Purpose::Acquire, call).await
    }

    /// Returns the claim of the holder with a fencing token. Its ttl means nothing.
    pub(crate) async fn claim_of(
        &self,
        key: &LockKey,
        fencing: FencingToken,
    ) -> Result<Option<Claim>> {
        let answer = self.look(key, MOST_HOLDERS).await?;
        let found = match words(&answer)? {
            (b"held", [Value::BulkString(value), _, token, _]) => {
                owner(value, token, fencing).map(|owner| (owner, Mode::Exclusive))
            }
            (b"joint", [letter, _, _, listed @ ..]) => joint_owner(letter, listed, fencing),
            _ => None,
        };
        let claim = |(owner, mode)| Claim::new(key.clone(), owner, Ttl::MIN).with_mode(mode);
        Ok(found.map(claim))
    }

    /// Lists keys that are held. Every lock has a fence, and data of others has none, so the fences
    /// are looked for.
    pub(crate) async fn list(
        self: &Arc<Self>,
        beginning: &str,
        page: Option<&str>,
    ) -> Result<Page> {
        let pattern = self.prefix.fences(beginning);
        let scanned = self.links.scan(&pattern, page.unwrap_or("0")).await?;
        let mut keys = scanned.keys.iter().filter_map(|fence| self.prefix.lock_of(fence));
        let (mut held, mut inspecting) = (Vec::new(), JoinSet::new());
        loop {
            while inspecting.len() < AT_ONCE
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
                let message = "an inspection has ended early";
                Error::new(ErrorKind::Unavailable, message).with_source(gone)
            })?;
            match occupancy {
                Ok(found) if found.holder().is_some_and(|holder| !holder.is_foreign()) => {
                    held.push((key, found));
                }
                Err(error) if error.kind() != ErrorKind::Foreign => return Err(error),
                _ => {}
            }
        }
        Ok(Page { held, next: scanned.next })
    }

    /// Reports who holds a key.
    pub(crate) async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let answer = self.look(key, Occupancy::MOST_LISTED).await?;
        let (occupancy, waiting) = match words(&answer)? {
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
                (joint_holders(letter, live, listed).ok_or_else(|| senseless(&answer))?, waiting)
            }
            _ => return Err(senseless(&answer)),
        };
        // Without a subscription nobody waits in the store.
        Ok(occupancy.with_waiting(usize::try_from(*waiting).ok()))
    }
}
