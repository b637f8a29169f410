//! Turns a seed into a scenario.
//!
//! Each seed enables only some kinds of actions and faults. If every run had all of them, the
//! common ones would crowd out the states that the rare ones need.

use fastrand::Rng;

use crate::scenario::{
    Action, Ending, Extra, Fault, FaultKind, Features, JobSetup, LockUse, Millis, Mode, Order,
    ProcessSetup, RegisterSetup, Scenario, Setup, Step, Store, Times, Wait, Work, ms,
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
            rng,
            setup,
        };
        let mut faults = generator.faults();
        let mut steps = generator.steps(&faults);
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
            let (queue, batch, skips) = (queue && hints, batch && renew_batch, rng.bool());
            Store::Memory(Features { hints, queue, hand_over, values, renew_batch, batch, skips })
        }
        4..7 => {
            let (nodes, most) = (pick(rng, [3, 3, 5]), pick(rng, [0, 10, 200, 3_000]));
            let skews = (0..nodes).map(|_| rng.u64(..=most)).collect();
            Store::Quorum { skews, batches: rng.bool() }
        }
        _ => {
            let [queue, watch, batches, exclusive] = [(); 4].map(|()| rng.bool());
            let whole_seconds = one_in(rng, 3);
            Store::Register(RegisterSetup { queue, watch, batches, exclusive, whole_seconds })
        }
    };
    let mut setup = Setup {
        seed,
        store,
        max_requests: pick(rng, [None, Some(4), Some(16), Some(256)]),
        ttl: pick(rng, TTLS),
        job: JobSetup {
            period: pick(rng, [2_000, 5_000, 20_000]),
            attempts: rng.u32(1..=3),
            catches_up_all: rng.bool(),
        },
        processes: Vec::new(),
    };
    let (farthest, drifts) = (pick(rng, [0, 1, 5, 5, 20, 75, 900]), rng.bool());
    for _ in 0..rng.usize(2..=4) {
        let distance = pick(rng, [farthest, farthest, farthest / 20]);
        let latency = (0..setup.nodes()).map(|_| distance >> pick(rng, [0, 0, 1, 3])).collect();
        let drift = if drifts { pick(rng, [-9_900, -1_000, 0, 9_900]) } else { 0 };
        setup.processes.push(ProcessSetup { latency, drift });
    }
    setup
}

impl Generator {
    fn process(&mut self) -> usize {
        self.rng.usize(..self.setup.processes.len())
    }

    fn faults(&mut self) -> Vec<Fault> {
        let rng = &mut self.rng;
        let mut kinds = vec![
            FaultKind::Slow(any_scale(rng, 3_000)),
            FaultKind::Slow(rng.u64(..=self.setup.ttl.min(15_000) / 3)),
            FaultKind::Throttle(any_scale(rng, 100)),
            FaultKind::LoseRequests(rng.u8(5..60)),
            FaultKind::LoseResponses(rng.u8(5..60)),
            FaultKind::Late(any_scale(rng, 20_000)),
            FaultKind::Duplicate,
            FaultKind::Panic,
            FaultKind::Partition,
            FaultKind::Down,
            FaultKind::Reset,
            FaultKind::Rotation,
            FaultKind::Pause,
            FaultKind::Crash,
            match self.setup.store {
                Store::Register(_) if rng.bool() => FaultKind::Restore(rng.u64(..=self.span)),
                _ => FaultKind::Wipe,
            },
        ];
        rng.shuffle(&mut kinds);
        kinds.truncate(pick(rng, [0, 1, 1, 2, 3, 6, 15]));
        let mut faults = Vec::new();
        for kind in kinds {
            let count = if kind.loses_data() { 1 } else { self.rng.u32(1..=3) };
            faults.extend((0..count).map(|_| self.fault(kind)));
        }
        faults
    }

