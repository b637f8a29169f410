//! Chooses what the applications of a scenario do.

use super::{Generator, MAX_TTL, TTLS, any_scale, one_in, pick};
use crate::scenario::{
    Action, Attention, Ending, Exit, Extra, Fault, Features, LockUse, Millis, Mode, Order,
    RegisterSetup, Renewals, Retry, RunUse, SetUse, Shutdown, Step, Store, Wait, Work, ms,
};

impl Generator {
    pub(super) fn steps(&mut self, faults: &[Fault]) -> Vec<Step> {
        let mut steps = Vec::new();
        let cancels = pick(&mut self.rng, [0, 0, 10, 40]);
        let mut kinds: Vec<_> = (0..12).filter(|_| one_in(&mut self.rng, 3)).collect();
        kinds.extend([0; 3]);
        let mut at = 0;
        for _ in 0..pick(&mut self.rng, [4, 12, 30, 60]) {
            // Steps that begin together contend, and share batches.
            at = if one_in(&mut self.rng, 3) { at } else { self.rng.u64(..self.span) };
            let kind = self.rng.choice(&kinds).unwrap();
            let action = self.action(*kind);
            let process = self.process();
            let cancel = (self.rng.u32(..100) < cancels).then(|| self.rng.u32(1..16));
            // Replicas of a service tend to do the same thing at about the same time.
            if one_in(&mut self.rng, 5) {
                let at = at + any_scale(&mut self.rng, 4_000);
                let process = self.process();
                steps.push(Step { at, process, action: action.clone(), cancel: None });
            }
            let step = Step { at, process, action, cancel };
            // Several tasks of one process pass a key among themselves.
            if *kind == 11 {
                steps.extend([step.clone(), step.clone()]);
            }
            if *kind == 11 || one_in(&mut self.rng, 4) {
                steps.extend(self.rival(&step));
            }
            steps.push(step);
        }
        if self.setup.nodes() == 1 && one_in(&mut self.rng, 3) {
            for ticket in 0..pick(&mut self.rng, [1, 4]) {
                steps.extend(self.deliveries(ticket, cancels));
            }
        }
        if self.has_modes && one_in(&mut self.rng, 2) {
            steps.extend(self.shared_key(cancels));
        }
        if self.has_modes && self.setup.nodes() == 1 && one_in(&mut self.rng, 8) {
            steps.extend(self.half_used_semaphore());
        }
        // Jobs are the only workload with a long memory, so they have the most to lose.
        let loses_data = faults.iter().any(|fault| fault.kind.loses_data());
        if self.has_values && (loses_data || one_in(&mut self.rng, 4)) {
            steps.extend(self.served_job(faults));
        }
        if self.has_modes && self.setup.nodes() == 1 && one_in(&mut self.rng, 4) {
            steps.extend(self.permits_behind_a_writer(cancels));
        }
        steps
    }

    /// Returns the steps in which a ticket is made, and delivered to up to four workers.
    fn deliveries(&mut self, ticket: u32, cancels: u32) -> Vec<Step> {
        let usage = self.lock_use();
        let usage = LockUse { mode: Mode::Exclusive, work: usage.work / 4, ..usage };
        // The manual advises this for a ticket that has to last.
        let extra = pick(&mut self.rng, [usage.extra, usage.extra, Extra::RenewTo(MAX_TTL)]);
        let mut usage = LockUse { extra, ..usage };
        if self.is_impolite && one_in(&mut self.rng, 8) {
            usage.max_hold = Some(usage.work / 2 + 1);
            usage.attention = Attention::Blind;
        }
        let at = self.rng.u64(..self.span);
        let mut actions = vec![Action::PassOn { ticket, usage }];
        for _ in 0..self.rng.u32(1..=4) {
            let delay = any_scale(&mut self.rng, 2 * usage.ttl);
            let after = pick(&mut self.rng, [0, delay]);
            actions.push(Action::Redeem {
                ticket,
                after,
                work: any_scale(&mut self.rng, usage.ttl),
            });
        }
        let step = |action| {
            let cancel = (self.rng.u32(..100) < cancels).then(|| self.rng.u32(1..24));
            Step { at, process: self.process(), action, cancel }
        };
        actions.into_iter().map(step).collect()
    }

