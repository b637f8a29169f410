//! A safety failure is final even if the process stalls, and only timing failures are rerun.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::{Attempt, Claim, Mode, ProviderInfo, Release, Renewal, Ttl};
use lock_core::clock::SystemClock;
use lock_core::{FencingToken, Lock, LockProvider, Result};
use lock_memory::MemoryProvider;
use lock_testkit::{CaseReport, Pace, Subject, check_in_detail};

use super::stores::case;

/// Long enough for the runner to notice, but much shorter than the leases involved.
const STALL: Duration = Duration::from_millis(100);

/// What the store does exactly once, over all runs of a case.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Glitch {
    /// It grants a held key to a second owner.
    DoubleGrant,
    /// It grants a permit although all are taken.
    ExtraPermit,
    /// It issues the first fencing token again.
    OldToken,
    /// It lets another owner release the key.
    ForeignRelease,
    /// The same, but it responds with `NotHeld`.
    SilentForeignRelease,
    /// It reports too much remaining time, which is wrong but not unsafe.
    WrongRemainingTime,
    /// It only stalls.
    None,
}

struct Script {
    glitch: Glitch,
    /// How long the process freezes after the first grant.
    stall: Duration,
    glitched: AtomicBool,
    stalled: AtomicBool,
}

/// A memory store that follows a script. It doubles as the lock for one claim.
#[derive(Clone)]
struct Glitchy {
    info: ProviderInfo,
    store: MemoryProvider,
    script: Arc<Script>,
    claim: Option<Claim>,
}

impl Glitchy {
    fn claim(&self) -> &Claim {
        self.claim.as_ref().unwrap()
    }

    fn inner(&self) -> Arc<dyn Lock> {
        self.store.lock(self.claim().clone())
    }

    /// Returns `true` only once, and not while the runner measures the latency.
    fn once(&self, done: &AtomicBool) -> bool {
        !self.claim().key().as_str().contains("latency") && !done.swap(true, Ordering::SeqCst)
    }

    fn glitches(&self, glitch: Glitch) -> bool {
        self.script.glitch == glitch && self.once(&self.script.glitched)
    }
}

/// Blocks both worker threads, so that no timer fires, as `SIGSTOP` would.
async fn freeze(time: Duration) {
    let both = Arc::new(Barrier::new(2));
    let block = move || {
        both.wait();
        std::thread::sleep(time);
    };
    let again = block.clone();
    let one = tokio::spawn(async move { block() });
    let other = tokio::spawn(async move { again() });
    one.await.and(other.await).unwrap();
}

impl LockProvider for Glitchy {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(Self { claim: Some(claim), ..self.clone() })
    }
}

#[async_trait]
impl Lock for Glitchy {
    async fn try_acquire(&self) -> Result<Attempt> {
        let attempt = self.inner().try_acquire().await?;
        let is_permit = matches!(self.claim().mode(), Mode::Permit { .. });
        let overbooking = if is_permit { Glitch::ExtraPermit } else { Glitch::DoubleGrant };
        let first = FencingToken::new(1);
        match attempt {
            Attempt::Held(_) if self.glitches(overbooking) => {
                self.store.expire_now(self.claim().key());
                self.inner().try_acquire().await
            }
            Attempt::Held(_) if self.glitches(Glitch::WrongRemainingTime) => {
                Ok(Attempt::held(Some(Duration::from_hours(24))))
            }
            Attempt::Granted(_) if self.once(&self.script.stalled) => {
                freeze(self.script.stall).await;
                Ok(attempt)
            }
            Attempt::Granted(_) if self.glitches(Glitch::OldToken) => Ok(Attempt::granted(first)),
            _ => Ok(attempt),
        }
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.inner().renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        let release = self.inner().release().await?;
        let key = self.claim().key();
        let found = self.store.as_inspect().unwrap().inspect(key).await?;
        if release == Release::NotHeld && !found.is_free() {
            if self.glitches(Glitch::ForeignRelease) {
                self.store.expire_now(key);
                return Ok(Release::Released);
            } else if self.glitches(Glitch::SilentForeignRelease) {
                self.store.expire_now(key);
            }
        }
        Ok(release)
    }
}

impl std::fmt::Debug for Glitchy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Glitchy")
    }
}

fn run(name: &'static str, glitch: Glitch, stall: Duration) -> CaseReport {
    let glitched = AtomicBool::new(false);
    let stalled = AtomicBool::new(false);
    let script = Arc::new(Script { glitch, stall, glitched, stalled });
    // The runner caches each suite's latency, so every case gets a separate suite name.
    check_in_detail(name, Pace::Real, case(name), move || {
        let store = MemoryProvider::builder().clock(SystemClock).build();
        let info = ProviderInfo::new("glitchy").with_fencing(true).with_semaphores(true);
        let provider = Glitchy { info, store, script: Arc::clone(&script), claim: None };
        async { Subject::new(provider) }
    })
}

/// Asserts that a case fails with this message, both with and without a stall.
fn assert_final(name: &'static str, glitch: Glitch, expected: &str) {
    for stall in [Duration::ZERO, STALL] {
        let CaseReport { result, reruns, .. } = run(name, glitch, stall);
        let Err(panic) = result else {
            panic!("{glitch:?} went unreported with a stall of {stall:?}; reruns: {reruns:?}")
        };
        let message = panic.downcast::<String>().unwrap();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn one_double_grant_is_final() {
    let name = "e1_bl35_one_of_64_racing_owners_takes_over_an_expired_lease";
    assert_final(name, Glitch::DoubleGrant, "two holders");
}

#[test]
fn one_permit_too_many_is_final() {
    assert_final("p1_p3_five_of_32_racing_owners_are_granted", Glitch::ExtraPermit, "two holders");
}

#[test]
fn one_token_that_goes_backwards_is_final() {
    let name = "f1_bf1_tokens_grow_over_grants_releases_and_expiries";
    assert_final(name, Glitch::OldToken, "a fencing token went backwards");
}

#[test]
fn one_release_by_a_non_owner_is_final() {
    let name = "g4_releasing_a_lock_whose_lease_has_ended_says_lost";
    assert_final(name, Glitch::ForeignRelease, "release by a non-owner");
    assert_final(name, Glitch::SilentForeignRelease, "safety violation");
}

#[test]
fn a_failure_that_no_delay_can_explain_is_final() {
    assert_final("e1_one_of_two_owners_is_granted", Glitch::WrongRemainingTime, "guarantee T1");
}

/// The case expects the second owner to find the key held, but the first lease has expired.
#[test]
fn a_stall_that_outlasts_the_lease_is_rerun_and_listed() {
    let name = "e3_bl2_a_stranger_can_neither_renew_nor_release";
    let report = run(name, Glitch::None, Duration::from_secs(6));
    assert_matches!(report.result, Ok(None), "{report:?}");
    assert_eq!(report.reruns.len(), 1, "{report:?}");
    assert!(report.reruns[0].contains("another owner holds the key"), "{report:?}");
}
