//! Runs test binaries in a foreground and a background. Most tests of a store wait for a server or
//! a clock, and the background uses the CPU time that they leave idle.

use std::{
    process::Command,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use super::binaries::Binary;
use crate::run::{Result, stream};

/// How long a job may take. The suites have their own, much shorter timeouts.
const TIMEOUT: Duration = Duration::from_hours(1);

/// A command whose output is shown only once it has ended.
pub(super) struct Job {
    pub(super) name: String,
    pub(super) command: Command,
    pub(super) timeout: Duration,
}

/// A job that has ended.
pub(super) struct Finished {
    pub(super) name: String,
    pub(super) took: Duration,
    pub(super) outcome: Result,
}

/// Jobs that start in order, up to `width` at a time.
pub(super) struct Queue {
    pub(super) jobs: Vec<Job>,
    pub(super) width: usize,
}

impl Job {
    pub(super) fn new(name: &str, command: Command) -> Self {
        Self { name: name.to_owned(), command, timeout: TIMEOUT }
    }

    /// Runs the selected tests of a binary.
    pub(super) fn tests(binary: &Binary, threads: usize) -> Self {
        let mut command = binary.command();
        command.args([&format!("--test-threads={threads}"), "--exact"]).args(&binary.tests);
        Self::new(&binary.name, command)
    }

    /// Gives the job the lowest priority, so that it only uses CPU time that is otherwise idle.
    pub(super) fn in_background(self) -> Self {
        if !cfg!(unix) {
            return self;
        }
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"]).arg(self.command.get_program()).args(self.command.get_args());
        for (name, value) in self.command.get_envs() {
            match value {
                Some(value) => nice.env(name, value),
                None => nice.env_remove(name),
            };
        }
        nice.current_dir(self.command.get_current_dir().unwrap_or(".".as_ref()));
        Self { name: format!("{} (background)", self.name), command: nice, ..self }
    }

    fn run(self) -> Finished {
        let start = Instant::now();
        let mut lines = Vec::new();
        let status = stream(self.command, self.timeout, |line| lines.push(line.to_owned()));
        let took = start.elapsed();
        let outcome = status.and_then(|status| match status.success() {
            true => Ok(()),
            false => Err(failed_tests(&lines).unwrap_or_else(|| status.to_string())),
        });
        lines.retain(|line| match outcome {
            Ok(()) => line.starts_with("test result: "),
            Err(_) => !line.ends_with(" ... ok"),
        });
        lines.insert(0, format!("-- {}, {} s", self.name, took.as_secs()));
        println!("{}", lines.join("\n"));
        Finished { name: self.name, took, outcome }
    }
}

impl Queue {
    pub(super) fn run(self) -> Vec<Finished> {
        let waiting = Mutex::new(self.jobs.into_iter());
        let finished = Mutex::new(Vec::new());
        let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
        thread::scope(|scope| {
            for _ in 0..self.width {
                scope.spawn(|| {
                    while let Some(job) = next().map(Job::run) {
                        finished.lock().unwrap_or_else(PoisonError::into_inner).push(job);
                    }
                });
            }
        });
        finished.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs the queues of the foreground one after another, and the background beside them.
pub(super) fn run(foreground: Vec<Queue>, background: Queue) -> Vec<Finished> {
    let mut finished = Vec::new();
    let mut in_background = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| in_background = background.run());
        finished.extend(foreground.into_iter().flat_map(Queue::run));
    });
    finished.extend(in_background);
    finished
}

/// Names the tests that libtest has reported as failed, if there are any.
fn failed_tests(lines: &[String]) -> Option<String> {
    let names =
        lines.iter().filter_map(|line| line.strip_prefix("---- ")?.strip_suffix(" stdout ----"));
    Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-c", script]).env("WORD", "kept");
        Job::new(script, command)
    }

    #[test]
    fn a_failure_is_reported_and_stops_no_other_job() {
        let foreground = vec![shell("echo '---- a::b stdout ----'; exit 101"), shell("true")];
        let background =
            ["test $WORD = kept", "exit 3"].map(|script| shell(script).in_background());
        let finished = run(
            vec![Queue { jobs: foreground, width: 1 }],
            Queue { jobs: background.into(), width: 1 },
        );
        let errors: Vec<_> = finished.iter().map(|job| job.outcome.clone().err()).collect();
        let errors: Vec<_> = errors.iter().map(Option::as_deref).collect();
        assert_eq!(errors, [Some("a::b"), None, None, Some("exit status: 3")]);
    }
}