    /// Returns a step in which the next process waits for the same keys while they are held.
    fn rival(&mut self, step: &Step) -> Option<Step> {
        let mut action = step.action.clone();
        let rng = &mut self.rng;
        let is_single = matches!(action, Action::Lock(_));
        let (Action::Lock(each) | Action::Burst { each, .. }) = &mut action else { return None };
        let round_trip = Millis::try_from(self.setup.round_trip(step.process).as_millis()).unwrap();
        let at = step.at + 2 * round_trip + rng.u64(..=each.work / 2);
        let work = each.work;
        let wait = if is_single && rng.bool() { round_trip / 2 + 10 } else { work + 10_000 };
        let times = (work / wait).clamp(1, 150).try_into().unwrap();
        *each = LockUse { wait: Wait::AtMost(wait), times, work: 1, ..*each };
        let process = (step.process + 1) % self.setup.processes.len();
        Some(Step { at, process, action, cancel: None })
    }

    fn action(&mut self, kind: u32) -> Action {
        let mut each = self.lock_use();
        let work = self.work();
        let rng = &mut self.rng;
        // The most delicate time is when the work is about to end.
        let grace = pick(rng, [0, 100, 1_000]);
        let after =
            pick(&mut rng.fork(), [rng.u64(..=work.takes), work.takes.saturating_sub(grace / 2)]);
        let shutdown = Shutdown { after, grace };
        match kind {
            1 => {
                each.key *= 4;
                each.times = 1;
                Action::Burst { keys: pick(rng, [3, 8, 8, 20, 70]), each }
            }
            2 => {
                // Only a large set tries several keys at once more than once.
                let (most, range) = if one_in(rng, 4) { (30, 40) } else { (7, 8) };
                let keys = (0..rng.u32(2..=most)).map(|_| rng.u32(..range)).collect();
                Action::Set(SetUse {
                    keys,
                    work: work.takes,
                    wait: rng.bool().then(|| any_scale(rng, 20_000)),
                    permits: None,
                    spawns: work.spawns,
                    shutdown: one_in(rng, 4).then_some(after),
                })
            }
            3 => Action::Revoke { key: each.key },
            4 => Action::Elect {
                lasts: rng.u64(..self.span),
                lingers: pick(rng, [0, 300, 8_000]),
                spawns: work.spawns,
            },
            5 => {
                let occurrence = (!one_in(rng, 4)).then(|| rng.u32(..3));
                Action::RunJob { occurrence, work, shutdown: one_in(rng, 3).then_some(shutdown) }
            }
            6 => Action::Once { key: rng.u32(..3), work },
            7 if self.has_values => {
                Action::Request { key: rng.u32(..3), payload: pick(rng, [0, 0, 0, 1]), work }
            }
            // An impatient waiter that keeps coming back.
            8 => {
                let wait = Wait::AtMost(any_scale(rng, 1_000) + 50);
                Action::Lock(LockUse { wait, times: rng.u32(10..60), work: 1, ..each })
            }
            9 => {
                let exits = [
                    Exit::Return,
                    Exit::Panic,
                    Exit::Shutdown(shutdown),
                    Exit::Drop(shutdown.after),
                ];
                Action::Run(RunUse {
                    key: each.key,
                    ttl: each.ttl,
                    work: work.takes,
                    attention: work.attention,
                    task: rng.bool().then(|| any_scale(rng, 3 * each.ttl)),
                    exit: pick(rng, exits),
                })
            }
            // A long hold that changes its lease when a renewal fails.
            10 => {
                let ttl = pick(rng, TTLS);
                let extra =
                    pick(rng, [Extra::RenewTo(ttl), Extra::RenewTo(ttl), Extra::ResumeWith(ttl)]);
                let work = pick(rng, [2 * each.ttl, 2 * each.ttl, (30 * each.ttl).min(160_000)]);
                let each =
                    LockUse { extra, work, renews: true, is_nervous: rng.bool(), times: 1, ..each };
                Action::Burst {
                    keys: pick(rng, [1, 1, 6]),
                    each: LockUse { key: rng.u32(..40), ..each },
                }
            }
            11 => {
                let wait = Wait::AtMost(20_000);
                let times = pick(rng, [2, 12]);
                Action::Lock(LockUse { wait, times, work: 20, extra: Extra::Nothing, ..each })
            }
            _ => Action::Lock(each),
        }
    }