    fn fault(&mut self, kind: FaultKind) -> Fault {
        let (one, nodes) = (Some(self.process()), self.setup.nodes());
        let rng = &mut self.rng;
        let (at, node) = (rng.u64(..self.span), Some(rng.usize(..nodes)).filter(|_| nodes > 1));
        let lasts = pick(rng, [any_scale(&mut rng.clone(), 40_000), self.span / 4, self.span]);
        let mut fault = Fault { at, lasts, kind, process: None, node: None };
        match kind {
            FaultKind::Pause | FaultKind::Crash => fault.process = one,
            FaultKind::Rotation => {}
            FaultKind::Wipe if nodes > 1 => (fault.node, fault.lasts) = (node, MAX_TTL + 1_000),
            // Tokens outgrow those that were lost only once the clock has moved on.
            FaultKind::Wipe | FaultKind::Restore(_) => fault.lasts = rng.u64(5..2_000),
            _ => {
                fault.process = one.filter(|_| rng.bool());
                fault.node = node.filter(|_| !one_in(rng, 3));
            }
        }
        fault
    }

    fn steps(&mut self, faults: &[Fault]) -> Vec<Step> {
        let mut steps = Vec::new();
        let cancels = pick(&mut self.rng, [0, 0, 10, 40]);
        let mut kinds: Vec<_> = (0..9).filter(|_| one_in(&mut self.rng, 3)).collect();
        kinds.extend([0; 3]);
        let mut at = 0;
        for _ in 0..pick(&mut self.rng, [4, 12, 30, 60]) {
            // Steps that begin together contend, and share batches.
            at = if one_in(&mut self.rng, 3) { at } else { self.rng.u64(..self.span) };
            let kind = self.rng.choice(&kinds).unwrap();
            let (action, process) = (self.action(*kind), self.process());
            let cancel = (self.rng.u32(..100) < cancels).then(|| self.rng.u32(1..16));
            // Replicas of a service tend to do the same thing at about the same time.
            if one_in(&mut self.rng, 5) {
                let (at, process) = (at + any_scale(&mut self.rng, 4_000), self.process());
                steps.push(Step { at, process, action: action.clone(), cancel: None });
            }
            let step = Step { at, process, action, cancel };
            if one_in(&mut self.rng, 4) {
                steps.extend(self.rival(&step));
            }
            steps.push(step);
        }
        // Jobs are the only workload with a long memory, so they have the most to lose.
        let loses_data = faults.iter().any(|fault| fault.kind.loses_data());
        if self.has_values && (loses_data || one_in(&mut self.rng, 4)) {
            steps.extend(self.served_job(faults));
        }
        steps
    }

    /// Returns the job's replicas, one of which may be broken, and what its operators do.
    fn served_job(&mut self, faults: &[Fault]) -> Vec<Step> {
        let (span, processes) = (self.span, self.setup.processes.len());
        let restarts = faults.iter().filter(|fault| fault.kind == FaultKind::Crash);
        let restarts = restarts.map(|crash| (crash.at + crash.lasts, crash.process.unwrap()));
        let mut starts: Vec<_> = (0..processes).map(|one| (0, one)).chain(restarts).collect();
        let changed = pick(&mut self.rng, [Times::Usual, Times::Respelled, Times::Halved]);
        if changed != Times::Usual {
            starts.push((self.rng.u64(1..2 * span), self.rng.usize(..processes)));
        }
        let (broken, mut steps) = (self.rng.usize(..2 * processes), Vec::new());
        for (at, process) in starts {
            let (lasts, mut work) = (self.rng.u64(span / 2..span * 2), self.work());
            if process == broken {
                work.fails = 100;
            }
            let (times, listens) = (if at == 0 { Times::Usual } else { changed }, self.rng.bool());
            let action = Action::Serve { lasts, work, times, listens };
            steps.push(Step { at, process, action, cancel: None });
        }
        let rng = &mut self.rng;
        let pause = rng.bool().then(|| Action::PauseJob { lasts: rng.u64(1..span.min(30_000)) });
        let requests: Vec<_> =
            (0..pick(rng, [0, 0, 1, 4])).map(|_| Action::AskJob { retry: rng.bool() }).collect();
        for action in pause.into_iter().chain(requests) {
            steps.push(Step {
                at: rng.u64(..span),
                process: rng.usize(..processes),
                action,
                cancel: None,
            });
        }
        steps
    }

