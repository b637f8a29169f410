//! Mutants of the reference store, each with one bug in batches of acquisitions and releases.

use std::assert_matches;
use std::sync::{Arc, Mutex};

use lock_core::backend::{
    Attempt, Batch, BatchOperation, BatchResponse, Claim, Grant, ProviderInfo, RenewBatch, Renewal,
    async_trait,
};
use lock_core::clock::SystemClock;
use lock_core::{Lock, LockProvider, Metadata, OwnerToken, Result, forward};
use lock_memory::MemoryProvider;
use lock_testkit::{Outcome, Pace, Subject, cases, check};

use super::assert_caught;
use crate::PACE;

const RESULTS: &str = "t4_e1_e3_f1_each_operation_of_a_batch_has_its_own_result";
const LEASES: &str = "t4_t1_each_grant_of_a_batch_gets_its_own_lease";
const REPEATED: &str = "t4_e2_e3_a_repeated_batch_changes_nothing";
const LATE: &str = "t4_u1_a_late_batch_does_not_grant_an_undone_member";
const TWICE: &str = "t4_e1_a_key_can_appear_twice_in_a_batch";
const QUEUE: &str = "t4_m3_a_batch_respects_the_queue";
const CLIENT: &str = "t4_g5_u1_faults_and_cancellations_leave_no_coalesced_key_locked";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    ResultsAreReversed,
    ResultsAreSortedByKey,
    OneSkipHidesAllResults,
    OneHeldKeyIsReportedForAll,
    StopsAtTheFirstSkip,
    SkipsAreOmitted,
    ReleasesForAnyOwner,
    AllGetTheFirstTtl,
    DropsTheMetadata,
    CopyShortensTheLease,
    CopyIssuesANewToken,
    CopyReleasesTheNextHolder,
    IgnoresTombstones,
    ReadsAllKeysBeforeWriting,
    ReleasesRunFirst,
    ConfirmsWithoutServingTheQueue,
}

/// Each bug, with the cases that catch it.
const BUGS: &[(Bug, &[&str])] = &[
    (Bug::ResultsAreReversed, &[RESULTS]),
    (Bug::ResultsAreSortedByKey, &[RESULTS]),
    (Bug::OneSkipHidesAllResults, &[RESULTS]),
    (Bug::OneHeldKeyIsReportedForAll, &[RESULTS]),
    (Bug::StopsAtTheFirstSkip, &[RESULTS]),
    (Bug::SkipsAreOmitted, &[RESULTS]),
    (Bug::ReleasesForAnyOwner, &[RESULTS]),
    (Bug::AllGetTheFirstTtl, &[LEASES]),
    (Bug::DropsTheMetadata, &[LEASES]),
    (Bug::CopyShortensTheLease, &[LEASES]),
    (Bug::CopyIssuesANewToken, &[REPEATED]),
    (Bug::CopyReleasesTheNextHolder, &[REPEATED]),
    (Bug::IgnoresTombstones, &[LATE, CLIENT]),
    (Bug::ReadsAllKeysBeforeWriting, &[TWICE]),
    (Bug::ReleasesRunFirst, &[TWICE]),
    (Bug::ConfirmsWithoutServingTheQueue, &[QUEUE]),
];

pub(crate) fn subject(bug: Option<Bug>) -> Subject {
    Subject::new(Mutant { store: MemoryProvider::new(), bug, last: Mutex::default() })
}

#[derive(Debug)]
struct Mutant {
    store: MemoryProvider,
    bug: Option<Bug>,
    /// The most recent batch.
    last: Mutex<Vec<BatchOperation>>,
}

impl LockProvider for Mutant {
    fn info(&self) -> &ProviderInfo {
        self.store.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.store.lock(claim)
    }

    forward!(|this| this.store => Inspect, RenewBatch);
    forward!(|this| this.store => intercept Batch);
}

impl Mutant {
    /// Ends the lease on a claim's key, whichever owner has it, and returns whether there was one.
    async fn evict(&self, claim: &Claim) -> Result<bool> {
        let found = self.store.as_inspect().unwrap().inspect(claim.key()).await?;
        let Some(token) = found.holder().and_then(|one| one.fencing()) else { return Ok(false) };
        self.store.as_revoke().unwrap().revoke(claim.key(), token).await.map(|_| true)
    }

