//! The [`Lock`] implementation for Redis.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use lock_core::backend::{
    Attempt, Claim, FencingFloor, Grant, HandOver, Hints, Mode, Queue, Release, Renewal,
    Subscription, Transfer, Ttl, check_raise,
};
use lock_core::{Error, ErrorKind, FencingToken, Lock, Result};
use redis::Value;

use super::bound_claim::BoundClaim;
use super::joint::Tombstone;
use super::recall::Lease;
use super::reply::{
    attempt, bad_fence, bare_tag, fencing, has_joined, is_foreign_string, split_tag, unexpected,
    value,
};
use super::sighting::{Expected, Witness};
use super::store::Store;
use crate::net::call::Call;
use crate::net::identity::Process;
use crate::net::links::Purpose;
use crate::wait::waiters::Place;

pub(crate) struct RedisLock {
    bound: BoundClaim,
    /// The grant's fencing token, or zero until it is known. Renewals send it in case the key's
    /// counter has been deleted.
    token: AtomicU64,
    witness: Witness,
}

impl RedisLock {
    pub(crate) fn new(store: Arc<Store>, claim: Claim) -> Self {
        let witness = Witness::new(&store, claim.key());
        Self { bound: BoundClaim { store, claim }, token: AtomicU64::new(0), witness }
    }

    /// Tries to acquire the key. A newly issued fencing token is at least `floor`. If `wanted` is
    /// set, a rejected claim joins the queue.
    async fn attempt(&self, wanted: Option<Place>, floor: u64) -> Result<Attempt> {
        loop {
            let sent = match self.witness.expected(&self.bound).await {
                Ok(Expected::Process(process)) => self.send_attempt(wanted, floor, process).await,
                Ok(Expected::Holder(busy)) => return Ok(Attempt::Held(busy)),
                Err(error) => Err(error),
            };
            if let Some(attempt) = sent.inspect_err(|_| self.witness.record_failure())? {
                return Ok(attempt);
            }
        }
    }

    /// Sends nothing and returns `None` if the connection leads to another process than `only_to`.
    async fn send_attempt(
        &self,
        wanted: Option<Place>,
        floor: u64,
        only_to: Option<Arc<Process>>,
    ) -> Result<Option<Attempt>> {
        let bound = &self.bound;
        let keys = bound.keys();
        let subscriber = bound.store.subscriber.as_ref();
        let place = subscriber.zip(wanted).and_then(|(subscriber, wanted)| {
            Some((subscriber, subscriber.reserve_place(bound.waiter(), wanted)?))
        });
        let takes = place.map(|(_, place)| place);

        let mut joint = bound.is_joint();
        let (reply, replicated, process) = loop {
            let mut call = bound.acquisition(joint, &keys, takes, floor);
            call.only_to(only_to.clone());
            let (reply, replicated) = bound.store.links.grant(Purpose::Acquire, &mut call).await?;
            if let Some(stranger) = call.stranger() {
                self.witness.move_to(Arc::clone(stranger));
                return Ok(None);
            }

            // Readers and permits can come and go between calls, so either script may redirect an
            // exclusive claim to the other.
            match bare_tag(&reply) {
                Some(b"joint") => joint = true,
                Some(b"exclusive") => joint = false,
                _ => break (reply, replicated, call.into_reached()),
            }
        };
        let (reply, noted) = Lease::split_off(&reply);
        if let Some((subscriber, _)) = place {
            subscriber.record_response(bound.waiter(), has_joined(reply));
        }

        // An exclusive grant is a bare fencing token.
        let attempt = match reply {
            Value::BulkString(_) => Attempt::granted(Some(self.remember(reply)?)),
            _ => attempt(reply)?,
        };
        match (&attempt, place) {
            (Attempt::Granted(_), _) => replicated?,
            // Another library does not notify our waiters when it releases the key.
            (Attempt::Held(_), Some((subscriber, _))) if is_foreign_string(reply) => {
                let call = bound.acquisition(joint, &keys, takes, 0);
                subscriber.follow(bound.waiter(), &keys, call.command());
            }
            _ => {}
        }
        self.witness.record(bound, process, &attempt, noted);
        Ok(Some(attempt))
    }

