//! Operations on *joint* claims: readers and permits, which can hold a key together.

use lock_core::backend::{Claim, Limit, Release, Renewal, Transfer, Ttl};
use lock_core::{FencingToken, Result};
use redis::Value;

use super::bound_claim::BoundClaim;
use super::reply::{bad_fence, fencing, grant, split_tag, unexpected, value};
use crate::net::call::Call;
use crate::net::links::Purpose;
use crate::wait::waiters::{Place, letter};

/// When a release leaves a tombstone, which rejects late acquisitions by the same owner.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Tombstone {
    /// Only if the owner did not hold the key.
    IfNotHeld,
    Always,
}

impl Tombstone {
    /// An owner that has followed a foreign holder may still have an acquisition in flight.
    pub(super) fn for_owner(has_followed: bool) -> Self {
        if has_followed { Self::Always } else { Self::IfNotHeld }
    }
}

impl BoundClaim {
    pub(super) async fn raise_joint(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        let mut call = self.joint_call(&self.store.scripts.joint_raise);
        call.arg(self.owner()).arg(to.as_u64()).arg(letter(self.claim.mode()));
        let reply = self.store.links.invoke(Purpose::Acquire, &mut call).await?;
        match split_tag(&reply)? {
            (b"granted", [token, _]) => fencing(token).map(Some),
            (b"lost", []) => Ok(None),
            (b"fence", [why]) => Err(bad_fence(why)),
            _ => Err(unexpected(&reply)),
        }
    }

    pub(super) async fn renew_joint(&self, ttl: Ttl) -> Result<Renewal> {
        // The script does not use the tombstone or the queue. They usually do not exist, which
        // would make a migrating slot reject it, so the lock key takes their places.
        let keys = self.keys();
        let lock = keys.lock();
        let [ends, records] = &keys.for_holders();
        let all = [lock, keys.fence(), lock, lock, ends, records];
        let mut call = Call::new(&self.store.scripts.joint_renew, all);
        call.arg(self.owner()).arg(ttl.as_millis()).arg(letter(self.claim.mode()));

        let (reply, replicated) = self.store.links.grant(Purpose::Hold, &mut call).await?;
        match split_tag(&reply)? {
            (b"granted", [token, seat]) => {
                let grant = grant(token, seat)?;
                replicated.map(|()| Renewal::Renewed(grant))
            }
            (b"lost", []) => Ok(Renewal::Lost),
            _ => Err(unexpected(&reply)),
        }
    }

    /// Releases a reader or permit, or an exclusive claim that is queued behind them.
    pub(super) async fn release_joint(&self, tombstone: Tombstone) -> Result<Release> {
        self.release_as(letter(self.claim.mode()), tombstone).await
    }

    /// After an exclusive release, admits the readers or permits at the head of the queue.
    pub(super) async fn admit_others(&self) -> Result<Release> {
        self.release_as("-", Tombstone::IfNotHeld).await
    }

    async fn release_as(&self, letter: &str, tombstone: Tombstone) -> Result<Release> {
        let mut call = self.joint_call(&self.store.scripts.joint_release);
        call.arg(self.owner()).arg(letter).arg(self.queue_entry(None));
        if tombstone == Tombstone::Always {
            call.arg(1);
        }

        match self.store.links.invoke(Purpose::Release, &mut call).await? {
            Value::Int(0) => Ok(Release::NotHeld),
            Value::Int(1) => Ok(Release::Released),
            Value::Int(2) => Ok(Release::Contested),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Hands a permit over to the next owner, or releases it if that owner cannot take it.
    pub(super) async fn hand_over_permit(&self, next: &Claim, followed: bool) -> Result<Transfer> {
        let next_tombstone = self.keys().tombstone_for(next.owner_token());
        let script = &self.store.scripts.joint_hand_over;
        let mut call = self.joint_call_about(script, &next_tombstone);
        call.arg(self.owner()).arg(value(next)).arg(next.ttl().as_millis());
        call.arg(next.mode().limit().map_or(0, Limit::get)).arg(u8::from(followed));

        // The next owner may be joining the queue concurrently on the other connection, so pass
        // both of its possible entries.
        if let Some(subscriber) = &self.store.subscriber {
            for place in [Place::Fifo, Place::Rear] {
                call.arg(subscriber.queue_entry(next, place, &self.keys()));
            }
        }

        let (reply, replicated) = self.store.links.grant(Purpose::Release, &mut call).await?;
        match split_tag(&reply)? {
            (b"granted", [token, seat, Value::Int(others), repeated @ ..]) => {
                let grant = grant(token, seat)?.with_repeated(!repeated.is_empty());
                replicated.map(|()| Transfer::Granted { grant, others: *others > 0 })
            }
            (b"lost", []) => Ok(Transfer::NotHeld),
            (b"refused", []) => {
                Ok(match self.release_joint(Tombstone::for_owner(followed)).await? {
                    Release::NotHeld => Transfer::NotHeld,
                    _ => Transfer::Refused,
                })
            }
            _ => Err(unexpected(&reply)),
        }
    }
}
