//! Reads the conformance report and summarizes it by suite or by guarantee.

use std::{
    collections::BTreeMap,
    env, fmt, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use crate::{
    run::{Result, cargo, run},
    tools,
};

/// The environment variable with the report's path. Each case appends one line to that file.
const VARIABLE: &str = "LOCK_TESTKIT_REPORT";

/// Tests the crate in `directory` and prints its conformance results by guarantee.
pub(crate) fn conformance(directory: &Path, extra: &[&str]) -> Result<ExitCode> {
    let mut test = cargo("test --all-features --no-fail-fast --manifest-path");
    test.arg(directory.join("Cargo.toml")).args(extra);
    run_conformance(test).map(|()| ExitCode::SUCCESS)
}

/// Runs a test command, and prints its conformance results by guarantee.
pub(crate) fn run_conformance(mut test: Command) -> Result {
    let file = File::empty()?;
    file.attach_to(&mut test);
    let tested = run(test);
    let report = file.read();
    if report.0.is_empty() {
        return tested.and(Err("the crate's tests ran no conformance case".to_owned()));
    }
    print!("{report}");
    tested
}

/// The report file that the suites append to.
pub(crate) struct File(PathBuf);

impl File {
    /// Deletes the report left by an earlier run.
    pub(crate) fn empty() -> Result<Self> {
        let root = env::current_dir()
            .map_err(|error| format!("failed to get the current directory: {error}"))?;
        // Cargo has not created this directory if its configuration names another.
        let directory = root.join(tools::target());
        fs::create_dir_all(&directory)
            .map_err(|error| format!("failed to create {}: {error}", directory.display()))?;
        let path = directory.join("conformance.tsv");
        let _ = fs::remove_file(&path); // it may not exist
        Ok(Self(path))
    }

    /// Directs the suites that `command` runs to this file.
    pub(crate) fn attach_to(&self, command: &mut Command) {
        command.env(VARIABLE, &self.0);
    }

    /// Reads what has been written so far.
    pub(crate) fn read(&self) -> Report {
        Report::parse(&fs::read_to_string(&self.0).unwrap_or_default())
    }
}

/// The results of each suite.
#[derive(Default)]
pub(crate) struct Report(BTreeMap<String, Suite>);

#[derive(Default)]
struct Suite {
    total: Counts,
    guarantees: BTreeMap<String, Counts>,
    reruns: usize,
    /// One line for each failure, each rerun, and each skip that can differ between runs.
    notes: Vec<String>,
}

#[derive(Default)]
struct Counts {
    passed: usize,
    failed: usize,
    /// The number of skipped cases for each reason.
    skipped: BTreeMap<String, usize>,
}

impl Counts {
    fn add(&mut self, outcome: &str) {
        match outcome.strip_prefix("not shown: ") {
            Some(reason) => *self.skipped.entry(reason.to_owned()).or_default() += 1,
            None if outcome == "shown" => self.passed += 1,
            None => self.failed += 1,
        }
    }
}

impl Report {
    fn parse(text: &str) -> Self {
        let mut report = Self::default();
        for line in text.lines() {
            let columns: Vec<_> = line.split('\t').collect();
            let [suite, case, guarantees, outcome, _seconds, kind, count, messages, ..] =
                columns[..]
            else {
                continue;
            };
            let suite = report.0.entry(suite.to_owned()).or_default();
            suite.total.add(outcome);
            for id in guarantees.split(", ").filter_map(|cited| cited.strip_prefix("guarantee ")) {
                suite.guarantees.entry(id.to_owned()).or_default().add(outcome);
            }
            suite.reruns += count.parse::<usize>().unwrap_or_default();
            let reruns = messages.split(" ;; ").filter(|why| !why.is_empty());
            suite.notes.extend(reruns.map(|why| format!("rerun {case} after: {why}")));
            if matches!(kind, "slow" | "inconclusive") {
                let reason = outcome.trim_start_matches("not shown: ");
                suite.notes.push(format!("skipped {case} in this run ({kind}): {reason}"));
            }
            if outcome == "failed" {
                suite.notes.push(format!("FAILED {case}"));
            }
        }
        report
    }

    /// Summarizes each suite, and ends with the total number of reruns.
    pub(crate) fn counts(&self) -> Vec<String> {
        let summaries = self.0.iter().map(|(name, suite)| suite.summary(name)).collect::<Vec<_>>();
        let mut lines: Vec<_> =
            summaries.iter().flat_map(|text| text.lines()).map(str::to_owned).collect();
        if !lines.is_empty() {
            let reruns: usize = self.0.values().map(|suite| suite.reruns).sum();
            lines.push(format!("reruns after timing failures: {reruns}"));
        }
        lines
    }
}

impl Suite {
    fn summary(&self, name: &str) -> String {
        let Counts { passed, failed, skipped } = &self.total;
        let skipped: usize = skipped.values().sum();
        let head = format!("suite {name}: {passed} passed, {skipped} skipped, {failed} failed");
        self.notes.iter().fold(head, |text, note| text + "\n    " + note)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, suite) in &self.0 {
            writeln!(f, "\n== {}\n\nid   passed  failed  skipped", suite.summary(name))?;
            for (id, Counts { passed, failed, skipped }) in &suite.guarantees {
                let skipped = skipped.iter().map(|(why, count)| format!("{count} because {why}"));
                let skipped = skipped.collect::<Vec<_>>().join("; ");
                writeln!(f, "{id:<4} {passed:>6} {failed:>7}  {skipped}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "mine\te1_a\tguarantee E1\tshown\t0.25\t\t2\tno signal ;; timed out\n\
                        mine\te1_f1_b\tguarantee E1, guarantee F1\tfailed\t1.00\t\t0\t\n\
                        mine\tx1_c\tguarantee X1\tnot shown: it needs a hook\t0.00\tunsupported\t0\t\n\
                        mine\tm3_d\tguarantee M3\tnot shown: it stalled\t0.00\tslow\t0\t\n";

    #[test]
    fn summary_lists_reruns_failures_and_slow_skips() {
        let summary = Report::parse(TEXT).counts().join("\n");
        assert_eq!(
            summary.lines().map(str::trim).collect::<Vec<_>>(),
            [
                "suite mine: 1 passed, 2 skipped, 1 failed",
                "rerun e1_a after: no signal",
                "rerun e1_a after: timed out",
                "FAILED e1_f1_b",
                "skipped m3_d in this run (slow): it stalled",
                "reruns after timing failures: 2",
            ]
        );
    }

    #[test]
    fn cases_are_counted_by_guarantee() {
        let report = Report::parse(TEXT).to_string();
        assert!(report.contains("E1        1       1"), "{report}");
        assert!(report.contains("X1        0       0  1 because it needs a hook"), "{report}");
    }
}
