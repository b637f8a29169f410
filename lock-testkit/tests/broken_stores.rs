//! Checks that each group of cases in the client suite catches a store with an injected bug.

#![cfg(unix)]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

use std::sync::Arc;

use lock_core::backend::{
    Attempt, Claim, Mode, ProviderFactory, ProviderInfo, ProviderUrl, Release, Renewal, Ttl,
    async_trait,
};
use lock_core::{Lock, LockProvider, Result};
use lock_memory::MemoryProvider;
use lock_testkit::client::check;
use lock_testkit::{ClientSubject, Outcome, Pace};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    /// Confirms renewals without extending the lease.
    IgnoresRenewals,
    /// Grants shared locks on a key that is held exclusively.
    AdmitsEveryReader,
}

#[derive(Debug)]
struct Broken(MemoryProvider, Bug);

impl LockProvider for Broken {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        match self.1 {
            Bug::IgnoresRenewals => Arc::new(NeverRenewed(self.0.lock(claim))),
            Bug::AdmitsEveryReader if claim.mode() == Mode::Shared => {
                MemoryProvider::new().lock(claim)
            }
            _ => self.0.lock(claim),
        }
    }
}

#[derive(Debug)]
struct NeverRenewed(Arc<dyn Lock>);

#[async_trait]
impl Lock for NeverRenewed {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.0.try_acquire().await
    }

    async fn renew(&self, _: Ttl) -> Result<Renewal> {
        Ok(Renewal::renewed(None))
    }

    async fn release(&self) -> Result<Release> {
        self.0.release().await
    }
}

/// Gives each process a separate store.
#[derive(Debug)]
struct Unshared;

#[async_trait]
impl ProviderFactory for Unshared {
    fn schemes(&self) -> &[&str] {
        &["unshared"]
    }

    async fn connect(&self, _: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        Ok(Arc::new(MemoryProvider::new()))
    }
}

fn subject(bug: Bug) -> ClientSubject<MemoryProvider> {
    ClientSubject::new(
        async || MemoryProvider::new(),
        async move |store| Ok(Broken(store.clone(), bug)),
    )
}

#[track_caller]
fn assert_fails(outcome: std::thread::Result<Outcome>, expected: &str) {
    let panic = outcome.expect_err("the case should fail");
    let literal = panic.downcast_ref::<&str>().copied();
    let message = literal.or(panic.downcast_ref::<String>().map(String::as_str)).unwrap();
    assert!(message.contains(expected), "{message}");
}

fn assert_catches(case: &'static str, bug: Bug, expected: &str) {
    assert_eq!(check("", Pace::Paused, case, subject(Bug::None)).unwrap(), Outcome::Shown);
    assert_fails(check("", Pace::Paused, case, subject(bug)), expected);
}

#[test]
fn a_store_that_ignores_renewals_fails() {
    assert_catches("many_renewed_locks_are_kept", Bug::IgnoresRenewals, "were not kept");
}

#[test]
fn a_store_that_admits_every_reader_fails() {
    assert_catches("each_occurrence_runs_once", Bug::AdmitsEveryReader, "exactly once");
}

fn in_processes(test: &str, case: &'static str) -> std::thread::Result<Outcome> {
    let subject = subject(Bug::None).url_with(Unshared, |_| "unshared://store".to_owned());
    check(test, Pace::Real, case, subject)
}

const CONTENTION: &str = "killed_and_stopped_processes_never_share_a_key";

#[test]
fn a_store_that_processes_do_not_share_fails() {
    let outcome = in_processes("a_store_that_processes_do_not_share_fails", CONTENTION);
    assert_fails(outcome, "two processes held the key at once");
}

#[test]
fn a_schedule_that_processes_do_not_share_fails() {
    let case = "processes_with_skewed_clocks_run_each_occurrence_once";
    let outcome = in_processes("a_schedule_that_processes_do_not_share_fails", case);
    assert_fails(outcome, "two runs overlap");
}

#[test]
fn child_processes_that_run_no_test_fail_the_case() {
    assert_fails(in_processes("no_such_test", CONTENTION), "no test named `no_such_test`");
}

#[test]
fn a_missing_hook_or_capability_is_a_skip() {
    for (case, missing) in [
        (CONTENTION, "url_with"),
        ("the_first_request_after_a_disconnect_succeeds", "cut_with"),
        ("revocation_never_harms_the_next_holder", "revo"),
    ] {
        let outcome = check("", Pace::Paused, case, subject(Bug::None)).unwrap();
        let Outcome::NotShown(why) = &outcome else { unreachable!("`{case}` is {outcome:?}") };
        assert!(why.to_lowercase().contains(missing), "{why}");
    }
}
