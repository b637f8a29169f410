//! The workloads that compare leasehold with a rival.

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::library::Claim;
use crate::stats::{Unit, jain, median};
use crate::team::{self, Worker};
use crate::turn::{Turn, after, longest_wait, most_holds_waited, seconds, span, verify};
use crate::worker::{Load, Order};

pub(crate) struct Scenario {
    /// The word that selects it on the command line.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) unit: Unit,
    pub(crate) processes: u32,
    pub(crate) rounds: usize,
    /// What each process runs, and for how long per round.
    load: Load,
    window: Duration,
    measure: fn(&Self, &mut [Worker]) -> Result<Sample>,
}

/// The result of one round.
pub(crate) struct Sample {
    pub(crate) value: f64,
    pub(crate) fairness: Option<f64>,
}

pub(crate) const ALL: [&Scenario; 6] =
    [&LATENCY, &THROUGHPUT, &HANDOFF, &CONTENTION, &CONTENDED, &REPLICAS];

/// The scenarios that are quick enough for the main table.
pub(crate) const QUICK: [&Scenario; 4] = [&LATENCY, &THROUGHPUT, &HANDOFF, &CONTENTION];

pub(crate) const LATENCY: Scenario = Scenario {
    name: "latency",
    title: "Cycle, 1 task",
    unit: Unit::Seconds,
    processes: 1,
    rounds: 9,
    load: Load::ALONE,
    window: Duration::from_millis(80),
    measure: |this, team| {
        let turns = team::run(team, this.load_for(this.window))?;
        let value = median(turns.iter().map(|turn| seconds(turn.done - turn.asked)));
        Ok(Sample { value, fairness: None })
    },
};

pub(crate) const THROUGHPUT: Scenario = Scenario {
    name: "throughput",
    title: "Cycles/s, 64 keys",
    unit: Unit::PerSecond,
    processes: 1,
    rounds: 9,
    load: Load { tasks: 64, max_turns: 2_000, ..Load::ALONE },
    window: Duration::from_millis(250),
    measure: |this, team| {
        let turns = team::run(team, this.load_for(this.window))?;
        Ok(Sample { value: turns.len() as f64 / span(&turns), fairness: None })
    },
};

pub(crate) const CONTENDED: Scenario = Scenario {
    name: "contended",
    title: "Cycles/s, 1 key",
    processes: 2,
    rounds: 5,
    load: Load { tasks: 8, is_contended: true, ..Load::ALONE },
    window: Duration::from_millis(400),
    ..THROUGHPUT
};

pub(crate) const HANDOFF: Scenario = Scenario {
    name: "handoff",
    title: "Handoff",
    unit: Unit::Seconds,
    processes: 2,
    rounds: 7,
    // Only used for warming up.
    load: Load { is_contended: true, hold_ms: 1, ..Load::ALONE },
    window: Duration::from_millis(300),
    measure: |this, team| handoff(this, team, 10..30),
};

/// etcd can take 100 ms to start a watch, so there the waiter gets more time to settle.
#[cfg(feature = "etcd")]
pub(crate) const SETTLED_HANDOFF: Scenario = Scenario {
    title: "Handoff after a long wait",
    window: Duration::from_millis(800),
    measure: |this, team| handoff(this, team, 150..170),
    ..HANDOFF
};

pub(crate) const CONTENTION: Scenario = Scenario {
    name: "contention",
    title: "Longest wait; fairness",
    unit: Unit::Seconds,
    processes: 2,
    rounds: 3,
    load: Load { tasks: 8, is_contended: true, hold_ms: 5, ..Load::ALONE },
    window: Duration::from_millis(1_200),
    measure: |this, team| {
        let load = this.load_for(this.window);
        Ok(contention(&team::run(team, load)?, this.processes * load.tasks, load.until))
    },
};

/// Two processes hide an unfair turn, since each waits for only one other.
const REPLICAS: Scenario = Scenario {
    name: "replicas",
    title: "Longest wait, 10 processes",
    unit: Unit::Holds,
    processes: 10,
    rounds: 3,
    load: Load { tasks: 2, is_contended: true, hold_ms: 200, ..Load::ALONE },
    window: Duration::from_secs(10),
    measure: |this, team| {
        let turns = team::run(team, this.load_for(this.window))?;
        Ok(Sample { value: most_holds_waited(&turns) as f64, fairness: None })
    },
};

