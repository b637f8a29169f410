//! The steps of a schedule, and the generator that picks them at random.

use std::time::Duration;

use fastrand::Rng;
use lock_core::Capability;
use lock_core::backend::{Limit, Mode};

use super::OWNERS;
use crate::subject::Subject;

/// The sender of a request. Most requests come from a holder of the key or a waiter for it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Who {
    /// The current owner in this slot.
    Owner(usize),
    /// A holder of the key, indexed in grant order.
    Holder(usize),
    /// A waiter for the key, indexed in arrival order.
    Waiter(usize),
}

/// One step of a schedule. Owners and keys are numbered.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// An owner sends a request for a key.
    Send(Who, usize, Op),
    /// A request is polled this many times, then dropped and undone. A fresh owner then takes over
    /// the slot.
    Drop(Who, usize, Op, usize),
    /// A fresh owner in this mode takes over a slot. The old owner does not release its keys.
    Replace(usize, Mode),
    /// Every owner renews a key, which shows who holds it.
    RenewAll(usize),
    Inspect(usize),
    Expire(usize),
    /// This many milliseconds pass.
    Pass(u64),
    /// All connections are cut, and the waiters rejoin the queue.
    Cut,
    LoseData,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Op {
    Acquire,
    /// Requests a token that exceeds the last one by at least this much.
    AcquireAbove(u64),
    Listen,
    Enqueue,
    /// Renews for this many milliseconds.
    Renew(u64),
    /// Raises the token beyond the last one by this much.
    Raise(u64),
    Release,
    /// Hands over to the owner this many slots ahead, wrapping around, or to the next eligible
    /// owner after that.
    HandOver(usize),
}

/// Picks the steps of a schedule from weighted choices.
pub(super) struct Generator {
    pub(super) keys: usize,
    modes: Vec<Mode>,
    pub(super) queues: bool,
    ttls: &'static [u64],
    ops: Vec<(u32, MakeOp)>,
    steps: Vec<(u32, MakeStep)>,
}

type MakeOp = fn(&Generator, &mut Rng) -> Op;
type MakeStep = fn(&Generator, &mut Rng) -> Step;

/// One hour in microseconds, far enough ahead that a clock-based token cannot catch up.
const FAR_AHEAD: u64 = 3_600_000_000;

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.usize(..all.len())]
}

/// Returns the weight and the item of each row that is marked as supported.
fn supported<T>(rows: impl IntoIterator<Item = (bool, u32, T)>) -> Vec<(u32, T)> {
    rows.into_iter()
        .filter_map(|(is_supported, weight, item)| is_supported.then_some((weight, item)))
        .collect()
}

fn pick_weighted<T: Copy>(rng: &mut Rng, all: &[(u32, T)]) -> T {
    let weights: u32 = all.iter().map(|(weight, _)| weight).sum();
    let mut at = rng.u32(..weights);
    let is_match = |(weight, _): &&(u32, T)| match at.checked_sub(*weight) {
        Some(rest) => {
            at = rest;
            false
        }
        None => true,
    };
    all.iter().find(is_match).expect("the index should be below the total weight").1
}

impl Who {
    fn for_op(op: Op, rng: &mut Rng) -> Self {
        let at = rng.usize(..3);
        match (op, rng.u32(..10)) {
            (Op::Renew(_) | Op::Raise(_) | Op::HandOver(_), 0..8) => Self::Holder(at),
            (Op::Release, 0..5) => Self::Holder(at),
            (Op::Release, 5..8) => Self::Waiter(at),
            _ => Self::Owner(rng.usize(..OWNERS)),
        }
    }
}