    pub(super) fn work(&mut self) -> Work {
        let attention = self.attention();
        Work {
            takes: any_scale(&mut self.rng, 6_000),
            fails: pick(&mut self.rng, [0, 0, 30]),
            attention,
            spawns: one_in(&mut self.rng, 3),
            panics: one_in(&mut self.rng, 4),
        }
    }

    fn attention(&mut self) -> Attention {
        let attention =
            pick(&mut self.rng, [Attention::Stops, Attention::Ignores, Attention::Blind]);
        if self.is_impolite { attention } else { Attention::Stops }
    }

    /// Changes some settings from their defaults, if this scenario does so at all.
    fn customize(&mut self, usage: LockUse) -> LockUse {
        if !self.is_impolite {
            return usage;
        }
        let attention = self.attention();
        let rng = &mut self.rng;
        LockUse {
            attention,
            is_nervous: one_in(rng, 3),
            max_hold: one_in(rng, 10).then(|| rng.u64(1..=2 * usage.ttl)),
            renewals: match rng.u32(..12) {
                _ if !usage.renews => Renewals::Default,
                0 => Renewals::Every(pick(rng, [10, 33])),
                1 => Renewals::Timeout(any_scale(rng, 4_000) + 20),
                2 => Renewals::MaxFailures(rng.u32(1..=3)),
                _ => Renewals::Default,
            },
            retry: match rng.u32(..10) {
                0 => Retry::Fixed(pick(rng, [100, 5_000])),
                1 => Retry::Few(rng.u32(..4)),
                _ => Retry::Default,
            },
            ..usage
        }
    }

    pub(super) fn lock_use(&mut self) -> LockUse {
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
        let wait = any_scale(rng, 20_000);
        let work = any_scale(rng, 2 * ttl);
        // Without any work, each request follows the last one at once, and may overtake parts of
        // it.
        let work = if one_in(rng, 5) { 0 } else { work };
        // No wait ever ends if every grant arrives too late.
        let is_hopeless =
            (0..self.setup.processes.len()).any(|id| self.setup.operation(id) > ms(ttl));
        let patient = if is_hopeless { Wait::AtMost(60_000) } else { Wait::Forever };
        let usage = LockUse {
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
                1 => pick(
                    &mut rng.fork(),
                    [Extra::DetachAndResume, Extra::ResumeWith(pick(rng, TTLS))],
                ),
                2 | 3 if self.has_values && mode == Mode::Exclusive => Extra::Count,
                _ => Extra::Nothing,
            },
            ending: match rng.u32(..20) {
                0..3 => Ending::Drop,
                3..6 => Ending::CancelRelease(rng.u32(1..5)),
                6 => Ending::Forget,
                7 => Ending::ReleaseTwice,
                _ => Ending::Release,
            },
            times: if work < 500 { pick(rng, [1, 1, 3, 10]) } else { 1 },
            attention: Attention::Stops,
            is_nervous: false,
            max_hold: None,
            renewals: Renewals::Default,
            retry: Retry::Default,
        };
        self.customize(usage)
    }
}
