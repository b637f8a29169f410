//! The reference store with one flaw in its batches of renewals.

use std::sync::{Arc, Mutex};

use lock_core::backend::{
    Attempt, Claim, Grant, Mode, ProviderInfo, RenewBatch, Renewal, Ttl, async_trait,
};
use lock_core::{Lock, LockProvider, Result};
use lock_memory::MemoryProvider;
use lock_testkit::{Subject, cases, check};

use super::assert_caught;
use crate::PACE;

const ANSWERS: &str = "t3_each_claim_of_a_batch_has_its_own_answer";
const TTLS: &str = "t3_t2_each_lease_of_a_batch_gets_its_own_ttl";
const HOLDER: &str = "t3_e3_m4_a_batch_renews_only_for_the_holder";
const ONE_KEY: &str = "t3_m2_holders_of_one_key_can_share_a_batch";
const REPEATED: &str = "t3_t2_a_repeated_batch_adds_nothing_and_brings_nothing_back";
const RACE: &str = "t3_bw5_a_batch_that_races_a_release_changes_nothing";
const CLIENT: &str = "t3_g2_one_loss_among_many_renewed_locks_is_reported";

macro_rules! flaws {
    ($($flaw:ident => $case:expr,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Flaw { $($flaw),* }

        /// Each flaw, with a case that finds it.
        const FLAWS: &[(Flaw, &str)] = &[$((Flaw::$flaw, $case)),*];
    };
}

flaws! {
    OneFailureIsTakenForAll => ANSWERS,
    OneSuccessIsTakenForAll => ANSWERS,
    StopsAtTheFirstFailure => ANSWERS,
    AnswersAreReversed => ANSWERS,
    AnswersAreInTheOrderOfKeys => ANSWERS,
    FailuresHaveNoAnswer => ANSWERS,
    SeatsAreLeftOut => ANSWERS,
    AllGetTheFirstTtl => TTLS,
    NeverShortens => TTLS,
    IsNotCommitted => TTLS,
    WritesOnlyTheFirst => CLIENT,
    IgnoresTheMode => HOLDER,
    WritesEachKeyOnce => ONE_KEY,
    CopyGetsTheFirstAnswers => REPEATED,
    CopyAddsTime => REPEATED,
    CopyAcquiresAgain => REPEATED,
    WritesBackWhatItHasRead => RACE,
}

pub(crate) fn flaws() -> Vec<(&'static str, Flaw)> {
    FLAWS.iter().map(|(flaw, case)| (super::law_of(case), *flaw)).collect()
}

pub(crate) fn subject(flaw: Option<Flaw>) -> Subject {
    Subject::new(Flawed { store: MemoryProvider::new(), flaw, last: Mutex::default() })
}

#[derive(Debug)]
struct Flawed {
    store: MemoryProvider,
    flaw: Option<Flaw>,
    /// The last batch, and its answers.
    last: Mutex<(Vec<Claim>, Vec<Option<Grant>>)>,
}

impl LockProvider for Flawed {
    fn info(&self) -> &ProviderInfo {
        self.store.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.store.lock(claim)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(self)
    }
}

impl Flawed {
    /// Returns the time that a lease has left.
    async fn left(&self, claim: &Claim) -> Option<Ttl> {
        let found = self.store.as_inspect()?.inspect(claim.key()).await.ok()?;
        let owner = claim.owner_token().fingerprint();
        Ttl::new(found.holders().iter().find(|one| one.owner() == owner)?.remaining()?).ok()
    }

    /// Renews a claim that comes behind those in `before`.
    async fn renew(&self, claim: &Claim, before: &[Claim], is_copy: bool) -> Result<Option<Grant>> {
        let left = self.left(claim).await.unwrap_or(Ttl::MIN);
        let (mut ttl, mut lock) = (claim.ttl(), self.store.lock(claim.clone()));
        match self.flaw {
            Some(Flaw::AllGetTheFirstTtl) => ttl = before.first().unwrap_or(claim).ttl(),
            Some(Flaw::NeverShortens) => ttl = ttl.max(left),
            Some(Flaw::IsNotCommitted) => ttl = left,
            Some(Flaw::WritesOnlyTheFirst) if !before.is_empty() => ttl = left,
            Some(Flaw::WritesEachKeyOnce) if before.iter().any(|one| one.key() == claim.key()) => {
                ttl = left;
            }
            Some(Flaw::IgnoresTheMode) => {
                lock = self.store.lock(claim.clone().with_mode(Mode::Exclusive));
            }
            Some(Flaw::CopyAddsTime) if is_copy => {
                ttl = Ttl::new(ttl.as_duration() + left.as_duration())?;
            }
            Some(Flaw::CopyAcquiresAgain) if is_copy => {
                let _: Attempt = lock.try_acquire().await?;
            }
            _ => {}
        }
        Ok(match lock.renew(ttl).await? {
            Renewal::Renewed(grant) => Some(grant),
            Renewal::Lost => None,
        })
    }
}

#[async_trait]
impl RenewBatch for Flawed {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let (last, last_answers) = self.last.lock().unwrap().clone();
        let (is_copy, mut claims, mut answers) = (last == claims, claims.to_vec(), Vec::new());
        if self.flaw == Some(Flaw::AnswersAreInTheOrderOfKeys) {
            claims.sort_by_key(|claim| claim.key().to_string());
        }
        for (place, claim) in claims.iter().enumerate() {
            answers.push(self.renew(claim, &claims[..place], is_copy).await?);
        }
        let failure = answers.iter().position(Option::is_none);
        let success = answers.iter().copied().flatten().next();
        match self.flaw {
            Some(Flaw::OneFailureIsTakenForAll) if failure.is_some() => answers.fill(None),
            Some(Flaw::OneSuccessIsTakenForAll) => {
                answers.iter_mut().for_each(|answer| *answer = answer.or(success));
            }
            Some(Flaw::StopsAtTheFirstFailure) => {
                answers[failure.unwrap_or(claims.len())..].fill(None);
            }
            Some(Flaw::AnswersAreReversed) => answers.reverse(),
            Some(Flaw::FailuresHaveNoAnswer) => answers.retain(Option::is_some),
            Some(Flaw::SeatsAreLeftOut) => {
                answers.iter_mut().flatten().for_each(|grant| *grant = Grant::new(grant.fencing));
            }
            Some(Flaw::CopyGetsTheFirstAnswers) if is_copy => answers = last_answers,
            Some(Flaw::WritesBackWhatItHasRead) => {
                tokio::task::yield_now().await;
                for (claim, _) in claims.iter().zip(&answers).filter(|(_, one)| one.is_some()) {
                    let _: Attempt = self.store.lock(claim.clone()).try_acquire().await?;
                }
            }
            _ => {}
        }
        *self.last.lock().unwrap() = (claims, answers.clone());
        Ok(answers)
    }
}

#[test]
fn t3_every_flaw_of_batches_is_found() {
    for &(flaw, case) in FLAWS {
        assert_caught(flaw, case, subject);
    }
}

#[test]
fn t3_without_a_flaw_the_same_store_passes() {
    for case in cases::all().into_iter().filter(|case| case.name.starts_with("t3_")) {
        assert!(check("batches", PACE, case, || async { subject(None) }).is_ok(), "{case:?}");
    }
}