/// The comparison with redissun, which also has readers, permits and sets.
pub(crate) const EVERY_CLAIM: [&Scenario; 14] = [
    &LATENCY,
    &THROUGHPUT,
    &CONTENDED,
    &HANDOFF,
    &CONTENTION,
    &alone("readers", "Cycle, 1 reader", Claim::Shared),
    &crowd("readers", "Cycles/s, 2 × 8 readers", (2, 8), Claim::Shared, 0),
    &alone("permits", "Cycle, 1 permit", one_of(4)),
    &crowd("permits", "Cycles/s, 2 × 8 tasks, 4 permits", (2, 8), one_of(4), 0),
    &crowd("permits", "Cycles/s, 1 × 64 tasks, 100 permits", (1, 64), one_of(100), 0),
    &crowd("permits", "Holds of 10 ms/s, 1 × 200 tasks, 50 permits", (1, 200), one_of(50), 10),
    &crowd("permits", "Holds of 10 ms/s, 4 × 50 tasks, 50 permits", (4, 50), one_of(50), 10),
    &alone("sets", "Cycle, 3 permits at once", Claim::Permits { limit: 8, count: 3 }),
    &alone("sets", "Cycle, 3 keys at once", Claim::Set(3)),
];

pub(crate) const fn one_of(limit: u32) -> Claim {
    Claim::Permits { limit, count: 1 }
}

const fn alone(name: &'static str, title: &'static str, claim: Claim) -> Scenario {
    Scenario { name, title, load: Load { claim, ..Load::ALONE }, ..LATENCY }
}

const fn crowd(
    name: &'static str,
    title: &'static str,
    (processes, tasks): (u32, u32),
    claim: Claim,
    hold_ms: u64,
) -> Scenario {
    let load = Load { tasks, claim, hold_ms, ..CONTENDED.load };
    Scenario { name, title, processes, load, ..CONTENDED }
}

impl Scenario {
    /// Whether only one task runs, so that client and server are never busy at the same time.
    pub(crate) fn is_sequential(&self) -> bool {
        self.processes * self.load.tasks == 1
    }

    /// Opens connections, and lets the server compile scripts and plan statements.
    pub(crate) fn warm_up(&self, team: &mut [Worker]) -> Result<()> {
        team::run(team, self.load_for(Duration::from_millis(150))).map(drop)
    }

    pub(crate) fn measure(&self, team: &mut [Worker]) -> Result<Sample> {
        (self.measure)(self, team)
    }

    fn load_for(&self, window: Duration) -> Load {
        Load { until: after(window), ..self.load }
    }
}

/// Passes a lock back and forth, timing from the call to `release` until the waiter has the lock.
fn handoff(scenario: &Scenario, team: &mut [Worker], wait_ms: Range<u64>) -> Result<Sample> {
    let start = Instant::now();
    let mut turns = Vec::new();
    team[0].call(Order::Acquire(0))?;
    while turns.len() < 3 || start.elapsed() < scenario.window {
        team[1].send(Order::Acquire(0))?;
        // Random, so that the release is not in step with a waiter that polls.
        sleep(Duration::from_millis(fastrand::u64(wait_ms.clone())));
        team[0].send(Order::Release)?;
        team[1].receive()?;
        turns.append(&mut team[0].receive()?);
        team.swap(0, 1);
    }
    turns.append(&mut team[0].call(Order::Release)?);
    verify(&mut turns)?;
    let gaps = turns.windows(2).map(|pair| seconds(pair[1].entered - pair[0].left));
    Ok(Sample { value: median(gaps), fairness: None })
}

/// A task that is still waiting at `until` goes on to its turn. That wait counts in full, but the
/// turn does not count towards its share.
fn contention(turns: &[Turn], tasks: u32, until: u64) -> Sample {
    let mut shares = vec![0.0; tasks as usize];
    for turn in turns.iter().filter(|turn| turn.entered < until) {
        shares[turn.task as usize] += 1.0;
    }
    Sample { value: longest_wait(turns), fairness: Some(jain(&shares)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starved_task_has_no_share_and_its_whole_wait_counts() {
        let turn = |task, entered| Turn { task, entered, ..Turn::default() };
        let sample = contention(&[turn(0, 10), turn(1, 3_000_000_000)], 2, 100);
        assert_eq!((sample.value, sample.fairness), (3.0, Some(0.5)));
    }
}
