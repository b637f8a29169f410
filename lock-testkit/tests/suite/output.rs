//! What the author of a backend sees when a case fails.

use std::process::Command;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl};
use lock_core::clock::SystemClock;
use lock_core::{Lock, LockProvider, Result};
use lock_memory::MemoryProvider;
use lock_testkit::{Pace, Subject, register};

use super::registers::check_endless_counter;
use super::stores::case;

const RELEASES: &str = "e3_bl13_a_second_release_touches_nobody";

/// A provider or a lock whose driver sends every release twice, without declaring that.
#[derive(Debug)]
struct Retrying<T>(T);

impl LockProvider for Retrying<MemoryProvider> {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(Retrying(self.0.lock(claim)))
    }
}

#[async_trait]
impl Lock for Retrying<Arc<dyn Lock>> {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.0.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.0.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        let _ = self.0.release().await?;
        self.0.release().await
    }
}

/// The suites as a backend's author runs them, for the test below.
#[test]
#[ignore = "fails on purpose; another test runs it in a child process"]
fn child() {
    register::report("mine", "versions", &["versions"], Some(""), async {
        check_endless_counter().await;
        None
    });
    lock_testkit::run("mine", Pace::Real, case(RELEASES), || async {
        Subject::new(Retrying(MemoryProvider::builder().clock(SystemClock).build()))
    });
}

#[test]
fn failure_is_printed_once_and_written_to_the_report() {
    let path = std::env::temp_dir().join(format!("lock-testkit-{}.tsv", std::process::id()));
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--ignored", "--exact", "output::child"]).env("LOCK_TESTKIT_REPORT", &path);
    let output = child.env("RUST_BACKTRACE", "1").output().unwrap();
    let report = std::fs::read_to_string(&path).unwrap();
    std::fs::remove_file(path).unwrap();
    let [at_the_end, at_once] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());

    assert!(!output.status.success());
    let start = format!("failed mine::{RELEASES}\n    a lease vanished");
    assert!(at_once.contains(&start), "{at_once}");
    let all = at_once + &at_the_end;
    for part in ["a lease vanished", "expected `Released`", "likely cause: a hidden retry"] {
        assert_eq!(all.matches(part).count(), 1, "{part:?} in {all}");
    }
    let lines: Vec<Vec<_>> = report.lines().map(|line| line.split('\t').collect()).collect();
    assert!(lines[1][3] == "failed" && lines[1][8].starts_with("a lease vanished"), "{report}");
    // A counter that the suite cannot put to the test is a warning, which needs no pin.
    assert!(lines[0][3].contains("starts at version 1") && lines[0][5] == "inconclusive");
}
