//! Renews many leases in one script call.

use std::sync::atomic::Ordering;

use lock_core::backend::{Claim, Effect, Grant, Mode};
use lock_core::{LockKey, Result};
use redis::Value;

use super::reply::{fencing, grant, split_tag, unexpected};
use super::store::Store;
use crate::error::crosses_slots;
use crate::keys::Keys;
use crate::net::call::Call;
use crate::net::links::Purpose;
use crate::wait::waiters::letter;

impl Store {
    pub(crate) fn group(&self, key: &LockKey) -> u64 {
        if self.has_slots.load(Ordering::Relaxed) { self.prefix.slot(key).into() } else { 0 }
    }

    pub(crate) async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let name = |claim: &Claim| {
            let keys = Keys::new(&self.prefix, claim.key(), claim.owner_token());
            ((claim.mode() != Mode::Exclusive).then(|| keys.for_holders()), keys)
        };
        let named: Vec<_> = claims.iter().map(name).collect();
        let mut all = Vec::with_capacity(2 * claims.len());
        for (holders, keys) in &named {
            all.extend([keys.lock(), keys.fence()]);
            if let Some([ends, records]) = holders {
                // See `renew_joint` for why the lock key is repeated.
                all.extend([keys.lock(), keys.lock(), ends, records]);
            }
        }
        let mut call = Call::with_keys(&self.scripts.renew_batch, &all);
        for claim in claims {
            let owner = claim.owner_token().expose();
            call.arg(owner).arg(claim.ttl().as_millis()).arg(letter(claim.mode()));
        }
        let Some(any) = claims.first() else { return Ok(Vec::new()) };
        let renewing = self.links.grant(Purpose::Hold, call);
        let Some(completed) = self.unless_migrating(any.key(), renewing).await else {
            return Ok(vec![None; claims.len()]);
        };
        if completed.as_ref().is_err_and(crosses_slots) {
            self.has_slots.store(true, Ordering::Relaxed);
            return Ok(vec![None; claims.len()]);
        }
        // An aborted script may already have renewed some of the claims.
        let (reply, replicated) = completed.map_err(|error| error.with_effect(Effect::Unknown))?;
        let grants: Vec<_> = match &reply {
            Value::Array(all) if all.len() == claims.len() => all.iter().map(confirmed).collect(),
            _ => return Err(unexpected(&reply)),
        };
        // A replication error must not hide a lost lock. If any claim is unconfirmed, have them all
        // renewed individually.
        match replicated {
            Ok(()) => Ok(grants),
            Err(_) if grants.contains(&None) => Ok(vec![None; claims.len()]),
            Err(error) => Err(error),
        }
    }
}

/// Returns the grant, if any, in a reply from `renew.lua` or `joint_renew.lua`.
fn confirmed(reply: &Value) -> Option<Grant> {
    if let Value::BulkString(_) = reply {
        return Some(Grant::new(Some(fencing(reply).ok()?)));
    }
    match split_tag(reply).ok()? {
        (b"granted", [token, seat]) => grant(token, seat).ok(),
        _ => None,
    }
}