    async fn acquire(
        &self,
        claim: &Claim,
        first: &Claim,
        is_copy: bool,
    ) -> Result<Option<BatchResponse>> {
        let mut claim = claim.clone();
        match self.bug {
            Some(Bug::AllGetTheFirstTtl) => claim = claim.with_ttl(first.ttl()),
            Some(Bug::DropsTheMetadata) => claim = claim.with_metadata(Metadata::default()),
            Some(Bug::CopyShortensTheLease) if is_copy => {
                let _: Renewal = self.store.lock(claim.clone()).renew(claim.ttl()).await?;
            }
            Some(Bug::CopyIssuesANewToken) if is_copy => {
                let _ = self.store.lock(claim.clone()).release().await?;
            }
            _ => {}
        }
        let mut attempt = self.store.lock(claim.clone()).try_acquire().await?;
        if attempt == Attempt::Undone && self.bug == Some(Bug::IgnoresTombstones) {
            // The store would reject this owner, so another one stands in for it.
            let stand_in = Claim::new(claim.key().clone(), OwnerToken::mint()?, claim.ttl());
            attempt = self.store.lock(stand_in).try_acquire().await?;
        }
        Ok(match attempt {
            Attempt::Granted(grant) => Some(BatchResponse::Granted(grant)),
            Attempt::Held(busy) => Some(BatchResponse::Held(busy)),
            Attempt::Undone => None,
        })
    }

    async fn release(&self, claim: &Claim, is_copy: bool) -> Result<Option<BatchResponse>> {
        match self.bug {
            Some(Bug::ReleasesForAnyOwner) => drop(self.evict(claim).await?),
            Some(Bug::CopyReleasesTheNextHolder) if is_copy => drop(self.evict(claim).await?),
            Some(Bug::ConfirmsWithoutServingTheQueue) => {
                let found = self.store.as_inspect().unwrap().inspect(claim.key()).await?;
                if found.waiting() > Some(0) {
                    return Ok(Some(BatchResponse::Released));
                }
            }
            _ => {}
        }
        Ok(self.store.apply_batch(&[BatchOperation::Release(claim.clone())]).await?[0])
    }
}

#[async_trait]
impl RenewBatch for Mutant {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        self.store.renew_batch(claims).await
    }
}

#[async_trait]
impl Batch for Mutant {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        let is_copy = std::mem::replace(&mut *self.last.lock().unwrap(), batch.to_vec()) == batch;
        let mut order: Vec<_> = batch.iter().enumerate().collect();
        match self.bug {
            Some(Bug::ResultsAreSortedByKey) => {
                order.sort_by_key(|(_, one)| one.claim().key().as_str());
                order.iter_mut().enumerate().for_each(|(at, (index, _))| *index = at);
            }
            Some(Bug::ReleasesRunFirst) => {
                order.sort_by_key(|(_, one)| matches!(one, BatchOperation::Acquire(_)));
            }
            _ => {}
        }
        let mut results = vec![None; batch.len()];
        for (index, operation) in order {
            results[index] = match operation {
                BatchOperation::Acquire(claim) => {
                    self.acquire(claim, batch[0].claim(), is_copy).await?
                }
                BatchOperation::Release(claim) => self.release(claim, is_copy).await?,
            };
            match self.bug {
                Some(Bug::StopsAtTheFirstSkip) if results[index].is_none() => break,
                Some(Bug::ReadsAllKeysBeforeWriting) => {
                    let key = operation.claim().key();
                    let first = batch.iter().position(|one| one.claim().key() == key).unwrap();
                    results[index] = results[first];
                }
                _ => {}
            }
        }
        let held = results.iter().copied().find(|one| matches!(one, Some(BatchResponse::Held(_))));
        match (self.bug, held) {
            (Some(Bug::ResultsAreReversed), _) => results.reverse(),
            (Some(Bug::OneSkipHidesAllResults), _) if results.contains(&None) => results.fill(None),
            (Some(Bug::OneHeldKeyIsReportedForAll), Some(held)) => results.fill(held),
            (Some(Bug::SkipsAreOmitted), _) => results.retain(Option::is_some),
            _ => {}
        }
        Ok(results)
    }
}

/// Covers T4.
#[test]
fn catches_every_coalescing_mutant() {
    for &(bug, cases) in BUGS {
        cases.iter().for_each(|case| assert_caught(bug, case, subject));
    }
}

/// Covers T4.
#[test]
fn unmutated_store_passes_the_coalescing_cases() {
    for case in cases::all().into_iter().filter(|case| case.name.starts_with("t4_")) {
        let outcome = check("coalescing", PACE, case, || async { subject(None) });
        assert_matches!(outcome, Ok(Outcome::Shown), "{case:?}");
    }
}

/// The safety monitor, which runs only in real time, sees both grants of the key.
///
/// Covers T4, E1.
#[test]
fn monitor_reports_a_double_grant_in_a_batch() {
    let subject = || async {
        let store = MemoryProvider::builder().clock(SystemClock).build();
        let bug = Some(Bug::ReadsAllKeysBeforeWriting);
        Subject::new(Mutant { store, bug, last: Mutex::default() })
    };
    let panic = check("monitored batches", Pace::Real, super::case(TWICE), subject).unwrap_err();
    let message = panic.downcast::<String>().unwrap();
    assert!(message.contains("two holders"), "{message}");
}
