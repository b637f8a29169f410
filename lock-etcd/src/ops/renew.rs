//! Renewals, which never rely on a lease that an earlier leader knew.
//!
//! Keep-alives reach only the current leader and are not replicated. A leader that was paused
//! and deposed still has its old deadlines when it resumes, and may revoke a lease that its
//! successor has just confirmed. A keep-alive therefore counts only if the Raft term is the same
//! afterwards as before the lease was granted. Otherwise the claim *moves* to a new lease.

use std::future::pending;
use std::time::Duration;

use futures_util::future::join_all;
use lock_core::Result;
use lock_core::backend::{Claim, Effect, Grant, Mode, RenewBatch, Renewal, async_trait};
use tokio::time::sleep;

use super::store::{Store, seconds};
use crate::line::Entry;
use crate::net::proto::{Header, Txn};
use crate::net::txn::Span;
use crate::record::{Hold, Record, Token};

const OVERTAKE_AFTER: Duration = Duration::from_secs(1);

impl Store {
    pub(super) async fn renew(&self, key: &Span, mode: Mode, ttl: i64) -> Result<Renewal> {
        loop {
            let (_, mut entries) = self.read_entries(std::slice::from_ref(key)).await?;
            let Some(entry) = entries.pop().flatten().filter(|entry| entry.holds(mode)) else {
                return Ok(Renewal::Lost);
            };
            if let Some(grant) = self.prolong(&entry, ttl).await? {
                return Ok(Renewal::Renewed(grant));
            }
        }
    }

    /// Makes a holder's lease last `ttl` seconds from now. Returns `None` if its entry has changed.
    pub(super) async fn prolong(&self, entry: &Entry, ttl: i64) -> Result<Option<Grant>> {
        let kept = self.keep_alive(&[(entry, ttl)]).await?;
        let moved = self.move_unless_kept(entry, ttl, &kept).await;
        // The keep-alive may take effect, even if the move does not.
        moved.map_err(|error| error.with_effect(Effect::Unknown))
    }

    /// Extends those leases that need no move, and returns their ids.
    async fn keep_alive(&self, holders: &[(&Entry, i64)]) -> Result<Vec<i64>> {
        let term = self.client.term();
        let may_stay = |(entry, ttl): &&(&Entry, i64)| {
            entry.hold().is_some_and(|hold| hold.ttl == *ttl && is_same_term(hold, term))
                && !self.moves.is_pending(entry)
        };
        let staying: Vec<_> = holders.iter().filter(may_stay).map(|(entry, _)| *entry).collect();
        if staying.is_empty() {
            return Ok(Vec::new());
        }

        let leases: Vec<_> = staying.iter().map(|entry| entry.lease).collect();
        let alive = tokio::select! {
            biased;
            alive = self.client.keep_alive(&leases) => alive?,
            () = self.until_overtaken() => return Ok(Vec::new()),
        };

        let confirm = async {
            // A member reports the term of the last entry that it applied, which is out of date
            // after it has caught up from a snapshot. Deleting nothing makes it apply an entry of
            // the current term, and creates no revision. It records that term only after
            // responding, so the term is taken from the read that follows.
            let barrier = self.client.txn(Txn::of([self.keys.nothing().delete()])).await?.header;

            // A keep-alive also succeeds if the key has been deleted.
            let keys: Vec<_> = staying.iter().map(|entry| entry.span()).collect();
            let (header, entries) = self.read_entries(&keys).await?;
            let is_confirmed = |before: &Entry, after: &Entry| {
                header.member_id == barrier.member_id
                    && before.hold().is_some_and(|hold| is_same_term(hold, header.raft_term))
                    && (after.modified, after.lease) == (before.modified, before.lease)
                    && alive.contains(&after.lease)
            };

            let pairs = staying.iter().zip(entries);
            let confirmed = pairs.filter_map(|(before, after)| {
                after.filter(|after| is_confirmed(before, after)).map(|after| after.lease)
            });
            Ok(confirmed.collect())
        };

        // The keep-alives have been sent, so an error no longer means that nothing has changed.
        confirm.await.map_err(|error: lock_core::Error| error.with_effect(Effect::Unknown))
    }

