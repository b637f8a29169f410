//! Runs many seeds, adds up what they exercised, and explains a failure.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::Mutex;
use std::time::Duration;

use crate::check::{Coverage, Excuses, Rule, Severity, Violation};
use crate::run::{Outcome, run, trace};
use crate::scenario::Scenario;
use crate::shrink::shrink;

/// How many lines of the timeline an explanation shows before the violation.
const CONTEXT: usize = 80;

/// The faults and rare paths that a campaign of any size should reach.
const EXPECTED: [&str; 50] = [
    "aimed fault",
    "attempt stopped by a tombstone",
    "backend panic",
    "batch of renewals",
    "batch on a quorum's node",
    "blocked key",
    "call to until_free",
    "cancellation",
    "changed schedule",
    "chosen retry",
    "closed connection",
    "coalesced batch",
    "coalesced batch on a register",
    "crash",
    "data loss",
    "duplicated request",
    "hand-over",
    "lapsed grant",
    "late request",
    "lost request",
    "lost response",
    "partial renewal",
    "partition",
    "pause",
    "paused job",
    "raised token",
    "redeemed ticket",
    "refused record lock",
    "rejected login",
    "replayed response",
    "requested attempt",
    "return to a snapshot",
    "revocation",
    "run with a change of TTL beside a late renewal",
    "run with a hand-over to a waiter on a register",
    "run with a marker that a probe finds",
    "run with a marker that a read finds",
    "run with an operator who races a replica",
    "run with attempts that share a write",
    "run with holders that share a write",
    "run with permits that enter together",
    "set of permits",
    "skipped batch member",
    "slow response",
    "stalled request",
    "store down",
    "task under a lease",
    "throttled request",
    "undo",
    "withdrawn request",
];

/// The results of many seeds. Its `Display` output is the summary.
#[derive(Debug, Default)]
pub struct Campaign {
    /// The seeds with a violation that blocks a release, each with the first of those.
    pub failures: BTreeMap<u64, Violation>,
    /// The seeds that have only other violations, each with its first.
    pub alarms: BTreeMap<u64, Violation>,
    /// How often each kind of fault and each rare path occurred.
    tally: BTreeMap<&'static str, u64>,
    excuses: Excuses,
    /// How often each rule met what looked like a violation outside the envelope.
    outside: BTreeMap<Rule, u64>,
    coverage: Coverage,
    /// The seeds with at least one call inside the envelope, and those with no call outside it.
    seeds_partly_inside: u64,
    seeds_wholly_inside: u64,
    seeds: u64,
    simulated: Duration,
}

impl Campaign {
    /// Runs the seeds on all cores, until they run out or `max_failures` of them have failed.
    pub fn run(seeds: impl Iterator<Item = u64> + Send, max_failures: usize) -> Self {
        let state = Mutex::new((seeds, Self::default()));
        let next = || {
            let (seeds, campaign) = &mut *state.lock().unwrap();
            seeds.next().filter(|_| campaign.failures.len() < max_failures)
        };
        std::thread::scope(|scope| {
            for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(|| {
                    while let Some(seed) = next() {
                        let outcome = run(&Scenario::from_seed(seed));
                        state.lock().unwrap().1.add(seed, outcome);
                    }
                });
            }
        });
        state.into_inner().unwrap().1
    }

    /// Lists the faults and rare paths that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        EXPECTED.into_iter().filter(|what| !self.tally.contains_key(what)).collect()
    }

    /// Counts the outcome of one seed.
    pub fn add(&mut self, seed: u64, outcome: Outcome) {
        let worst = outcome.worst().cloned();
        self.seeds += 1;
        self.simulated += outcome.took;
        for (what, count) in outcome.tally {
            *self.tally.entry(what).or_default() += count;
        }
        for (excuse, count) in outcome.excuses {
            let total = self.excuses.entry(excuse).or_default();
            total.used += count.used;
            total.needed += count.needed;
        }
        for (rule, count) in outcome.outside {
            *self.outside.entry(rule).or_default() += count;
        }

        let Coverage { calls, inside } = outcome.coverage;
        self.coverage.calls += calls;
        self.coverage.inside += inside;
        self.seeds_partly_inside += u64::from(inside > 0);
        self.seeds_wholly_inside += u64::from(inside == calls);

        if let Some(violation) = worst {
            match violation.severity {
                Severity::Blocking => self.failures.insert(seed, violation),
                Severity::Ordinary => self.alarms.insert(seed, violation),
            };
        }
    }
}

impl fmt::Display for Campaign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.simulated.as_secs() / 3_600;
        writeln!(f, "{} seeds, {hours} simulated hours", self.seeds)?;
        for (what, count) in &self.tally {
            writeln!(f, "{count:>12}  {what}")?;
        }
        for what in self.missing() {
            writeln!(f, "{:>12}  {what}", 0)?;
        }
        writeln!(f, "{:>12}{:>12}  excuse (needed: no other one applied)", "used", "needed")?;
        for ((rule, excuse), count) in &self.excuses {
            writeln!(f, "{:>12}{:>12}  {rule:?}: {excuse:?}", count.used, count.needed)?;
        }
        for (rule, count) in &self.outside {
            writeln!(f, "{count:>12}  {rule:?}: not judged, because it was outside the envelope")?;
        }

        let percent = |part: u64, whole: u64| 100 * part / whole.max(1);
        writeln!(
            f,
            "inside the envelope: {}% of the calls, some calls of {}% of the seeds, and all calls \
             of {}%",
            percent(self.coverage.inside, self.coverage.calls),
            percent(self.seeds_partly_inside, self.seeds),
            percent(self.seeds_wholly_inside, self.seeds),
        )?;

        for (label, seeds) in [("alarm ", &self.alarms), ("FAILED", &self.failures)] {
            for (seed, violation) in seeds {
                writeln!(f, "{label}  seed {seed}: {violation}")?;
                writeln!(f, "        replay it with `cargo xtask simulate --seed {seed}`")?;
            }
        }
        Ok(())
    }
}

/// Shrinks a failing scenario, and describes the result with the end of its timeline.
pub fn explain(scenario: Scenario, violation: &Violation) -> String {
    let scenario = shrink(scenario, violation);
    let Outcome { violations, timeline, .. } = trace(&scenario);
    let shrunk = violations.iter().find(|one| one.rule == violation.rule);
    let violation = shrunk.unwrap_or(violation);
    let end = timeline.partition_point(|(at, _)| *at <= violation.at);
    let mut text = format!("The smallest scenario that still fails:\n\n{scenario}\n");
    if end > CONTEXT {
        writeln!(text, "({} earlier lines; `--trace` shows them all)", end - CONTEXT).unwrap();
    }
    for (at, line) in &timeline[end.saturating_sub(CONTEXT)..end] {
        writeln!(text, "{:>9.3} {line}", at.as_secs_f64()).unwrap();
    }
    format!("{text}\n{violation}")
}
