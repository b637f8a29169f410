//! Reports the results of a suite, as a human-readable summary and a machine-readable file.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::panic::resume_unwind;
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;

use crate::base::failure::message;
use crate::base::pins::Pins;
use crate::base::skip::{Skip, SkipKind};
use crate::tracking::steps::codes;

/// The outcome of a case that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The case passed.
    Shown,
    /// The case was skipped, for this reason.
    NotShown(String),
}

/// The full result of a finished case.
#[derive(Debug)]
#[non_exhaustive]
pub struct CaseReport {
    /// `Ok(None)` if the case passed, the skip if it was skipped, or the payload of its panic.
    pub result: std::thread::Result<Option<Skip>>,
    /// The message of each timing failure after which the case was rerun, oldest first.
    pub reruns: Vec<String>,
    /// How many requests the suite resent because their connection had been closed.
    pub resent: usize,
    /// The message of each failure after which the setup was repeated, oldest first.
    pub repeated_setups: Vec<String>,
    /// Whether the case is one of the lock suite whose subject had no second provider.
    pub(crate) lacked_another: bool,
}

impl CaseReport {
    /// Creates the report of a case that ran once.
    pub(crate) fn new(result: std::thread::Result<Option<Skip>>) -> Self {
        Self {
            result,
            reruns: Vec::new(),
            resent: 0,
            repeated_setups: Vec::new(),
            lacked_another: false,
        }
    }

    /// Turns a result that contradicts the pins into a failure. `all` names the suite's cases.
    pub(crate) fn pinned(mut self, pins: &Pins, case: &str, all: &[&str]) -> Self {
        if let Ok(skip) = &self.result
            && let Err(message) = pins.check(case, skip.as_ref(), all)
        {
            self.result = Err(failure(message));
        }
        self
    }

    /// Returns the outcome, and prints a failure, since its payload cannot be formatted.
    #[allow(clippy::print_stderr, reason = "libtest shows it if the calling test fails")]
    pub(crate) fn into_outcome(self) -> std::thread::Result<Outcome> {
        if let Err(panic) = &self.result {
            eprintln!("{}", message(&**panic));
        }
        Ok(self.result?.map_or(Outcome::Shown, |skip| Outcome::NotShown(skip.reason)))
    }
}

/// Creates the payload for a failure that is not a panic.
pub(crate) fn failure(text: String) -> Box<dyn Any + Send> {
    Box::new(text)
}

/// Records a finished case. If it failed, prints the failure at once and resumes its panic. Prints
/// a summary once all `total` cases of the suite have run in this process.
#[allow(clippy::print_stdout, reason = "libtest shows it with --show-output")]
pub(crate) fn record(
    suite: &'static str,
    case: &'static str,
    report: CaseReport,
    took: Duration,
    total: usize,
) {
    static SUITES: Mutex<BTreeMap<&'static str, Summary>> = Mutex::new(BTreeMap::new());

    append_to_file(&line(suite, case, &report, took));
    let mut suites = locked(&SUITES);
    let summary = suites.entry(suite).or_default();
    summary.add(case, &report);
    let mut text = announcement(suite, case, &report);
    if summary.passed + summary.skipped() + summary.failed == total {
        text += &summary.text(suite);
    }
    drop(suites);

    // libtest captures `print!` and `eprint!`, and shows their output only for failed tests.
    let _ = std::io::stderr().write_all(text.as_bytes());
    match report.result {
        Ok(None) => {}
        Ok(Some(skip)) => println!("skipped because {}", skip.reason),
        Err(panic) => {
            println!("the reason is printed above, under `failed {suite}::{case}`");
            resume_unwind(panic)
        }
    }
}

