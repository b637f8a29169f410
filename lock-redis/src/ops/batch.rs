//! Acquires, renews or releases many locks in one script call.

use std::sync::atomic::Ordering;

use foldhash::{HashSet, HashSetExt as _};
use lock_core::backend::{BatchOperation, BatchResponse, Busy, Claim, Effect, Grant, Mode};
use lock_core::{Error, FencingToken, LockKey, Result};
use redis::{RedisError, Value};

use super::reply::{fencing, grant, parse_token, remaining, split_tag, unexpected, value};
use super::store::Store;
use crate::error::crosses_slots;
use crate::keys::Keys;
use crate::net::call::Call;
use crate::net::links::{Links, Purpose};
use crate::wait::waiters::letter;

/// Returns whether acquisitions and releases may share a script call on these open connections.
///
/// Some sharding proxies run a script on the shard of its first key without checking the others,
/// where a batch would grant keys that are held elsewhere. Outside Redis Cluster, the server must
/// therefore have identified itself, and not as part of a cluster. With `replicas`, a batch would
/// have to wait for them and fail without them, which a release must never do.
pub(crate) fn may_coalesce(links: &Links) -> bool {
    (links.is_cluster() || links.is_single_server()) && links.replicas() == 0
}

/// An operation that is sent to `apply_batch.lua`.
struct Member<'a> {
    /// Its position in the batch.
    index: usize,
    claim: &'a Claim,
    keys: Keys,
}

impl Store {
    pub(crate) fn group(&self, key: &LockKey) -> u64 {
        if self.has_slots.load(Ordering::Relaxed) { self.prefix.slot(key).into() } else { 0 }
    }

    /// Runs a request on the keys of one group. Returns `None` if the server rejected it because
    /// they are not all in one place.
    async fn unless_scattered<T>(
        &self,
        any: &LockKey,
        request: impl Future<Output = Result<T>>,
    ) -> Option<Result<T>> {
        let completed = self.unless_migrating(any, request).await?;
        if completed.as_ref().is_err_and(rejects_several_slots) {
            self.has_slots.store(true, Ordering::Relaxed);
            return None;
        }
        Some(completed)
    }

    /// Acquires and releases. A new fencing token is at least `floor`.
    pub(crate) async fn apply_batch(
        &self,
        operations: &[BatchOperation],
        floor: Option<FencingToken>,
    ) -> Result<Vec<Option<BatchResponse>>> {
        // The address may lead to another server by now, or a quorum's node may have been down.
        if !may_coalesce(&self.links) {
            return Ok(vec![None; operations.len()]);
        }

        let mut acquisitions = Vec::with_capacity(operations.len());
        let mut releases = Vec::with_capacity(operations.len());
        let mut seen = HashSet::with_capacity(operations.len());
        for (index, operation) in operations.iter().enumerate() {
            let claim = operation.claim();
            // The script reads all keys before it writes, so it can handle each only once.
            let repeats = !seen.insert(claim.key());
            // Only the single operations maintain a waiter's queue entry.
            let has_waited = || self.subscriber.as_ref()?.waiter_state(claim);
            if claim.mode() != Mode::Exclusive || repeats || has_waited().is_some() {
                continue;
            }

            let keys = Keys::new(&self.prefix, claim.key(), claim.owner_token());
            match operation {
                // Only the single operations keep track of the holder that waiters have seen.
                _ if self.sighting(claim.key()).is_some() => {}
                BatchOperation::Acquire(_) => acquisitions.push(Member { index, claim, keys }),
                BatchOperation::Release(_) => releases.push(Member { index, claim, keys }),
            }
        }

        let mut responses = vec![None; operations.len()];
        let Some(first) = acquisitions.first().or(releases.first()) else { return Ok(responses) };

        // A release must not wait for a busy connection or an exhausted pool.
        let purpose = if releases.is_empty() { Purpose::Acquire } else { Purpose::Release };
        let mut call = self.batch_call(&acquisitions, &releases, floor);
        let request = self.links.invoke(purpose, &mut call);
        let Some(reply) = self.unless_scattered(first.claim.key(), request).await.transpose()?
        else {
            return Ok(responses);
        };

        let unexpected = || unexpected(&reply);
        let words = words(&reply, acquisitions.len() + releases.len()).ok_or_else(unexpected)?;
        for (&Member { index, .. }, word) in acquisitions.iter().chain(&releases).zip(words) {
            if word != b"-" {
                responses[index] = Some(response(&operations[index], word).ok_or_else(unexpected)?);
            }
        }
        Ok(responses)
    }