impl Generator {
    pub(super) fn of(subject: &Subject, keys: usize) -> Self {
        let has = |capability| subject.has(capability);
        let mut modes = vec![Mode::Exclusive; 2];
        if has(Capability::SharedLocks) {
            modes.extend([Mode::Shared; 2]);
        }
        if has(Capability::Semaphores) {
            modes.extend(
                [1, 2, 3]
                    .map(|of| Mode::Permit { of: Limit::new(of).expect("the limit is in range") }),
            );
        }

        // Nothing must expire between two steps, even on a slow machine.
        let is_exact = subject.is_exact();
        let ttls: &[u64] =
            if is_exact { &[1, 5_000, 60_000, 600_000] } else { &[600_000, 900_000] };

        // If leases may expire late, the model cannot predict which waiter the queue serves.
        let queues = subject.can_queue() && subject.lateness().is_zero();

        // Each row says whether the subject supports it, its weight, and how to generate it.
        let ops: [(bool, u32, MakeOp); 8] = [
            (true, 12, |_, _| Op::Acquire),
            (true, 5, |generator, rng| Op::Renew(pick(rng, generator.ttls))),
            (true, 8, |_, _| Op::Release),
            (queues, 10, |_, _| Op::Enqueue),
            (has(Capability::Hints), 1, |_, _| Op::Listen),
            (has(Capability::HandOver), 5, |_, rng| Op::HandOver(rng.usize(1..OWNERS))),
            (has(Capability::FencingFloor), 1, |_, rng| Op::AcquireAbove(rng.u64(..100_000))),
            (has(Capability::FencingFloor), 3, |_, rng| {
                Op::Raise(pick(rng, &[0, 5_000, FAR_AHEAD]))
            }),
        ];

        let replaces = is_exact || subject.can_expire();
        let hooks = is_exact;
        let steps: [(bool, u32, MakeStep); 11] = [
            (true, 50, |generator, rng| {
                let op = generator.op(rng);
                Step::Send(Who::for_op(op, rng), generator.key(rng), op)
            }),
            (true, 2, |generator, rng| {
                let op = generator.op(rng);
                Step::Drop(Who::for_op(op, rng), generator.key(rng), op, rng.usize(1..5))
            }),
            (true, 5, |generator, rng| Step::RenewAll(generator.key(rng))),
            (has(Capability::Inspect), 3, |generator, rng| Step::Inspect(generator.key(rng))),
            // Short waits, which most leases survive.
            (is_exact, 3, |_, rng| Step::Pass(rng.u64(1..500))),
            (is_exact, 2, |_, rng| Step::Pass(rng.u64(1..20_000))),
            (is_exact, 1, |_, rng| Step::Pass(rng.u64(60_000..120_000))),
            (subject.can_expire(), 2, |generator, rng| Step::Expire(generator.key(rng))),
            (replaces, 5, |generator, rng| {
                Step::Replace(rng.usize(..OWNERS), pick(rng, &generator.modes))
            }),
            (hooks && subject.cut_if_given().is_some(), 1, |_, _| Step::Cut),
            (hooks && subject.lose_data_if_given().is_some(), 1, |_, _| Step::LoseData),
        ];

        Self { keys, modes, queues, ttls, ops: supported(ops), steps: supported(steps) }
    }

    /// Returns the TTL of every claim.
    pub(super) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttls[1])
    }

    /// Picks a key, favouring the first so that requests contend.
    fn key(&self, rng: &mut Rng) -> usize {
        rng.usize(..self.keys * 2).saturating_sub(self.keys)
    }

    fn op(&self, rng: &mut Rng) -> Op {
        pick_weighted(rng, &self.ops)(self, rng)
    }

    /// Generates a schedule that assigns each owner a mode and then has up to `max` random steps.
    pub(super) fn schedule(&self, rng: &mut Rng, max: usize) -> Vec<Step> {
        let mut steps: Vec<_> =
            (0..OWNERS).map(|number| Step::Replace(number, pick(rng, &self.modes))).collect();

        // Half of the schedules start with every owner contending for one key.
        if rng.bool() {
            let op = if self.queues { Op::Enqueue } else { Op::Acquire };
            steps.extend((0..OWNERS).map(|number| Step::Send(Who::Owner(number), 0, op)));
        }

        for _ in 0..rng.usize(1..=max) {
            steps.push(pick_weighted(rng, &self.steps)(self, rng));
        }

        // Favour one mode, so that owners share keys, wait for permits and can hand over.
        let common_mode = pick(rng, &self.modes);
        for step in &mut steps {
            if let Step::Replace(_, mode) = step
                && rng.bool()
            {
                *mode = common_mode;
            }
        }
        steps
    }
}