/// Formats what should be known as soon as a case has finished. libtest would only show a failure
/// after the last case, and a filtered run never reaches the summary.
fn announcement(suite: &str, case: &str, report: &CaseReport) -> String {
    let mut text = String::new();
    for why in &report.repeated_setups {
        let _ = writeln!(text, "repeated the setup of {suite}::{case} after: {}", one_line(why));
    }
    for why in &report.reruns {
        let _ = writeln!(text, "rerun {suite}::{case} after: {}", one_line(why));
    }
    if let Err(panic) = &report.result {
        let indented = message(&**panic).replace('\n', "\n    ");
        // libtest may have left its line unfinished.
        let _ = writeln!(text, "\nfailed {suite}::{case}\n    {indented}");
    }
    text
}

#[derive(Default)]
struct Summary {
    passed: usize,
    failed: usize,
    skips: BTreeMap<Skip, Vec<&'static str>>,
    reruns: Vec<(&'static str, String)>,
    resent: usize,
    repeated_setups: usize,
    lacked_another: usize,
}

impl Summary {
    fn add(&mut self, case: &'static str, report: &CaseReport) {
        match &report.result {
            Ok(None) => self.passed += 1,
            Ok(Some(skip)) => self.skips.entry(skip.clone()).or_default().push(case),
            Err(_) => self.failed += 1,
        }
        self.lacked_another += usize::from(report.lacked_another);
        self.resent += report.resent;
        self.repeated_setups += report.repeated_setups.len();
        self.reruns.extend(report.reruns.iter().map(|message| (case, one_line(message))));
    }

    fn skipped(&self) -> usize {
        self.skips.values().map(Vec::len).sum()
    }