    fn batch_call(
        &self,
        acquisitions: &[Member<'_>],
        releases: &[Member<'_>],
        floor: Option<FencingToken>,
    ) -> Call<'_> {
        let mut all = Vec::with_capacity(4 * acquisitions.len() + 2 * releases.len() + 1);
        for Member { keys, .. } in acquisitions {
            all.extend([keys.lock(), keys.fence(), keys.tombstone()]);
        }
        for Member { keys, .. } in releases {
            all.extend([keys.lock(), keys.fence()]);
        }
        all.extend(acquisitions.iter().map(|member| member.keys.queue()));
        let node_mark = self.node_mark.as_ref().filter(|_| !acquisitions.is_empty());
        all.extend(node_mark.map(|(mark, _)| mark.as_str()));

        let mut call = Call::with_keys(&self.scripts.apply_batch, &all);
        call.arg(acquisitions.len()).arg(releases.len());
        for Member { claim, .. } in acquisitions {
            call.arg(value(claim)).arg(claim.ttl().as_millis());
        }
        for Member { claim, .. } in releases {
            call.arg(claim.owner_token().expose());
        }
        call.arg(floor.map_or(0, FencingToken::as_u64));
        if let Some((_, time)) = node_mark {
            call.arg(time.as_millis()).name_process();
        }
        call
    }

    pub(crate) async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let keys_of = |claim: &Claim| {
            let keys = Keys::new(&self.prefix, claim.key(), claim.owner_token());
            let holders = (claim.mode() != Mode::Exclusive).then(|| keys.for_holders());
            (holders, keys)
        };
        let claim_keys: Vec<_> = claims.iter().map(keys_of).collect();

        let mut all = Vec::with_capacity(2 * claims.len());
        for (holders, keys) in &claim_keys {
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

        let Some(first) = claims.first() else { return Ok(Vec::new()) };
        let renewing = self.links.grant(Purpose::Hold, &mut call);
        let Some(completed) = self.unless_scattered(first.key(), renewing).await else {
            return Ok(vec![None; claims.len()]);
        };

        // An aborted script may already have renewed some of the claims.
        let (reply, replicated) = completed.map_err(|error| error.with_effect(Effect::Unknown))?;
        let grants: Vec<_> = one_each(&reply, claims.len())?.iter().map(confirmed).collect();

        // A replication error must not hide a lost lock. If any claim is unconfirmed, have them all
        // renewed individually.
        match replicated {
            Ok(()) => Ok(grants),
            Err(_) if grants.contains(&None) => Ok(vec![None; claims.len()]),
            Err(error) => Err(error),
        }
    }
}

/// Whether a server or proxy rejected a script because its keys are in several slots. Proxies use
/// the generic error code, each with its own wording.
fn rejects_several_slots(error: &Error) -> bool {
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref());
    let generic = source.filter(|source: &&RedisError| source.code() == Some("ERR"));
    let text = generic.and_then(RedisError::detail).unwrap_or_default().to_lowercase();
    crosses_slots(error) || ["same slot", "cross-slot"].iter().any(|words| text.contains(words))
}

/// Splits the reply of `renew_batch.lua` into the replies for its `count` members.
fn one_each(reply: &Value, count: usize) -> Result<&[Value]> {
    match reply {
        Value::Array(all) if all.len() == count => Ok(all),
        _ => Err(unexpected(reply)),
    }
}

/// Splits the reply of `apply_batch.lua` into the words for its `count` members.
fn words(reply: &Value, count: usize) -> Option<Vec<&[u8]>> {
    let Value::BulkString(text) = reply else { return None };
    let mut words = Vec::with_capacity(count);
    words.extend(text.split(|byte| *byte == b' '));
    (words.len() == count).then_some(words)
}

/// Decodes the word for an operation that was not skipped. Returns `None` if it does not fit.
fn response(operation: &BatchOperation, word: &[u8]) -> Option<BatchResponse> {
    Some(match (operation, word) {
        (BatchOperation::Acquire(_), [b'h', left @ ..]) => {
            let left = std::str::from_utf8(left).ok()?.parse().ok()?;
            BatchResponse::Held(Busy::new(remaining(left)))
        }
        (BatchOperation::Acquire(_), token) => {
            BatchResponse::Granted(Grant::new(Some(parse_token(token)?)))
        }
        (BatchOperation::Release(_), b"r") => BatchResponse::Released,
        (BatchOperation::Release(_), _) => return None,
    })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::translate;

    /// Covers B-L33.
    #[test]
    fn recognizes_the_cross_slot_errors_of_proxies() {
        for (text, expected) in [
            ("CROSSSLOT Keys in request don't hash to the same slot", true),
            ("ERR CROSSSLOT Keys in request don't hash to the same slot", true),
            ("ERR 'EVAL' command keys must in same slot", true),
            ("ERR Cross-slot queries are not supported for this command", true),
            ("ERR Operation timed out", false),
        ] {
            let reply = redis::parse_redis_value(format!("-{text}\r\n").as_bytes()).unwrap();
            let error = translate(reply.extract_error().unwrap_err());
            assert_eq!(rejects_several_slots(&error), expected, "{text}");
        }
    }
}
