//! Acquiring or releasing many locks in one transaction.
//!
//! A transaction has the conditions of all its members, so one key that is not as expected fails
//! it. Its response then shows which keys those are, and it is sent once more without them if there
//! is time. Nested transactions would avoid that, but older etcd releases check neither permissions
//! nor the quota for them.
//!
//! Every claim still has its own lease, and etcd has no request that grants several.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lock_core::__private::has_time_for;
use lock_core::Result;
use lock_core::backend::{Batch, BatchOperation, BatchResponse, Claim, Effect, Mode, async_trait};

use super::release::is_held;
use super::store::{Spare, Store, new_hold, seconds};
use crate::line::Entry;
use crate::net::Reason;
use crate::net::proto::Txn;
use crate::net::txn::Span;
use crate::record::{Record, Token};

/// A member needs two conditions, the base needs one, and etcd allows 128 by default.
const MAX_MEMBERS: usize = 32;

/// How often a transaction is sent before its members are left to be sent individually.
const ROUNDS: usize = 2;

struct Member<'a> {
    /// Its position in the batch.
    index: usize,
    claim: &'a Claim,
    line: Span,
    key: Span,
}

/// The operations that a transaction has confirmed, by their position in the batch.
type Confirmed = Vec<(usize, BatchResponse)>;

#[async_trait]
impl Batch for Store {
    async fn apply_batch(
        &self,
        operations: &[BatchOperation],
    ) -> Result<Vec<Option<BatchResponse>>> {
        // A batch takes only the first operation on each key, and only if it is exclusive.
        let mut acquisitions = Vec::new();
        let mut releases = Vec::new();
        let mut seen = HashSet::new();
        for (index, operation) in operations.iter().enumerate() {
            let claim = operation.claim();
            if !seen.insert(claim.key()) || claim.mode() != Mode::Exclusive {
                continue;
            }

            let line = self.keys.line(claim.key());
            let key = self.keys.claim(claim);
            let member = Member { index, claim, line, key };
            match operation {
                BatchOperation::Acquire(_) if self.busy.contains(&member.line) => {}
                BatchOperation::Acquire(_) => acquisitions.push(member),
                BatchOperation::Release(_) => releases.push(member),
            }
        }
        let (acquired, released) = tokio::join!(
            join_all(acquisitions.chunks(MAX_MEMBERS).map(|some| self.acquire_together(some))),
            join_all(releases.chunks(MAX_MEMBERS).map(|some| self.release_together(some))),
        );

        let is_split = acquired.len() + released.len() > 1;
        let mut responses = vec![None; operations.len()];
        for result in acquired.into_iter().chain(released) {
            match result {
                Ok(confirmed) => {
                    for (index, response) in confirmed {
                        responses[index] = Some(response);
                    }
                }
                // A full quota, for example, rejects new leases but not the releases.
                Err(error) if is_split && error.effect() == Effect::NotApplied => {}
                Err(error) => return Err(error),
            }
        }
        Ok(responses)
    }

    /// A release takes one round trip, and should not wait for the two of an acquisition.
    fn has_slow_grants(&self) -> bool {
        true
    }
}

impl Store {
    async fn acquire_together(&self, members: &[Member<'_>]) -> Result<Confirmed> {
        // The revision matters only if the base has to be created.
        let (mut stored_base, mut revision) = match self.base() {
            Some(base) => (Some(base), 0),
            None => self.prepare().await.map(|header| (self.base(), header.revision))?,
        };

        // Each member gets its own lease, which is revoked unless a write uses it.
        let grants = members.iter().map(|member| async move {
            let lease = self.client.grant(seconds(member.claim.ttl())).await?;
            Ok((member, lease, Spare::new(self, Some(lease))))
        });
        let mut left = join_all(grants).await.into_iter().collect::<Result<Vec<_>>>()?;

        let mut took = Duration::ZERO;
        for _ in 0..ROUNDS {
            if left.is_empty() || !has_time_for(took) {
                break;
            }

            let began = Instant::now();
            let (base, mut txn) = self.on_base(stored_base, revision);
            txn.failure.push(self.keys.base().get());
            let mut claims = Vec::new();
            for (Member { claim, line, key, .. }, lease, spare) in &mut left {
                let tombstone = self.keys.tombstone(key);
                let record =
                    Record::new(claim, Mode::Exclusive, Some(new_hold(*lease, Token::Base(base))));
                txn.compare.extend([line.is_absent(), tombstone.is_absent()]);
                txn.success.push(key.put(record.encode(), lease.id));
                txn.failure.extend([line.get_first(), tombstone.get()]);
                claims.push((key, *lease));
                spare.lease = None;
            }

            let response = match self.attach(&claims, txn).await {
                // One member's lease has expired or been revoked, which must not fail the others.
                Err(error) if Reason::of(&error) == Some(Reason::NoLease) => break,
                response => response?,
            };
            took = began.elapsed();
            revision = response.header.revision;

            if response.succeeded {
                self.set_base(Some(base));
                let granted = BatchResponse::Granted(Token::Base(base).grant(revision));
                return Ok(left.iter().map(|(one, ..)| (one.index, granted)).collect());
            }

            // Nothing was written, so the leases are spare again.
            for (_, lease, spare) in &mut left {
                spare.lease = Some(*lease);
            }

            // The reads show which members can try again. They return the base, and then each
            // member's line and tombstone.
            let mut reads = response.reads();
            stored_base = self.learn_base(reads.next().unwrap_or_default().first())?;
            left.retain(|(member, ..)| {
                let is_busy = reads.next().is_none_or(|line| !line.is_empty());
                let is_undone = reads.next().is_none_or(|tombstone| !tombstone.is_empty());
                self.busy.set(&member.line, is_busy);
                !is_busy && !is_undone
            });
        }
        Ok(Vec::new())
    }

    async fn release_together(&self, members: &[Member<'_>]) -> Result<Confirmed> {
        let mut left: Vec<_> = members.iter().collect();
        let mut took = Duration::ZERO;

        for _ in 0..ROUNDS {
            if left.is_empty() || !has_time_for(took) {
                break;
            }

            let began = Instant::now();
            let keys = || left.iter().map(|member| &member.key);
            let txn = Txn::when(
                keys().flat_map(|key| is_held(key, Mode::Exclusive)),
                keys().flat_map(|key| [key.get(), key.delete()]),
                keys().map(Span::get),
            );
            let response = self.client.txn(txn).await?;
            took = began.elapsed();

            let has_succeeded = response.succeeded;
            let mut entries = response.reads().map(|mut keys| keys.pop().map(Entry::new));
            if has_succeeded {
                for Member { line, key, .. } in &left {
                    self.waiters.unsubscribe(line, key);
                    self.discard_strays(key);
                }
                join_all(entries.flatten().map(async |entry| self.dispose_of(&entry).await)).await;
                return Ok(left.iter().map(|one| (one.index, BatchResponse::Released)).collect());
            }

            // Try again with only the members that still hold their locks.
            left.retain(|_| entries.next().flatten().is_some_and(|own| own.holds(Mode::Exclusive)));
        }
        Ok(Vec::new())
    }
}