    /// Returns a step in which the next process waits for the same keys while they are held.
    fn rival(&mut self, step: &Step) -> Option<Step> {
        let (mut action, rng) = (step.action.clone(), &mut self.rng);
        let is_single = matches!(action, Action::Lock(_));
        let (Action::Lock(each) | Action::Burst { each, .. }) = &mut action else { return None };
        let round_trip = Millis::try_from(self.setup.round_trip(step.process).as_millis()).unwrap();
        let (at, work) = (step.at + 2 * round_trip + rng.u64(..=each.work / 2), each.work);
        let wait = if is_single && rng.bool() { round_trip / 2 + 10 } else { work + 10_000 };
        let times = (work / wait).clamp(1, 200).try_into().unwrap();
        *each = LockUse { wait: Wait::AtMost(wait), times, work: 1, ..*each };
        let process = (step.process + 1) % self.setup.processes.len();
        Some(Step { at, process, action, cancel: None })
    }

    fn action(&mut self, kind: u32) -> Action {
        let (mut each, work) = (self.lock_use(), self.work());
        let rng = &mut self.rng;
        match kind {
            1 => {
                (each.key, each.times) = (each.key * 4, 1);
                Action::Burst { keys: pick(rng, [3, 8, 8, 20, 70]), each }
            }
            2 => {
                let keys = (0..rng.u32(2..=7)).map(|_| rng.u32(..8)).collect();
                Action::Set { keys, work: work.takes }
            }
            3 => Action::Revoke { key: each.key },
            4 => Action::Elect { lasts: rng.u64(..self.span) },
            5 => Action::RunJob { occurrence: rng.u32(..3), work },
            6 => Action::Once { key: rng.u32(..3), work },
            7 if self.has_values => {
                Action::Request { key: rng.u32(..3), payload: pick(rng, [0, 0, 0, 1]), work }
            }
            // An impatient waiter that keeps coming back.
            8 => {
                let wait = Wait::AtMost(any_scale(rng, 1_000) + 50);
                Action::Lock(LockUse { wait, times: rng.u32(10..60), work: 1, ..each })
            }
            _ => Action::Lock(each),
        }
    }

    fn work(&mut self) -> Work {
        Work { takes: any_scale(&mut self.rng, 6_000), fails: pick(&mut self.rng, [0, 0, 30]) }
    }

    fn lock_use(&mut self) -> LockUse {
        let has_queue = match self.setup.store {
            Store::Memory(Features { queue, .. })
            | Store::Register(RegisterSetup { queue, .. }) => queue,
            Store::Quorum { .. } => false,
        };
        let rng = &mut self.rng;
        let mode = match rng.u32(..4) {
            0 if self.has_modes => Mode::Shared,
            1 if self.has_modes && self.setup.nodes() == 1 => Mode::Permit(rng.u32(2..=3)),
            _ => Mode::Exclusive,
        };
        let ttl = if rng.bool() { self.setup.ttl } else { pick(rng, TTLS) };
        let (wait, work) = (any_scale(rng, 20_000), any_scale(rng, 2 * ttl));
        // Without any work, each request follows the last one at once, and may overtake parts of
        // it.
        let work = if one_in(rng, 5) { 0 } else { work };
        // No wait ever ends if every grant arrives too late.
        let is_hopeless =
            (0..self.setup.processes.len()).any(|id| self.setup.operation(id) > ms(ttl));
        let patient = if is_hopeless { Wait::AtMost(60_000) } else { Wait::Forever };
        LockUse {
            key: rng.u32(..self.keys),
            mode,
            ttl,
            wait: pick(rng, [Wait::No, Wait::AtMost(wait), Wait::AtMost(wait), patient]),
            order: match rng.u32(..5) {
                0 => Order::Race,
                1 if has_queue => Order::Fifo,
                _ => Order::Default,
            },
            renews: !one_in(rng, 4),
            work,
            extra: match rng.u32(..8) {
                0 | 4 => Extra::RenewTo(pick(rng, TTLS)),
                1 => Extra::DetachAndResume,
                2 | 3 if self.has_values && mode == Mode::Exclusive => Extra::Count,
                _ => Extra::Nothing,
            },
            ending: match rng.u32(..6) {
                0 => Ending::Drop,
                1 => Ending::CancelRelease(rng.u32(1..5)),
                _ => Ending::Release,
            },
            times: if work < 500 { pick(rng, [1, 1, 3, 10]) } else { 1 },
        }
    }
}
