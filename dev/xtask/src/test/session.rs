//! A test run: its steps, their environment, and the summary at the end.

use std::{
    cmp::Reverse,
    ffi::OsString,
    process::{Command, ExitCode},
    time::{Duration, Instant, SystemTime},
};

use super::downloads::{self, Download};
use super::{jobs, mysql, schedule::Schedule, scratch::Scratch, servers};
use crate::{
    report::File,
    run::{Result, run, try_all},
};

/// The state of a test run, including the summary collected so far.
pub(super) struct Session {
    scratch: Scratch,
    report: File,
    variables: Vec<(&'static str, OsString)>,
    /// How long each job of the current step took.
    times: Vec<String>,
    summary: Vec<String>,
    notes: Vec<String>,
    failures: Vec<String>,
}

impl Session {
    pub(super) fn begin() -> Result<Self> {
        Ok(Self {
            scratch: Scratch::create()?,
            report: File::empty()?,
            variables: Vec::new(),
            times: Vec::new(),
            summary: Vec::new(),
            notes: Vec::new(),
            failures: Vec::new(),
        })
    }

    /// Sets an environment variable for all later tests.
    pub(super) fn set_variable(&mut self, (name, value): (&'static str, impl Into<OsString>)) {
        self.variables.push((name, value.into()));
    }

    /// Installs any of these servers that are missing, and tells all later tests where they are.
    pub(super) fn download(&mut self, servers: &[Download]) -> Result {
        downloads::ensure(servers)?.into_iter().for_each(|variable| self.set_variable(variable));
        Ok(())
    }

    /// Installs every server that exists for this machine. The summary names any that does not.
    pub(super) fn download_available(&mut self) -> Result {
        if downloads::has_kubernetes() {
            return self.download(&downloads::ALL);
        }
        self.note(
            "\nKUBERNETES WAS NOT TESTED: conda-forge has no server for Linux on Arm; set \
             LOCK_TEST_KUBERNETES to use your own"
                .to_owned(),
        );
        self.download(&[downloads::DYNALITE, downloads::AZURITE, downloads::MINIO])
    }

    /// Adds a line to the summary.
    pub(super) fn note(&mut self, line: String) {
        self.notes.push(line);
    }

    /// Runs a step, which returns a remark for the summary. A failure does not stop the session.
    /// Returns the step's line of the summary if it has passed.
    ///
    /// Each step has its own conformance report, because two steps can run the same suite.
    pub(super) fn step(
        &mut self,
        name: &str,
        step: impl FnOnce(&mut Self) -> Result<String>,
    ) -> Option<String> {
        println!("\n== {name}");
        let start = Instant::now();
        let wall_start = SystemTime::now();
        let outcome = File::empty().and_then(|report| {
            self.report = report;
            step(self)
        });
        let line = format!("{name}, {} s", start.elapsed().as_secs());
        let line = match &outcome {
            Ok(remark) if remark.is_empty() => format!("ok      {line}"),
            Ok(remark) => format!("ok      {line}: {remark}"),
            Err(_) => format!("failed  {line}"),
        };
        self.summary.push(line.clone());
        for counts in self.report.read().counts() {
            let counts = if name == mysql::PART { mysql::relabel(&counts) } else { counts };
            self.summary.push(format!("        {counts}"));
        }
        self.summary.append(&mut self.times);
        // The servers expire leases by the wall clock, so a step can fail correct tests.
        let jump = wall_start.elapsed().unwrap_or_default().abs_diff(start.elapsed());
        let remark = (jump > Duration::from_secs(1))
            .then(|| format!("; the machine's wall clock jumped by {jump:.0?} meanwhile"));
        let remark = remark.unwrap_or_default();
        self.failures
            .extend(outcome.as_ref().err().map(|error| format!("{name}: {error}{remark}")));
        outcome.is_ok().then_some(line)
    }

    /// Installs any missing servers, and runs a command that starts them.
    pub(super) fn run(&mut self, mut command: Command) -> Result {
        servers::ensure(&servers::ALL)?;
        self.prepare(&mut command);
        run(command)
    }

    /// Runs the jobs of a schedule, and adds their times to the summary.
    pub(super) fn run_jobs(&mut self, mut schedule: Schedule) -> Result {
        for job in schedule.jobs() {
            self.prepare(&mut job.command);
        }
        let mut finished = jobs::run(schedule.foreground, schedule.background);
        finished.sort_by_key(|job| Reverse(job.took));
        try_all(finished, |job| {
            self.times.push(format!("        {:>4} s  {}", job.took.as_secs(), job.name));
            job.outcome.map_err(|error| format!("{}: {error}", job.name))
        })
    }

    /// Gives a command the environment of the tests.
    fn prepare(&self, command: &mut Command) {
        mysql::default_to_mariadb(command);
        for (name, value) in &self.variables {
            if !command.get_envs().any(|(own, _)| own == *name) {
                command.env(name, value);
            }
        }
        command.env("TMPDIR", self.scratch.path());
        self.report.attach_to(command);
    }

    /// Prints the summary.
    pub(super) fn end(mut self) -> ExitCode {
        self.failures.extend(self.scratch.leftover_servers());
        println!("\n== summary");
        for line in self.summary.iter().chain(&self.notes) {
            println!("{line}");
        }
        for failure in &self.failures {
            println!("FAILED  {failure}");
        }
        if self.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}
