//! Running the conformance suite against a store.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use leasehold::OwnerToken;
use leasehold::backend::Prefixed;
use leasehold::testkit::{CaseReport, Pace, SkipKind, Subject, cases, check_in_detail};
use serde_json::json;

use crate::args::{ConformanceArgs, StoreArgs};
use crate::end::{Failure, Result};
use crate::store::Store;
use crate::{block_on, say, text};

/// How many cases run concurrently. They spend most of their time waiting.
const CONCURRENCY: usize = 8;

/// `lockctl conformance`
pub(crate) fn conformance(args: &StoreArgs, only: &ConformanceArgs, json: bool) -> Result<u8> {
    let prefix = format!("lockctl/conformance/{}/", OwnerToken::mint()?.fingerprint());
    let started = Instant::now();
    let mut cases = cases::all();
    cases.retain(|case| only.case.as_ref().is_none_or(|part| case.name.contains(&**part)));
    if cases.is_empty() {
        return Err(Failure::usage(
            "no case name contains this text; try a guarantee such as `e1`",
        ));
    }

    let store = Store::select(args)?;
    // Otherwise an unreachable store would be reported as violating every guarantee.
    block_on(async { store.eager().connect().await.map(drop) })?;

    let count = cases.len();
    let cases = Mutex::new(cases);
    let tally = Tally::default();
    let run_cases = || {
        loop {
            let next = cases.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let Some(case) = next.filter(|_| say::is_open()) else { return };

            let store = store.clone();
            let prefix = prefix.clone();
            let subject = move || subject(store.clone(), prefix.clone());
            let report = check_in_detail("lockctl", Pace::Real, case, subject);
            tally.add(&report);
            if json { print_json(case.name, &report) } else { print(case.name, &report) }
        }
    };

    // A case fails by panicking, and its report already includes the message.
    std::panic::set_hook(Box::new(|_| {}));
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(run_cases);
        }
    });

    let passed = tally.passed.into_inner();
    let skipped = tally.skipped.into_inner();
    let failed = tally.failed.into_inner();
    let reruns = tally.reruns.into_inner();
    let resent = tally.resent.into_inner();
    let setups = tally.repeated_setups.into_inner();
    let summary = format!(
        "{count} cases in {}: {passed} passed, {skipped} skipped, {failed} failed; \
         reruns: {reruns}; resent requests: {resent}; repeated setups: {setups}",
        say::brief(started.elapsed())
    );

    // Cases are left over if the output was closed.
    if failed > 0 || passed + skipped < count {
        return Err(Failure::new(1, summary));
    }
    if !json {
        say::line(&summary);
    }
    Ok(0)
}

/// The totals of the cases that have run, on all threads.
#[derive(Default)]
struct Tally {
    passed: AtomicUsize,
    skipped: AtomicUsize,
    failed: AtomicUsize,
    reruns: AtomicUsize,
    resent: AtomicUsize,
    repeated_setups: AtomicUsize,
}

impl Tally {
    fn add(&self, report: &CaseReport) {
        let outcome = match report.result {
            Ok(None) => &self.passed,
            Ok(Some(_)) => &self.skipped,
            Err(_) => &self.failed,
        };
        outcome.fetch_add(1, Ordering::Relaxed);

        self.reruns.fetch_add(report.reruns.len(), Ordering::Relaxed);
        self.resent.fetch_add(report.resent, Ordering::Relaxed);
        self.repeated_setups.fetch_add(report.repeated_setups.len(), Ordering::Relaxed);
    }
}

/// Connects twice, like two processes would.
#[allow(clippy::panic, reason = "a case fails by panicking")]
async fn subject(store: Store, prefix: String) -> Subject {
    let connect =
        async || -> Result<_> { Ok(Prefixed::new(store.connect_provider().await?, &prefix)?) };
    let connect = async || connect().await.unwrap_or_else(|failure| panic!("{failure}"));
    Subject::new(connect().await).another(connect().await)
}

/// Prints what deserves attention: failures, repetitions, and skips caused by slowness.
fn print(case: &str, report: &CaseReport) {
    let entry = |label: &str, why: &str| {
        let lines = why.lines().map(|line| format!("        {}\n", text::escape(line)));
        say::raw(format!("{label:<7} {case}\n{}", lines.collect::<String>()).as_bytes());
    };
    report.repeated_setups.iter().for_each(|why| entry("setup", &format!("repeated after: {why}")));
    report.reruns.iter().for_each(|why| entry("rerun", why));
    match &report.result {
        Ok(Some(skip)) if skip.kind == SkipKind::Slow => entry("skipped", &skip.reason),
        Ok(_) => {}
        Err(panic) => entry("failed", message(&**panic)),
    }
}

fn print_json(case: &str, report: &CaseReport) {
    let (outcome, why, skip) = match &report.result {
        Ok(None) => ("shown", "", None),
        Ok(Some(skip)) => ("not shown", &*skip.reason, Some(skip.kind.as_str())),
        Err(panic) => ("failed", message(&**panic), None),
    };

    let line = json!({
        "case": case,
        "outcome": outcome,
        "why": why,
        "skip": skip,
        "reruns": report.reruns,
        "resent": report.resent,
        "repeated_setups": report.repeated_setups,
    });
    say::json(&line);
}

fn message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