    async fn renew_atomically(&self, ttl: Ttl) -> Result<Renewal> {
        if self.bound.is_joint() {
            return self.bound.renew_joint(ttl).await;
        }

        let keys = self.bound.keys();
        let mut call = Call::new(&self.bound.store.scripts.renew, [keys.lock(), keys.fence()]);
        call.arg(self.bound.owner()).arg(ttl.as_millis());
        let token = self.token.load(Ordering::Relaxed);
        if token != 0 {
            call.arg(token);
        }

        let (reply, replicated) = self.bound.store.links.grant(Purpose::Hold, &mut call).await?;
        match &reply {
            Value::BulkString(_) => {
                let fencing = Some(self.remember(&reply)?);
                replicated.map(|()| Renewal::renewed(fencing))
            }
            _ => match split_tag(&reply)? {
                (b"lost", []) => Ok(Renewal::Lost),
                (b"fence", [why]) => Err(bad_fence(why)),
                _ => Err(unexpected(&reply)),
            },
        }
    }

    /// Releases the key and leaves a tombstone, in one script. A server that is out of memory
    /// accepts the tombstone only from a script that has already removed something.
    pub(crate) async fn revoke(&self) -> Result<Release> {
        match self.bound.claim.mode() {
            Mode::Exclusive => {
                self.release_exclusive(Some((String::new(), Tombstone::Always))).await
            }
            _ => self.bound.release_joint(Tombstone::Always).await,
        }
    }

    /// `queued` is the owner's queue entry, and when to leave a tombstone.
    async fn release_exclusive(&self, queued: Option<(String, Tombstone)>) -> Result<Release> {
        let mut call = Call::new(&self.bound.store.scripts.release, self.bound.keys().for_grant());
        call.arg(self.bound.owner());
        if let Some((entry, tombstone)) = queued {
            call.arg(entry);
            if tombstone == Tombstone::Always {
                call.arg(1);
            }
        }

        match self.bound.store.links.invoke(Purpose::Release, &mut call).await? {
            Value::Int(1) => Ok(Release::Released),
            Value::Int(2) => Ok(Release::Contested),
            Value::Int(0) => Ok(Release::NotHeld),
            // The owner did not hold the key, but may have waited behind readers or permits.
            Value::Int(3) => Box::pin(self.bound.release_joint(Tombstone::IfNotHeld)).await,
            // The queue has granted the key to a reader or permit, and more of them may fit.
            Value::Int(4) => {
                // If this fails, the others are admitted when the first one confirms its grant.
                let _ = Box::pin(self.bound.admit_others()).await;
                Ok(Release::Released)
            }
            reply => Err(unexpected(&reply)),
        }
    }

    /// Saves the grant's token, in case a renewal finds the counter deleted.
    fn remember(&self, token: &Value) -> Result<FencingToken> {
        let token = fencing(token)?;
        self.token.store(token.as_u64(), Ordering::Relaxed);
        Ok(token)
    }
}

#[async_trait]
impl Lock for RedisLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(None, 0).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let bound = &self.bound;
        match bound.store.unless_migrating(bound.claim.key(), self.renew_atomically(ttl)).await {
            Some(renewal) => renewal,
            None => {
                let token = FencingToken::new(self.token.load(Ordering::Relaxed));
                Box::pin(bound.renew_split(ttl, token)).await
            }
        }
    }

    async fn release(&self) -> Result<Release> {
        self.bound.store.record_end(&self.bound.claim);
        let subscriber = self.bound.store.subscriber.as_ref();
        let waiter = subscriber.and_then(|all| Some((all, all.waiter_state(&self.bound.claim)?)));
        let followed = waiter.is_some_and(|(_, waiter_state)| waiter_state.followed);
        let tombstone = Tombstone::for_owner(followed);

        let reply = match self.bound.claim.mode() {
            Mode::Exclusive => {
                let place = waiter.and_then(|(_, waiter_state)| waiter_state.place);
                let queued = place.map(|place| (self.bound.queue_entry(Some(place)), tombstone));
                self.release_exclusive(queued).await?
            }
            _ => Box::pin(self.bound.release_joint(tombstone)).await?,
        };

        if let Some((subscriber, _)) = waiter {
            subscriber.forget(self.bound.waiter(), reply == Release::NotHeld);
        }
        Ok(reply)
    }

    fn as_hints(&self) -> Option<&dyn Hints> {
        self.bound.store.subscriber.is_some().then_some(self as _)
    }

    fn as_queue(&self) -> Option<&dyn Queue> {
        self.bound.store.subscriber.is_some().then_some(self as _)
    }

    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        Some(self)
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        Some(self)
    }
}

