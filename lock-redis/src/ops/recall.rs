//! Decides whether a restarted server still knows the lease that a waiter has seen.
//!
//! The fencing token cannot show that by itself, because a newcomer gets a larger one from an empty
//! server too. A refusal therefore leaves a *note* of the lease in a key of the provider's own.
//! Snapshots and logs keep writes in order, so a server that has the note has all that came before.
//!
//! All times are the server's, in milliseconds since 1970.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Claim, Mode};
use lock_core::{FencingToken, OwnerFingerprint, Result};
use redis::{FromRedisValue as _, Value};

use super::bound_claim::BoundClaim;
use super::reply::unexpected;
use crate::net::call::Call;
use crate::net::identity::Process;
use crate::net::links::Purpose;

/// How far two readings of the end of one lease can differ. `refuse.lua` tolerates half of this.
const ROUNDING_MS: u64 = 20;

/// A fencing token and the end of its lease. A later grant or renewal compares as greater.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lease {
    token: u64,
    ends: u64,
}

/// The last holder that a provider knows of.
#[derive(Clone, Copy)]
pub(super) struct Holder {
    lease: Lease,
    /// The note that a server has if it knows this holder.
    note: Option<Lease>,
    /// The owner of an exclusive lock that this provider holds itself.
    pub(super) owner: Option<OwnerFingerprint>,
}

/// What a server knows about a key.
pub(super) struct Recalled {
    now: u64,
    /// The last fencing token, or zero.
    token: u64,
    is_held: bool,
    /// The end of the lease, if it is an exclusive one of ours.
    ends: Option<u64>,
    note: Lease,
}

/// What a server's data says about a holder.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// The server has the holder's lease, or has seen it released.
    Known,
    /// The server has the holder's grant, but has lost a renewal. Its lease ends at this time.
    Shortened(u64),
    Unknown,
}

impl Lease {
    /// Splits the reply to an attempt into the actual reply and the lease that was noted.
    pub(super) fn split_off(reply: &Value) -> (&Value, Option<Self>) {
        match reply.as_sequence() {
            Some([Value::BulkString(tag), reply, Value::Int(token), Value::Int(ends)])
                if tag == b"seen" =>
            {
                (reply, Some(Self { token: token.unsigned_abs(), ends: ends.unsigned_abs() }))
            }
            _ => (reply, None),
        }
    }

    /// Returns the shortest lease that a grant with this TTL has. Its token is the time in µs.
    fn granted(token: u64, ttl: Duration) -> Self {
        let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        Self { token, ends: ttl.saturating_add(token / 1000) }
    }
}

impl Holder {
    /// Returns the holder that has refused an attempt.
    pub(super) fn noted(lease: Lease, before: Option<Self>) -> Self {
        let same = before.filter(|before| before.lease.token == lease.token);
        Self { lease, note: Some(lease), owner: same.and_then(|same| same.owner) }
    }

    /// Returns the holder after a grant to one of this provider's claims.
    pub(super) fn own(claim: &Claim, token: FencingToken, before: Option<Self>) -> Self {
        let lease = Lease::granted(token.as_u64(), claim.ttl().as_duration());
        if claim.mode() == Mode::Exclusive {
            return Self { lease, note: None, owner: Some(claim.owner_token().fingerprint()) };
        }
        // Earlier readers or permits may still be there.
        let lease = before.map_or(lease, |before| before.lease.max(lease));
        Self { lease, note: before.and_then(|before| before.note), owner: None }
    }

    /// Compares the holder with what a server knows.
    ///
    /// `ttl` stands for the TTL of later holders, and `shortened` is from this server's last
    /// [`Verdict::Shortened`].
    pub(super) fn judge(&self, found: &Recalled, ttl: Duration, shortened: Option<u64>) -> Verdict {
        let Lease { token, ends } = self.lease;
        let lacks_nothing = found.token >= token && self.note.is_some_and(|it| found.note >= it);
        if let Some(known) = found.ends.filter(|_| found.token == token) {
            let lacks_renewal = !lacks_nothing && known + ROUNDING_MS < ends;
            return if lacks_renewal { Verdict::Shortened(known) } else { Verdict::Known };
        }

        // A lease that is gone before its end was released. Later, it may instead have expired for
        // lack of a renewal that the server has lost.
        let would_run = |ends| found.now + ROUNDING_MS < ends;
        let last_ends =
            if found.token > token { Lease::granted(found.token, ttl).ends } else { ends };
        let is_known = lacks_nothing && (found.is_held || would_run(last_ends));
        if is_known || shortened.is_some_and(would_run) { Verdict::Known } else { Verdict::Unknown }
    }
}

impl BoundClaim {
    /// Asks a server process about the key. The inner error is the process that the connection
    /// leads to instead.
    pub(super) async fn recall(
        &self,
        process: &Arc<Process>,
    ) -> Result<Result<Recalled, Arc<Process>>> {
        let keys = self.keys();
        let note = self.restart_key(&keys).unwrap_or_default();
        let mut call = Call::new(&self.store.scripts.recall, [keys.lock(), keys.fence(), &note]);
        call.only_to(Some(Arc::clone(process)));
        let reply = self.store.links.invoke(Purpose::Acquire, &mut call).await?;
        if let Some(stranger) = call.stranger() {
            return Ok(Err(Arc::clone(stranger)));
        }

        let (now, token, left, is_exclusive, noted_token, noted_ends) =
            <(u64, u64, i64, bool, u64, u64)>::from_redis_value_ref(&reply)
                .map_err(|_| unexpected(&reply))?;
        Ok(Ok(Recalled {
            now,
            token,
            is_held: left != -2, // `PTTL` of a missing key
            ends: u64::try_from(left).ok().filter(|_| is_exclusive).map(|left| now + left),
            note: Lease { token: noted_token, ends: noted_ends },
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    /// A lease that was granted after 100 seconds.
    const SEEN: Lease = Lease { token: 100_000_000, ends: 130_000 };

    fn judge(found: &Recalled) -> Verdict {
        Holder::noted(SEEN, None).judge(found, TTL, None)
    }

    /// Returns what a server with the note says about a free key.
    fn free(now: u64, token: u64) -> Recalled {
        Recalled { now, token, is_held: false, ends: None, note: SEEN }
    }

    #[test]
    fn free_key_proves_a_release_only_while_the_last_lease_would_run() {
        assert_eq!(judge(&free(129_000, SEEN.token)), Verdict::Known);
        assert_eq!(judge(&free(130_000, SEEN.token)), Verdict::Unknown);

        let later = 120_000_000;
        assert_eq!(judge(&free(149_000, later)), Verdict::Known);
        assert_eq!(judge(&free(150_000, later)), Verdict::Unknown);
    }

    #[test]
    fn note_tells_a_shortened_lease_from_a_lost_renewal() {
        let held = Recalled { is_held: true, ends: Some(120_000), ..free(110_000, SEEN.token) };
        assert_eq!(judge(&held), Verdict::Known);

        let note = Lease { ends: 120_000, ..SEEN };
        assert_eq!(judge(&Recalled { note, ..held }), Verdict::Shortened(120_000));
    }
}
