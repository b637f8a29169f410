//! Measures the speed of the store and the machine, to choose the time unit for the cases.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lock_core::__private::locked;
use tokio::task::JoinSet;

use crate::subject::Subject;

/// Each suite's store latency, measured once per process.
static LATENCIES: Mutex<BTreeMap<&'static str, Duration>> = Mutex::new(BTreeMap::new());

/// Returns the shortest unit that leaves room for ten requests with this latency.
pub(super) fn min_unit(latency: Duration) -> Duration {
    latency * 10
}

/// Returns the unit for a rerun if the run was delayed, given the current latency and the process's
/// longest stall.
///
/// The thresholds do not grow with the unit, because clients and queues have fixed timeouts too.
pub(super) fn unit_after_delays(
    subject: &Subject,
    latency: Duration,
    stall: Duration,
) -> Option<Duration> {
    const STALL: Duration = Duration::from_millis(50);
    const SLOW_REQUEST: Duration = Duration::from_millis(250);

    let unit = subject.units(1);
    let had_slow_request = subject.slowest_request() > subject.latency() + SLOW_REQUEST;
    let was_delayed = had_slow_request || stall > STALL || min_unit(latency) > unit;
    let longer = if had_slow_request { unit * 2 } else { unit };
    was_delayed.then(|| longer.max(min_unit(latency.max(stall))))
}

/// Returns a suite's store latency, measuring it on first use.
pub(super) async fn latency(suite: &'static str, subject: &Subject) -> Duration {
    let known = locked(&LATENCIES).get(suite).copied();
    match known {
        Some(latency) => latency,
        None => {
            let measured = measured(subject).await;
            // Zero means that the store failed, so let the next case measure again.
            if !measured.is_zero() {
                record_latency(suite, measured);
            }
            measured
        }
    }
}

/// Records a suite's latency if it is the highest seen so far.
pub(super) fn record_latency(suite: &'static str, latency: Duration) {
    let mut latencies = locked(&LATENCIES);
    let known = latencies.entry(suite).or_default();
    *known = latency.max(*known);
}

/// Measures request latency as the median of three acquire-and-release rounds.
///
/// Returns zero if the store fails. The case itself then reports the failure.
pub(super) async fn measured(subject: &Subject) -> Duration {
    let mut times = Vec::new();
    for number in 0..3 {
        let lock = subject.lock(&subject.key(&format!("latency {number}")), subject.long());
        let started = subject.clock().now();
        if lock.try_acquire().await.is_err() || lock.release().await.is_err() {
            return Duration::ZERO;
        }
        times.push(subject.clock().now().since(started) / 2);
    }
    times.sort();
    times[1]
}

/// Measures how late timers fire, which shows how loaded the machine is.
pub(super) struct Lateness {
    worst: Arc<AtomicU64>,
    /// Aborts the task when it is dropped.
    _task: JoinSet<()>,
}

impl Lateness {
    const TICK: Duration = Duration::from_millis(10);

    pub(super) fn watch() -> Self {
        let worst = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&worst);
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let before = Instant::now();
                tokio::time::sleep(Self::TICK).await;
                let late = before.elapsed().saturating_sub(Self::TICK);
                let late = u64::try_from(late.as_millis()).unwrap_or(u64::MAX);
                seen.fetch_max(late, Ordering::Relaxed);
            }
        });
        Self { worst, _task: task }
    }

    pub(super) fn worst(&self) -> Duration {
        Duration::from_millis(self.worst.load(Ordering::Relaxed))
    }
}
