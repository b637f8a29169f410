//! A rollout of `lockctl cron` and its rollback, while the job is paused and a request is pending.

use std::assert_matches;
use std::fs::{self, File};
use std::path::Path;

use lock_harness::wait_until;
use serde_json::Value;

use crate::lockctl::Lockctl;
use crate::process::Running;
use crate::store::Store;
use crate::versions::Version;

/// A job whose runs are noted in the file `runs`, and last for as long as the file `hold` exists.
struct Job<'a> {
    directory: &'a Path,
    current: Lockctl<'a>,
}

impl Job<'_> {
    fn replica(&self, version: Lockctl<'_>) -> Running {
        let script = format!(
            "cd '{}'; echo {} $LOCK_HELD_OCCURRENCE >> runs; while [ -e hold ]; do sleep 0.1; done",
            self.directory.display(),
            version.0.name
        );
        version.start(&["cron", "k", "@every 1s", "--ttl", "3s", "--attempts", "1", "-c", &script])
    }

    fn runs(&self) -> Vec<String> {
        let text = fs::read_to_string(self.directory.join("runs")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn wait_for_runs(&self, count: usize) {
        let before = self.runs().len();
        wait_until(|| self.runs().len() >= before + count);
    }

    /// Waits until a run is in progress that lasts until [`let_go`](Self::let_go).
    fn hold(&self) {
        File::create(self.directory.join("hold")).unwrap();
        wait_until(|| status(self.current)["overdue_s"].as_f64() > Some(1.0) && self.is_running());
    }

    fn is_running(&self) -> bool {
        status(self.current)["running"].is_object()
    }

    fn let_go(&self) {
        fs::remove_file(self.directory.join("hold")).unwrap();
    }

    fn trigger(&self, operator: Lockctl<'_>) -> Running {
        let trigger = operator.start(&["trigger", "k"]);
        wait_until(|| status(self.current)["request"].is_object());
        trigger
    }
}

fn status(version: Lockctl<'_>) -> Value {
    serde_json::from_str(&version.start(&["--json", "status", "k"]).succeeds()).unwrap()
}

pub(crate) fn and_back(store: &Store, versions: [&Version; 2]) {
    let [released, current] = versions.map(|version| Lockctl(version, store));
    let directory = lock_harness::directory();
    let job = Job { directory: directory.path(), current };
    let mut replica = job.replica(released);
    for (old, new) in [(released, current), (current, released)] {
        job.wait_for_runs(2);
        job.hold();
        old.start(&["pause", "k", "--reason", &old.0.name]).succeeds();
        let trigger = job.trigger(old);
        let before = job.runs().len();
        drop(std::mem::replace(&mut replica, job.replica(new)));
        job.let_go();
        trigger.succeeds();

        let skipped = status(new)["paused"].as_u64();
        wait_until(|| status(new)["paused"].as_u64() > skipped);
        let runs = job.runs();
        let is_requested = |run: &str| run.starts_with(&format!("{} run-", new.0.name));
        assert_matches!(&runs[before..], [run] if is_requested(run), "{runs:?}");
        assert_eq!(status(new)["pause"]["reason"], *old.0.name);
        new.start(&["resume", "k"]).succeeds();
    }

    // The released replica honors a withdrawal too.
    job.hold();
    let trigger = job.trigger(current);
    current.start(&["trigger", "k", "--withdraw"]).succeeds();
    trigger.exits_with(1);
    job.let_go();
    job.wait_for_runs(3);
    let runs = job.runs();
    assert_eq!(runs.iter().filter(|run| run.contains(" run-")).count(), 2, "{runs:?}");
}
