//! Measures for how long the test process was kept from running, which can explain a lost lease.
//!
//! Two things count: a gap in which the whole process stood still, and, on Linux, the time that a
//! thread of the case was runnable but waited for a CPU. Neither includes time that a backend
//! spends blocking or computing, so a slow backend cannot pass for a slow machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::clock::{Clock, Moment, SystemClock};

use super::skip::{Skip, SkipKind};

const TICK: Duration = Duration::from_millis(200);

/// The stalls of one case. They are recorded only after [`watch`](Self::watch).
#[derive(Clone, Default)]
pub(crate) struct Stalls(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    last_tick: Option<Moment>,
    longest_gap: Duration,
    threads: Vec<Thread>,
}

struct Thread {
    schedstat: PathBuf,
    /// The total time that the thread had waited for a CPU, at each tick.
    waits: Vec<(Moment, Duration)>,
}

impl Stalls {
    /// Includes the calling thread in the measurement.
    pub(crate) fn add_this_thread(&self) {
        if let Ok(schedstat) = fs::canonicalize("/proc/thread-self/schedstat") {
            self.0.lock().unwrap().threads.push(Thread { schedstat, waits: Vec::new() });
        }
    }

    /// Records stalls until every clone is dropped.
    pub(crate) fn watch(&self) {
        self.0.lock().unwrap().tick(SystemClock.now());
        let record = Arc::downgrade(&self.0);
        std::thread::spawn(move || {
            while let Some(record) = record.upgrade() {
                std::thread::sleep(TICK);
                record.lock().unwrap().tick(SystemClock.now());
            }
        });
    }

    /// Skips the case as slow if stalls could have used up a renewed lease or a wait of this
    /// length. Call it only once something has gone wrong.
    ///
    /// The threshold is half of `time`: a renewal is due with two thirds of the TTL left, less
    /// jitter and the client's safety margins.
    pub(crate) fn excuse(&self, time: Duration) -> Result<(), Skip> {
        let mut record = self.0.lock().unwrap();
        if record.last_tick.is_none() {
            return Ok(());
        }
        // Right after a stall, the case may run before the watching thread does.
        record.tick(SystemClock.now());
        let stall = record.worst_within(time);
        if stall < time / 2 {
            return Ok(());
        }
        let reason = format!("the process was stalled for {stall:.1?} of a {time:?} lease or wait");
        Err(Skip { kind: SkipKind::Slow, reason })
    }
}

impl Record {
    fn tick(&mut self, now: Moment) {
        if let Some(last) = self.last_tick.replace(now) {
            self.longest_gap = self.longest_gap.max(now.since(last).saturating_sub(TICK));
        }
        for thread in &mut self.threads {
            thread.waits.extend(waited_for_cpu(&thread.schedstat).map(|total| (now, total)));
        }
    }

    /// Returns the longest gap, or the most that one thread waited within any span of `window`.
    fn worst_within(&self, window: Duration) -> Duration {
        let mut worst = self.longest_gap;
        for Thread { waits, .. } in &self.threads {
            for (now, total) in waits {
                let first = waits.partition_point(|(then, _)| now.since(*then) > window);
                worst = worst.max(total.saturating_sub(waits[first].1));
            }
        }
        worst
    }
}

/// Reads the second field of a `schedstat` file. Returns `None` once the thread has ended.
fn waited_for_cpu(schedstat: &Path) -> Option<Duration> {
    let text = fs::read_to_string(schedstat).ok()?;
    text.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_a_gap_of_half_the_lease_is_an_excuse() {
        for (gap, is_excused) in [(4 * SECOND, false), (6 * SECOND, true)] {
            let stalls = Stalls::default();
            let now = SystemClock.now();
            // These ticks lie in the future, so the real time that this test takes adds no gap.
            for at in [now.after(100 * gap), now.after(101 * gap)] {
                stalls.0.lock().unwrap().tick(at);
            }
            assert_eq!(stalls.excuse(10 * SECOND).is_err(), is_excused, "{gap:?}");
        }
    }

    #[test]
    fn waits_for_a_cpu_add_up_only_within_one_lease() {
        let waits = (0..100).map(|n| (Moment::from_start(n * SECOND), n * SECOND / 5)).collect();
        let threads = vec![Thread { schedstat: PathBuf::new(), waits }];
        let record = Record { threads, ..Record::default() };
        assert_eq!(record.worst_within(10 * SECOND), 2 * SECOND);
    }
}
