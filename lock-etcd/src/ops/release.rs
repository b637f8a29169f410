//! Releases, undos and revocations.

use std::time::{Duration, Instant};

use lock_core::__private::locked;
use lock_core::backend::{Mode, Release, Revoke, async_trait};
use lock_core::{FencingToken, LockKey, Result};

use super::lock::EtcdLock;
use super::store::Store;
use crate::line::{Entry, Line};
use crate::net::Reason;
use crate::net::proto::{Compare, Op, Txn, TxnResponse};
use crate::net::txn::Span;
use crate::record::{self, FORMAT};

/// The TTL of the lease that tombstones share, in seconds.
const TOMBSTONE_TTL: i64 = 120;

/// How long that lease is used for new tombstones, so that each lasts for [`Release::TOMBSTONE`].
const TOMBSTONE_LEASE_USE: Duration = Duration::from_secs(45);

/// Returns the conditions under which a claim holds its lock in this mode.
pub(super) fn is_held(claim: &Span, mode: Mode) -> [Compare; 2] {
    claim.starts_with(&format!("{} held", record::tag(mode)))
}

impl EtcdLock {
    pub(super) async fn leave(&self) -> Result<Release> {
        let store = &self.store;
        let key = &self.key;
        store.waiters.unsubscribe(&self.line, key);
        // A transaction without a put is accepted even if the quota is full.
        let is_held = is_held(key, self.claim.mode());
        let response = store.client.txn(Txn::when(is_held, [key.get(), key.delete()], [])).await?;
        if !response.succeeded {
            return self.undo().await;
        }
        store.discard_strays(key);
        if let Some(own) = response.read().pop() {
            store.dispose_of(&Entry::new(own)).await;
        }
        Ok(Release::Released)
    }

    /// Leaves a tombstone, and removes the claim if it is waiting or has only just been granted.
    async fn undo(&self) -> Result<Release> {
        let store = &self.store;
        let key = &self.key;
        let txn = |tombstone: Option<Op>| {
            let remove = [self.line.get(), key.delete()].into_iter().chain(tombstone.clone());
            Txn::when(key.starts_with(FORMAT), remove, tombstone)
        };
        let response = store.bury(key, txn).await?;
        store.discard_strays(key);
        let line = Line::new(&self.line, response.header.revision, response.read());
        let Some(index) = line.position(key) else { return Ok(Release::NotHeld) };
        store.dispose_of(&line.entries[index]).await;
        let was_granted = line.holders().any(|holder| holder.key == key.start);
        Ok(if was_granted { Release::Released } else { Release::NotHeld })
    }
}

impl Store {
    /// Makes sure that no earlier copy of a claim's acquisition can still take effect.
    pub(super) fn discard_strays(&self, claim: &Span) {
        self.strays.take(claim).into_iter().for_each(|lease| self.client.discard(lease));
    }

    /// Runs a transaction that includes the write of a claim's tombstone.
    ///
    /// If the quota is full, it runs without that write. etcd then rejects late acquisitions too.
    async fn bury(&self, claim: &Span, txn: impl Fn(Option<Op>) -> Txn) -> Result<TxnResponse> {
        let tombstone = self.keys.tombstone(claim);
        let write = || async {
            let lease = self.tombstone_lease().await?;
            self.client.txn(txn(Some(tombstone.put("", lease)))).await
        };

        let mut result = write().await;
        // The cluster has lost the lease, or this machine was suspended.
        if result.as_ref().err().and_then(Reason::of) == Some(Reason::NoLease) {
            *locked(&self.tombstone_lease) = None;
            result = write().await;
        }
        if result.as_ref().err().and_then(Reason::of) == Some(Reason::NoSpace) {
            return self.client.txn(txn(None)).await;
        }
        result
    }

    async fn tombstone_lease(&self) -> Result<i64> {
        let known = *locked(&self.tombstone_lease);
        if let Some((lease, _)) = known.filter(|(_, since)| since.elapsed() < TOMBSTONE_LEASE_USE) {
            return Ok(lease);
        }
        let since = Instant::now();
        let lease = self.client.grant(TOMBSTONE_TTL).await?.id;
        *locked(&self.tombstone_lease) = Some((lease, since));
        Ok(lease)
    }
}

#[async_trait]
impl Revoke for Store {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        let has_token = |entry: &Entry| {
            entry.hold().is_some_and(|hold| hold.token.at(entry.modified) == fencing.as_u64())
        };

        // The comparison fails if the holder has just moved to another lease.
        loop {
            let line = self.read_line(&self.keys.line(key)).await?;
            let Some(entry) = line.entries.into_iter().find(has_token) else {
                return Ok(Release::NotHeld);
            };

            let claim = entry.span();
            let txn = |tombstone: Option<Op>| {
                let remove = [claim.delete()].into_iter().chain(tombstone);
                Txn::when([claim.was_written_at(entry.modified)], remove, [])
            };
            if self.bury(&claim, txn).await?.succeeded {
                self.dispose_of(&entry).await;
                return Ok(Release::Released);
            }
        }
    }
}