#[async_trait]
impl Hints for RedisLock {
    async fn subscribe(&self) -> Result<Subscription> {
        match &self.bound.store.subscriber {
            Some(subscriber) => subscriber.subscribe(self.bound.waiter(), &self.bound.keys()).await,
            None => {
                let message = "pooled connections cannot subscribe";
                Err(Error::new(ErrorKind::Unsupported, message))
            }
        }
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.attempt(Some(Place::Rear), 0).await
    }
}

#[async_trait]
impl Queue for RedisLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.attempt(Some(Place::Fifo), 0).await
    }
}

#[async_trait]
impl FencingFloor for RedisLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        self.attempt(None, floor.as_u64()).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        check_raise(to)?;
        if self.bound.is_joint() {
            return self.bound.raise_joint(to).await;
        }

        let keys = self.bound.keys();
        let mut call = Call::new(&self.bound.store.scripts.raise, [keys.lock(), keys.fence()]);
        call.arg(self.bound.owner()).arg(to.as_u64());

        let reply = self.bound.store.links.invoke(Purpose::Acquire, &mut call).await?;
        match &reply {
            Value::BulkString(_) => Ok(Some(self.remember(&reply)?)),
            _ => match split_tag(&reply)? {
                (b"lost", []) => Ok(None),
                (b"fence", [why]) => Err(bad_fence(why)),
                _ => Err(unexpected(&reply)),
            },
        }
    }
}

#[async_trait]
impl HandOver for RedisLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        self.bound.claim.mode().require_hand_over_to(next.mode())?;
        self.bound.store.record_end(&self.bound.claim);
        let transfer = match self.bound.claim.mode() {
            Mode::Exclusive => self.hand_over_exclusive(next).await?,
            _ => self.bound.hand_over_permit(next, self.is_followed()).await?,
        };
        if let Transfer::Granted { grant, .. } = &transfer {
            self.bound.store.record_grant(next, grant);
        }
        if let Some(subscriber) = &self.bound.store.subscriber {
            subscriber.forget(self.bound.waiter(), transfer == Transfer::NotHeld);
        }
        Ok(transfer)
    }
}

impl RedisLock {
    /// Whether a prepared acquisition for this owner may be in flight. See `wait/follow.rs`.
    fn is_followed(&self) -> bool {
        let subscriber = self.bound.store.subscriber.as_ref();
        let waiter_state = subscriber.and_then(|all| all.waiter_state(&self.bound.claim));
        waiter_state.is_some_and(|own| own.followed)
    }

    async fn hand_over_exclusive(&self, next: &Claim) -> Result<Transfer> {
        let keys = self.bound.keys();
        let [lock, fence, tombstone, queue] = keys.for_grant();
        let next_tombstone = keys.tombstone_for(next.owner_token());
        let all = [lock, fence, tombstone, queue, &next_tombstone];
        let mut call = Call::new(&self.bound.store.scripts.hand_over, all);
        call.arg(self.bound.owner()).arg(value(next)).arg(next.ttl().as_millis());

        // The next owner may be joining the queue concurrently on the other connection, so pass
        // both of its possible entries.
        if let Some(subscriber) = &self.bound.store.subscriber {
            for place in [Place::Fifo, Place::Rear] {
                call.arg(subscriber.queue_entry(next, place, &keys));
            }
            if self.is_followed() {
                call.arg(1);
            }
        }

        let (reply, replicated) = self.bound.store.links.grant(Purpose::Release, &mut call).await?;
        match &reply {
            Value::Array(parts) => match parts.as_slice() {
                [token, Value::Int(others), repeated @ ..] => {
                    let grant =
                        Grant::new(Some(fencing(token)?)).with_repeated(!repeated.is_empty());
                    replicated.map(|()| Transfer::Granted { grant, others: *others > 0 })
                }
                _ => Err(unexpected(&reply)),
            },
            Value::Int(1) => Ok(Transfer::Refused),
            // As after a release, more readers or permits may fit beside the first.
            Value::Int(2) => {
                let _ = Box::pin(self.bound.admit_others()).await;
                Ok(Transfer::Refused)
            }
            Value::Int(0) => Ok(Transfer::NotHeld),
            _ => Err(unexpected(&reply)),
        }
    }
}

impl fmt::Debug for RedisLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RedisLock").field(&self.bound.claim).finish()
    }
}
