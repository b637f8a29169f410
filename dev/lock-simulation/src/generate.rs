//! Turns a seed into a scenario.
//!
//! Each seed enables only some kinds of actions and faults. If every run had all of them, the
//! common ones would crowd out the states that the rare ones need.

mod faults;
mod served;
mod sharing;
mod steps;

use fastrand::Rng;

use crate::scenario::{
    Features, JobSetup, Millis, ProcessSetup, RegisterSetup, Scenario, Setup, Store,
};

/// The longest TTL of a lock. A quorum keeps a node that lost its data out for longer than this.
pub(crate) const MAX_TTL: Millis = 30_000;

pub(crate) const TTLS: [Millis; 5] = [600, 2_000, 5_000, 10_000, MAX_TTL];

struct Generator {
    rng: Rng,
    setup: Setup,
    /// The period in which steps and faults begin.
    span: Millis,
    keys: u32,
    /// Whether locks may be shared or permits.
    has_modes: bool,
    has_values: bool,
    /// Whether the applications use unusual settings, and ignore their leases.
    is_impolite: bool,
}

impl Scenario {
    /// Generates the scenario for a seed. The result changes with this crate's code.
    pub fn from_seed(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let setup = setup(seed, &mut rng);
        let mut generator = Generator {
            span: pick(&mut rng, [2_000, 10_000, 30_000, 60_000]),
            keys: rng.u32(1..=4),
            has_modes: rng.bool(),
            has_values: match setup.store {
                Store::Memory(features) => features.values,
                Store::Quorum { .. } => false,
                Store::Register(_) => true,
            },
            is_impolite: !one_in(&mut rng, 3),
            rng,
            setup,
        };
        let mut faults = generator.faults();
        let mut steps = generator.steps(&faults);
        faults.extend(generator.faults_for_changes_of_ttl(&steps));
        faults.extend(generator.faults_for_tickets(&steps));
        steps.sort_by_key(|step| step.at);
        faults.sort_by_key(|fault| fault.at);
        Self { setup: generator.setup, steps, faults }
    }
}

fn pick<T, const N: usize>(rng: &mut Rng, options: [T; N]) -> T {
    rng.choice(options).unwrap()
}

fn one_in(rng: &mut Rng, n: u32) -> bool {
    rng.u32(..n) == 0
}

/// Returns a time up to `max`, with every order of magnitude about equally likely.
fn any_scale(rng: &mut Rng, max: Millis) -> Millis {
    let limit = max >> rng.u32(..=max.ilog2().min(10));
    rng.u64(limit / 2..=limit)
}

fn setup(seed: u64, rng: &mut Rng) -> Setup {
    let store = match rng.u32(..10) {
        0..4 => {
            let all = rng.bool();
            let [hints, queue, hand_over, values, renew_batch, batch] =
                [(); 6].map(|()| all || rng.bool());
            let queue = queue && hints;
            let batch = batch && renew_batch;
            let skips = rng.bool();
            Store::Memory(Features { hints, queue, hand_over, values, renew_batch, batch, skips })
        }
        4..7 => {
            let nodes = pick(rng, [3, 3, 5]);
            let most = pick(rng, [0, 10, 200, 3_000]);
            let skews = (0..nodes).map(|_| rng.u64(..=most)).collect();
            Store::Quorum { skews, batches: rng.bool() }
        }
        _ => {
            let [queue, watch, batches, exclusive] = [(); 4].map(|()| rng.bool());
            let whole_seconds = one_in(rng, 3);
            let cheap = exclusive && !whole_seconds;
            Store::Register(RegisterSetup {
                queue,
                watch,
                batches,
                exclusive,
                cheap,
                whole_seconds,
            })
        }
    };
    let mut setup = Setup {
        seed,
        has_pool: matches!(store, Store::Memory(_)) && rng.bool(),
        store,
        max_requests: pick(rng, [None, Some(4), Some(5), Some(10), Some(16), Some(256)]),
        ttl: pick(rng, TTLS),
        job: JobSetup {
            period: pick(rng, [2_000, 5_000, 20_000]),
            attempts: rng.u32(1..=3),
            catches_up_all: rng.bool(),
            at_least: pick(rng, [0, 0, 0, 700, 4_000, 45_000, 200_000]),
            at_most: one_in(rng, 4).then(|| any_scale(rng, 6_000) + 5),
        },
        processes: Vec::new(),
    };
    let farthest = pick(rng, [0, 1, 5, 5, 20, 75, 900]);
    let drifts = rng.bool();
    for process in 0..rng.usize(2..=4) {
        let distance = pick(rng, [farthest, farthest, farthest / 20]);
        let latency = (0..setup.nodes()).map(|_| distance >> pick(rng, [0, 0, 1, 3])).collect();
        let drift = if drifts { pick(rng, [-9_900, -1_000, 0, 9_900]) } else { 0 };
        let timeout = one_in(rng, 8).then(|| pick(rng, [300, 5_000]).max(5 * distance));
        let current_reads = (seed >> process) & 1 == 1;
        setup.processes.push(ProcessSetup { latency, drift, timeout, current_reads });
    }
    setup
}

impl Generator {
    fn process(&mut self) -> usize {
        self.rng.usize(..self.setup.processes.len())
    }
}
