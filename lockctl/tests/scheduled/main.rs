//! Scheduled jobs: `run --once-per`, `cron`, and the subcommands that show and control them.
//!
//! `LOCK_TEST_LOCKCTL` selects another binary. The calendar is tested on fixed instants in
//! `src/calendar.rs`, and the rules for retries and catch-up in `lock-recipes`.

#![cfg(all(target_os = "linux", feature = "redis", feature = "sqlite"))]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod control;
mod cron;
mod giving_up;
#[allow(dead_code, reason = "these tests need no terminal")]
#[path = "../supervision/host.rs"]
mod host;
mod leftovers;
mod periods;
mod shutdown;
mod status;

use std::ops::Deref;

use serde_json::Value;

use self::host::{Host, Running};

/// A script that runs until it receives SIGTERM, and then exits with 0.
const POLITE: &str = r#"trap "exit 0" TERM; idle pid & wait"#;

/// A host whose `lockctl` always uses the same store.
struct Site {
    host: Host,
    url: String,
}

impl Site {
    /// Uses a SQLite file.
    fn new() -> Self {
        let host = Host::new();
        Self { url: format!("sqlite://{}", host.path("locks.db").display()), host }
    }

    fn at(url: String) -> Self {
        Self { host: Host::new(), url }
    }

    /// Starts `lockctl`, with arguments as a shell reads them.
    fn spawn(&self, args: &str) -> Running {
        self.host.start(&format!("exec env TZ=UTC lockctl --url '{}' {args}", self.url))
    }

    /// Runs `lockctl`, checks its exit code, and returns both of its output streams.
    #[track_caller]
    fn lockctl(&self, args: &str, code: i32) -> String {
        self.spawn(args).exits_with(code)
    }

    /// Returns the JSON that `lockctl` prints, or null if there is none.
    fn json(&self, args: &str) -> Value {
        let mut query = self.spawn(&format!("--json {args} 2>/dev/null"));
        query.end();
        serde_json::from_str(&query.output()).unwrap_or_default()
    }

    /// Waits until the status of the job `k` satisfies a condition, and returns it.
    #[track_caller]
    fn wait_for_status(&self, condition: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        host::wait("the job has the expected status", || {
            status = self.json("status k");
            condition(&status)
        });
        status
    }

    /// Waits until a file has at least `count` lines, and returns them.
    #[track_caller]
    fn lines(&self, name: &str, count: usize) -> Vec<String> {
        let mut lines = Vec::new();
        host::wait(&format!("`{name}` has {count} lines"), || {
            lines = self.read(name).lines().map(str::to_owned).collect();
            lines.len() >= count
        });
        lines
    }
}

impl Deref for Site {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

#[track_caller]
fn assert_contains(output: &str, text: &str) {
    assert!(output.contains(text), "`{text}` is missing from: {output}");
}