    fn text(&self, suite: &str) -> String {
        let passed = self.passed;
        let skipped = self.skipped();
        let failed = self.failed;
        let mut text = format!(
            "{suite} (lock-testkit {}): {passed} passed, {skipped} skipped, {failed} failed\n",
            env!("CARGO_PKG_VERSION")
        );

        // A failed case does not report on its subject.
        if self.lacked_another > 0 && self.lacked_another >= passed + skipped {
            text += "    every case ran on a single provider, so none shows that two processes \
                     exclude each other; add `Subject::another`\n";
        }

        for (Skip { kind, reason }, cases) in &self.skips {
            let count = cases.len();
            let names = cases.join(", ");
            let _ = match kind {
                SkipKind::Unsupported | SkipKind::OptIn | SkipKind::Lengthy => {
                    writeln!(text, "    {count} skipped because {reason}{}", format_codes(cases))
                }
                SkipKind::Slow | SkipKind::Inconclusive => {
                    let kind = kind.as_str();
                    writeln!(
                        text,
                        "    {count} skipped in this run ({kind}) because {reason}: {names}"
                    )
                }
            };
        }

        for (case, message) in &self.reruns {
            let _ = writeln!(text, "    rerun {case} after: {message}");
        }
        if self.resent > 0 {
            let _ = writeln!(text, "    requests resent after a disconnect: {}", self.resent);
        }
        if self.repeated_setups > 0 {
            let _ = writeln!(text, "    setups repeated: {}", self.repeated_setups);
        }
        text
    }
}

/// Formats the guarantees, bug patterns and faults that these cases cover, in parentheses.
fn format_codes(cases: &[&str]) -> String {
    let mut all: Vec<_> = cases.iter().flat_map(|case| codes(case, "guarantee")).collect();
    all.sort();
    all.dedup();
    if all.is_empty() { String::new() } else { format!(" ({})", all.join(", ")) }
}

pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Formats a line of the report file. The crate's README documents the columns.
fn line(suite: &str, case: &str, report: &CaseReport, took: Duration) -> String {
    let (outcome, kind) = match &report.result {
        Ok(None) => ("shown".to_owned(), ""),
        Ok(Some(skip)) => (format!("not shown: {}", skip.reason), skip.kind.as_str()),
        Err(_) => ("failed".to_owned(), ""),
    };

    let codes = codes(case, "guarantee").join(", ");
    let seconds = took.as_secs_f64();
    let reruns = report.reruns.len();
    let messages: Vec<_> = report.reruns.iter().map(|message| one_line(message)).collect();
    let messages = messages.join(" ;; ");
    let why = report.result.as_ref().err().map(|panic| one_line(message(&**panic)));
    let why = why.unwrap_or_default();
    let resent = report.resent;
    let setups = report.repeated_setups.len();

    format!(
        "{suite}\t{case}\t{codes}\t{outcome}\t{seconds:.2}\t{kind}\t{reruns}\t{messages}\t{why}\t\
         {resent}\t{setups}\n"
    )
}

fn append_to_file(line: &str) {
    let Some(path) = std::env::var_os("LOCK_TESTKIT_REPORT") else { return };
    let file = OpenOptions::new().append(true).create(true).open(&path);
    // A single write keeps lines from concurrent processes from interleaving.
    if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
        panic!("failed to write the report to {}: {error}", path.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skipped(kind: SkipKind, reason: &str) -> CaseReport {
        CaseReport::new(Ok(Some(Skip { kind, reason: reason.to_owned() })))
    }

    fn passed_after_a_rerun() -> CaseReport {
        let reruns = vec!["no signal\n\tin step 3".to_owned()];
        let repeated_setups = vec!["refused".to_owned(); 2];
        CaseReport { result: Ok(None), reruns, resent: 7, repeated_setups, lacked_another: false }
    }

    #[test]
    fn summary_lists_skips_by_cause_and_every_rerun() {
        let mut summary = Summary::default();
        summary.add("m3_order", &skipped(SkipKind::Slow, "it stalled"));
        summary.add("x1_data", &skipped(SkipKind::Unsupported, "it needs a hook"));
        summary.add("x1_e1_lock", &skipped(SkipKind::Unsupported, "it needs a hook"));
        summary.add("n1_hint", &passed_after_a_rerun());
        summary.add("f1_grows", &CaseReport::new(Err(Box::new("no"))));

        let text = summary.text("mine");
        let lines: Vec<_> = text.lines().map(str::trim).collect();
        assert!(lines[0].ends_with(": 1 passed, 3 skipped, 1 failed"), "{text}");
        assert_eq!(
            lines[1..],
            [
                "2 skipped because it needs a hook (guarantee E1, guarantee X1)",
                "1 skipped in this run (slow) because it stalled: m3_order",
                "rerun n1_hint after: no signal in step 3",
                "requests resent after a disconnect: 7",
                "setups repeated: 2",
            ]
        );
    }

    #[test]
    fn summary_says_if_no_case_had_a_second_provider() {
        let alone = || CaseReport { lacked_another: true, ..CaseReport::new(Ok(None)) };
        let mut summary = Summary::default();
        summary.add("e1_one", &alone());
        summary.add("f1_grows", &CaseReport::new(Err(Box::new("no"))));
        assert!(summary.text("mine").contains("every case ran on a single provider"));

        summary.add("e1_two", &CaseReport::new(Ok(None)));
        assert!(!summary.text("mine").contains("single provider"));
    }

    #[test]
    fn report_keeps_the_released_columns_first() {
        let line = |report| line("mine", "n1_hint", &report, Duration::from_millis(250));
        assert_eq!(
            line(passed_after_a_rerun()),
            "mine\tn1_hint\tguarantee N1\tshown\t0.25\t\t1\tno signal in step 3\t\t7\t2\n"
        );
        assert_eq!(
            line(skipped(SkipKind::Slow, "it stalled")),
            "mine\tn1_hint\tguarantee N1\tnot shown: it stalled\t0.25\tslow\t0\t\t\t0\t0\n"
        );
        assert_eq!(
            line(CaseReport::new(Err(Box::new("two holders\n\tat step 3")))),
            "mine\tn1_hint\tguarantee N1\tfailed\t0.25\t\t0\t\ttwo holders at step 3\t0\t0\n"
        );
    }
}