    /// Returns if a read succeeds although a keep-alive from a second earlier has no response.
    ///
    /// A leader that is being defragmented answers no keep-alive, but Raft goes on, and a move
    /// needs nothing else. It takes no more round trips than confirming the keep-alive would.
    async fn until_overtaken(&self) {
        sleep(OVERTAKE_AFTER).await;
        if self.client.read(self.keys.nothing().range()).await.is_err() {
            pending::<()>().await;
        }
    }

    /// Attaches a holder's key to a new lease, unless its present one is among those `kept`. The
    /// key keeps its position, its token and its seat.
    async fn move_unless_kept(
        &self,
        entry: &Entry,
        ttl: i64,
        kept: &[i64],
    ) -> Result<Option<Grant>> {
        let (Some(record), Some(hold)) = (&entry.record, entry.hold()) else { return Ok(None) };
        let grant = hold.grant(entry.modified);
        if kept.contains(&entry.lease) {
            return Ok(Some(grant));
        }

        self.moves.begin(entry, ttl);
        let lease = self.client.grant(ttl).await;
        let lease = lease.inspect_err(|_| self.moves.cancel(entry))?;

        // Rewriting the key changes its revision, so the token can no longer be derived from that.
        let token = Token::Fixed(hold.token.at(entry.modified));
        let hold = Some(Hold { ttl, term: lease.term, token, ..hold });
        let key = entry.span();
        let value = Record { hold, ..record.clone() }.encode();
        let txn = Txn::when([key.was_written_at(entry.modified)], [key.put(value, lease.id)], []);
        let has_moved = self.client.txn(txn).await?.succeeded;

        self.moves.resolve(entry);
        match has_moved {
            true => self.dispose_of(entry).await,
            false => self.client.discard(lease.id),
        }
        Ok(has_moved.then_some(grant))
    }

    async fn read_entries(&self, keys: &[Span]) -> Result<(Header, Vec<Option<Entry>>)> {
        if let [key] = keys {
            let mut response = self.client.read(key.range()).await?;
            return Ok((response.header, vec![response.kvs.pop().map(Entry::new)]));
        }
        // The deletion never runs, but `txn` needs a write.
        let txn = Txn::when([], keys.iter().map(Span::get), [self.keys.nothing().delete()]);
        let response = self.client.txn(txn).await;
        let response = response.map_err(|error| error.with_effect(Effect::NotApplied))?;
        Ok((response.header, response.reads().map(|mut kvs| kvs.pop().map(Entry::new)).collect()))
    }
}

fn is_same_term(hold: Hold, term: u64) -> bool {
    hold.term == term
}

#[async_trait]
impl RenewBatch for Store {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let keys: Vec<_> = claims.iter().map(|claim| self.keys.claim(claim)).collect();
        let (_, entries) = self.read_entries(&keys).await?;
        let mut holders = Vec::new();
        for (claim, entry) in claims.iter().zip(&entries) {
            let entry = entry.as_ref().filter(|entry| entry.holds(claim.mode()));
            holders.push(entry.map(|entry| (entry, seconds(claim.ttl()))));
        }

        let present: Vec<_> = holders.iter().flatten().copied().collect();
        let kept = &self.keep_alive(&present).await?;

        let mut renewals = Vec::new();
        for holder in holders {
            renewals.push(async move {
                let (entry, ttl) = holder?;
                let must_move = !kept.contains(&entry.lease);
                let slots = self.move_slots.current();
                let _slot = if must_move { slots.acquire().await.ok() } else { None };
                // The client renews an unconfirmed claim individually, which reveals the error.
                self.move_unless_kept(entry, ttl, kept).await.ok()?
            });
        }
        Ok(join_all(renewals).await)
    }
}
