//! Mutants of the reference store that alter a TTL, a token or some bytes on only one path.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{
    Batch, BatchOperation, BatchResponse, Claim, Grant, List, Mode, Page, ProviderInfo, Release,
    RenewBatch, Revoke, Ttl, ValueWrite, Values, async_trait,
};
use lock_core::{
    FencedValue, FencingToken, Holder, Lock, LockKey, LockProvider, Metadata, Result,
    ValueSnapshot, ValueVersion, forward,
};
use lock_memory::MemoryProvider;
use lock_testkit::{Outcome, Pace, Subject, check};

use super::verdict::{Verdict, run_mutant};
use super::{assert_caught, case};
use crate::PACE;

const TTLS: &str = "t1_bl11_no_part_of_a_ttl_is_lost_whatever_granted_it";
const NOTES: &str = "i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it";
const METADATA: &str = "i1_bl5_metadata_comes_back_byte_for_byte";
const VALUES: &str = "v1_any_bytes_round_trip";
const REVOCATION: &str = "a1_a_revocation_ends_the_grant_with_its_token_alone";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    BatchedGrantHasWholeSeconds,
    BatchedRenewalHasWholeSeconds,
    BatchedGrantNormalizesLineEnds,
    ReadersMetadataBecomesANumber,
    ListingTrimsMetadata,
    FirstValueIsPrintedAsJson,
    RevocationMatchesAPrefix,
    ValueTtlWrapsAt32Bits,
}

/// Each bug that any pace can show, with the case that catches it.
const BUGS: [(Bug, &str); 7] = [
    (Bug::BatchedGrantHasWholeSeconds, TTLS),
    (Bug::BatchedRenewalHasWholeSeconds, TTLS),
    (Bug::BatchedGrantNormalizesLineEnds, NOTES),
    (Bug::ReadersMetadataBecomesANumber, METADATA),
    (Bug::ListingTrimsMetadata, METADATA),
    (Bug::FirstValueIsPrintedAsJson, VALUES),
    (Bug::RevocationMatchesAPrefix, REVOCATION),
];

fn subject(bug: Option<Bug>) -> Subject {
    Subject::new(Mutant { store: MemoryProvider::new(), bug })
}

#[derive(Debug)]
struct Mutant {
    store: MemoryProvider,
    bug: Option<Bug>,
}

impl Mutant {
    /// Rewrites bytes that are text, if the store has this bug.
    fn rewrite(&self, bug: Bug, bytes: &[u8], change: fn(&str) -> String) -> Vec<u8> {
        let text = str::from_utf8(bytes).ok().filter(|_| self.bug == Some(bug));
        text.map_or_else(|| bytes.to_vec(), |text| change(text).into())
    }

    fn rewrite_metadata(&self, bug: Bug, claim: Claim, change: fn(&str) -> String) -> Claim {
        let bytes = self.rewrite(bug, claim.metadata().as_bytes(), change);
        claim.with_metadata(Metadata::new(bytes).unwrap())
    }

    /// Rounds a TTL down to seconds, if the store has this bug.
    fn round(&self, bug: Bug, claim: &Claim) -> Claim {
        let seconds = Duration::from_secs(claim.ttl().as_duration().as_secs().max(1));
        let ttl = if self.bug == Some(bug) { Ttl::new(seconds).unwrap() } else { claim.ttl() };
        claim.clone().with_ttl(ttl)
    }
}

impl LockProvider for Mutant {
    fn info(&self) -> &ProviderInfo {
        self.store.info()
    }

    fn lock(&self, mut claim: Claim) -> Arc<dyn Lock> {
        if claim.mode() == Mode::Shared {
            claim = self.rewrite_metadata(Bug::ReadersMetadataBecomesANumber, claim, |text| {
                text.parse::<u64>().map_or_else(|_| text.to_owned(), |number| number.to_string())
            });
        }
        self.store.lock(claim)
    }

    forward!(|this| this.store => intercept Batch, List, RenewBatch, Revoke, Values);
    forward!(|this| this.store => Inspect);
}

#[async_trait]
impl RenewBatch for Mutant {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let claims = claims.iter().map(|it| self.round(Bug::BatchedRenewalHasWholeSeconds, it));
        self.store.as_renew_batch().unwrap().renew_batch(&Vec::from_iter(claims)).await
    }
}

#[async_trait]
impl Batch for Mutant {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        let batch = Vec::from_iter(batch.iter().map(|operation| {
            let claim = self.round(Bug::BatchedGrantHasWholeSeconds, operation.claim());
            let bug = Bug::BatchedGrantNormalizesLineEnds;
            operation.with_claim(self.rewrite_metadata(bug, claim, |it| it.replace("\r\n", "\n")))
        }));
        self.store.as_batch().unwrap().apply_batch(&batch).await
    }
}

#[async_trait]
impl List for Mutant {
    async fn list(&self, prefix: &str, token: Option<&str>) -> Result<Page> {
        let trimmed = |holder: &Holder| {
            let bytes = holder.metadata().as_bytes();
            let bytes = self.rewrite(Bug::ListingTrimsMetadata, bytes, |it| it.trim().to_owned());
            holder.clone().with_metadata(Metadata::new(bytes).unwrap())
        };

        let mut page = self.store.as_list().unwrap().list(prefix, token).await?;
        for (_, occupancy) in &mut page.held {
            *occupancy = occupancy.holders().iter().map(trimmed).collect();
        }
        Ok(page)
    }
}

#[async_trait]
impl Revoke for Mutant {
    async fn revoke(&self, key: &LockKey, mut token: FencingToken) -> Result<Release> {
        let occupancy = self.store.as_inspect().unwrap().inspect(key).await?;
        if let Some(stored) = occupancy.holder().and_then(Holder::fencing)
            && self.bug == Some(Bug::RevocationMatchesAPrefix)
            && stored.as_u64().to_string().starts_with(&token.as_u64().to_string())
        {
            token = stored;
        }
        self.store.as_revoke().unwrap().revoke(key, token).await
    }
}

#[async_trait]
impl Values for Mutant {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        self.store.as_values().unwrap().read_value(key).await
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        mut ttl: Ttl,
    ) -> Result<ValueWrite> {
        let mut new = new.clone();
        if expected.is_none() {
            let bug = Bug::FirstValueIsPrintedAsJson;
            let bytes = self.rewrite(bug, &new.bytes, |it| it.replace("\": ", "\":"));
            new = FencedValue::new(new.version, bytes);
        }
        if self.bug == Some(Bug::ValueTtlWrapsAt32Bits) {
            let millis = ttl.as_duration().as_millis() % (1 << 32);
            ttl = Ttl::new(Duration::from_millis(millis.try_into().unwrap()))?;
        }
        self.store.as_values().unwrap().swap_value(key, expected, &new, ttl).await
    }
}

/// Covers A1, I1, T1, V1.
#[test]
fn catches_every_path_mutant_but_not_the_unmutated_store() {
    for (bug, name) in BUGS {
        assert_caught(bug, name, subject);
        let outcome = check("paths", PACE, case(name), || async { subject(None) });
        assert_matches!(outcome, Ok(Outcome::Shown), "{name}");
    }
}

/// Covers V3.
#[test]
fn catches_a_ttl_that_wraps_even_in_real_time() {
    let case = case("v3_a_value_lasts_for_all_of_its_ttl");
    let verdict = run_mutant(Pace::Real, case, Bug::ValueTtlWrapsAt32Bits, subject);
    assert_matches!(verdict, Some((Verdict::Assertion, _)));
}
