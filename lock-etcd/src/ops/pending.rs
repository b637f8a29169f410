//! Writes whose outcome is unknown, and which may therefore still reach the cluster.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lock_core::__private::locked;

use crate::line::Entry;
use crate::net::txn::Span;

/// Returns a time by which a new lease of `ttl` seconds has expired, so that its write would fail.
fn harmless_from(ttl: i64) -> Instant {
    /// Allows for a delayed grant, and for elections, which restart all leases.
    const MARGIN: Duration = Duration::from_hours(1);
    Instant::now() + Duration::from_secs(u32::try_from(ttl).unwrap_or(u32::MAX).into()) + MARGIN
}

/// The leases of acquisitions that have no response yet, or never got one.
///
/// Releasing the claim revokes them, so that such a write fails however late it arrives.
#[derive(Default)]
pub(super) struct Strays(Mutex<Vec<Stray>>);

struct Stray {
    claim: Bytes,
    lease: i64,
    until: Instant,
}

impl Strays {
    pub(super) fn add(&self, claim: &Span, lease: i64, ttl: i64) {
        let now = Instant::now();
        let mut strays = locked(&self.0);
        strays.retain(|stray| stray.until > now);
        strays.push(Stray { claim: claim.start.clone(), lease, until: harmless_from(ttl) });
    }

    /// Records that the outcome of a lease's write is known.
    pub(super) fn resolve(&self, lease: i64) {
        locked(&self.0).retain(|stray| stray.lease != lease);
    }

    /// Removes and returns the leases of a claim.
    pub(super) fn take(&self, claim: &Span) -> Vec<i64> {
        let mut strays = locked(&self.0);
        strays.extract_if(.., |stray| stray.claim == claim.start).map(|stray| stray.lease).collect()
    }
}

/// The moves that may still take effect, by the key and revision of the entry that they replace.
/// The revision alone would not do, because the grants of a batch share one.
///
/// A move that arrives late would put the key on a lease that is older than the last keep-alive.
/// While one is pending, renewals move too, which makes its condition fail.
#[derive(Default)]
pub(super) struct Moves(Mutex<HashMap<(Bytes, i64), PendingMoves>>);

struct PendingMoves {
    count: u32,
    until: Instant,
}

impl Moves {
    pub(super) fn begin(&self, entry: &Entry, ttl: i64) {
        let now = Instant::now();
        let mut moves = locked(&self.0);
        moves.retain(|_, pending| pending.until > now);
        let pending = moves.entry(version(entry)).or_insert(PendingMoves { count: 0, until: now });
        pending.count = pending.count.saturating_add(1);
        pending.until = pending.until.max(harmless_from(ttl));
    }

    /// Records that one move failed before its write was sent.
    pub(super) fn cancel(&self, entry: &Entry) {
        if let Some(pending) = locked(&self.0).get_mut(&version(entry)) {
            pending.count = pending.count.saturating_sub(1);
        }
    }

    /// Records that the entry has changed, so that no move can replace it any more.
    pub(super) fn resolve(&self, entry: &Entry) {
        locked(&self.0).remove(&version(entry));
    }

    pub(super) fn is_pending(&self, entry: &Entry) -> bool {
        locked(&self.0).get(&version(entry)).is_some_and(|pending| pending.count > 0)
    }
}

fn version(entry: &Entry) -> (Bytes, i64) {
    (entry.key.clone(), entry.modified)
}
