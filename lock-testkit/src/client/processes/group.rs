//! `Group`: the child processes of one case, and their logs.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use lock_core::Capability;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::{LOG, Log, PREFIX, ROLE, TTL, URL};
use crate::base::renewals::local_runtime;
use crate::base::skip::Skip;
use crate::client::store::{Store, needs, time_limit, ttl};

pub(super) struct Group<'a> {
    store: &'a Store,
    url: String,
    directory: TempDir,
    /// The log of every child that was ever started.
    logs: Vec<PathBuf>,
    deadline: Instant,
    /// The TTL that the children use on this store.
    pub(super) ttl: Duration,
}

impl<'a> Group<'a> {
    pub(super) fn new(store: &'a Store, capabilities: &[Capability]) -> Result<Self, Skip> {
        let url = store.server.url().ok_or_else(|| needs("`ClientSubject::url_with`"))?;
        let ttl = ttl(&local_runtime().block_on(store.client(capabilities))?, TTL);
        let directory = tempfile::tempdir().unwrap();
        let deadline = Instant::now() + time_limit();
        Ok(Self { store, url, directory, logs: Vec::new(), deadline, ttl })
    }

    pub(super) fn spawn(&mut self, role: &str) -> Process {
        let log = self.directory.path().join(self.logs.len().to_string());
        File::create(&log).unwrap();
        self.logs.push(log.clone());
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", &self.store.test, "--nocapture"])
            .envs([(ROLE, role), (URL, &self.url), (PREFIX, &self.store.prefix)])
            .env(LOG, &log)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::create(log.with_extension("stderr")).unwrap())
            // A stopped child cannot see its stdin close. If the parent dies, the kernel sends
            // SIGHUP to the orphaned process group instead.
            .process_group(0)
            .spawn();
        Process { child: child.expect("cannot start a child process"), log }
    }

    /// Reads the log of every child, including those that were killed.
    pub(super) fn logs<const N: usize>(&self) -> impl Iterator<Item = Vec<[u64; N]>> {
        self.logs.iter().map(|log| read(log))
    }

    pub(super) fn logged_bytes(&self) -> u64 {
        self.logs.iter().map(|log| fs::metadata(log).unwrap().len()).sum()
    }

    /// Fails the case if a child has exited by itself, or if the case has run out of time.
    pub(super) fn supervise<'p>(&self, processes: impl IntoIterator<Item = &'p mut Process>) {
        for process in processes {
            let exited = process.child.try_wait().unwrap();
            let problem = match exited {
                Some(status) if status.success() => {
                    format!("a child process found no test named `{}`", self.store.test)
                }
                Some(status) => format!("a child process ended with {status}"),
                None if Instant::now() > self.deadline => {
                    format!("the child processes made too little progress in {:?}", time_limit())
                }
                None => continue,
            };
            let stderr = fs::read_to_string(process.log.with_extension("stderr")).unwrap();
            panic!("{problem}\n{stderr}");
        }
    }
}

/// A child process, which is killed when this is dropped.
pub(super) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    pub(super) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().try_into().unwrap()), signal).unwrap();
    }

    /// Adds a line to the log of a child that is waiting for it.
    pub(super) fn append(&self, numbers: &[u64]) {
        Log(File::options().append(true).open(&self.log).unwrap()).write(numbers);
    }

    pub(super) fn log<const N: usize>(&self) -> Vec<[u64; N]> {
        read(&self.log)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read<const N: usize>(log: &Path) -> Vec<[u64; N]> {
    let text = fs::read_to_string(log).unwrap();
    // The last line may be incomplete.
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let numbers = |line: &str| line.split_whitespace().map(|word| word.parse().unwrap()).collect();
    lines.map(|line| Vec::try_into(numbers(line)).unwrap()).collect()
}
