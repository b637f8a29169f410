//! Chooses the faults of a scenario.

use super::{Generator, MAX_TTL, any_scale, one_in, pick};
use crate::scenario::{Action, Aim, Extra, Fault, FaultKind, LockUse, Step, Store, Target};

impl Generator {
    pub(super) fn faults(&mut self) -> Vec<Fault> {
        let rng = &mut self.rng;
        let mut kinds = vec![
            FaultKind::Slow(any_scale(rng, 3_000)),
            FaultKind::Slow(rng.u64(..=self.setup.ttl.min(15_000) / 3)),
            FaultKind::Throttle(any_scale(rng, 100)),
            FaultKind::LoseRequests(rng.u8(5..60)),
            FaultKind::LoseResponses(rng.u8(5..60)),
            FaultKind::Late(any_scale(rng, 20_000)),
            FaultKind::Stall,
            FaultKind::Block(rng.u32(..self.keys)),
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
        kinds.truncate(pick(rng, [0, 0, 0, 1, 1, 2, 3, 6, 17]));
        let mut faults = Vec::new();
        for kind in kinds {
            let count = if kind.loses_data() { 1 } else { self.rng.u32(1..=3) };
            faults.extend((0..count).map(|_| self.fault(kind)));
        }
        for _ in 0..pick(&mut self.rng, [0, 0, 1, 2, 4, 8]) {
            faults.extend(self.aimed_faults());
        }
        faults
    }

    /// Aims faults at the renewals of some holders that change their TTL when a renewal fails. By
    /// chance, a change would hardly ever meet a renewal that is still unanswered.
    pub(super) fn faults_for_changes_of_ttl(&mut self, steps: &[Step]) -> Vec<Fault> {
        let is_nervous = |usage: &LockUse| {
            usage.is_nervous && usage.renews && matches!(usage.extra, Extra::RenewTo(_))
        };
        let changes = steps.iter().filter(|step| match &step.action {
            Action::Lock(usage) | Action::PassOn { usage, .. } => is_nervous(usage),
            Action::Burst { each, .. } => is_nervous(each),
            _ => false,
        });

        let mut faults = Vec::new();
        for step in changes.take(pick(&mut self.rng, [0, 2])) {
            let aim = Aim { target: Target::Renew, operations: 0, ..self.aim() };
            faults.push(Fault {
                at: step.at,
                process: Some(step.process),
                ..self.aimed_fault(aim)
            });
        }
        faults
    }

    /// Starts an outage with the hand-over of some tickets, or just after its response was lost. It
    /// outlasts the client's retries.
    pub(super) fn faults_for_tickets(&mut self, steps: &[Step]) -> Vec<Fault> {
        let transfers = steps
            .iter()
            .filter(|step| matches!(step.action, Action::PassOn { .. } | Action::Redeem { .. }));

        let mut faults = Vec::new();
        for step in transfers.skip(self.rng.usize(..2)).take(pick(&mut self.rng, [0, 1])) {
            let aimed = |kind, lasts, operations| Fault {
                at: step.at,
                lasts,
                kind,
                process: Some(step.process),
                node: None,
                aim: Some(Aim { target: Target::HandOver, operations, requests: 0, delay: 0 }),
            };
            let loses_response = self.rng.bool();
            faults.extend(loses_response.then(|| aimed(FaultKind::LoseResponses(100), 1, 0)));
            faults.push(aimed(FaultKind::Down, self.rng.u64(4_000..10_000), loses_response.into()));
        }
        faults
    }

    /// Returns a fault that is aimed at a request, and often a second that follows it closely.
    fn aimed_faults(&mut self) -> Vec<Fault> {
        let process = Some(self.process());
        let at = pick(&mut self.rng.fork(), [0, self.rng.u64(..self.span)]);
        let aim = Aim { operations: pick(&mut self.rng, [0, 0, 1, 3]), ..self.aim() };
        let first = Fault { at, process, ..self.aimed_fault(aim) };
        let second = match self.rng.u32(..4) {
            0 => Aim { requests: aim.requests + self.rng.u32(1..=3), ..aim },
            1 => Aim { operations: aim.operations + 1, ..aim },
            2 => self.aim(),
            _ => return vec![first],
        };
        vec![first, Fault { at, process, ..self.aimed_fault(second) }]
    }

    fn aim(&mut self) -> Aim {
        use Target::{Acquire, ChangeTtl, Marker, Release, Renew, Write};
        let rng = &mut self.rng;
        Aim {
            target: pick(rng, [Acquire, Renew, Renew, Renew, ChangeTtl, Release, Marker, Write]),
            operations: 0,
            requests: pick(rng, [0, 0, 0, 1, 2]),
            delay: 0,
        }
    }

    fn aimed_fault(&mut self, mut aim: Aim) -> Fault {
        let nodes = self.setup.nodes();
        let rng = &mut self.rng;
        let time = pick(&mut rng.fork(), [any_scale(rng, 20_000), rng.u64(2_000..8_000)]);
        let (kind, lasts) = match rng.u32(..9) {
            0 => (FaultKind::LoseRequests(100), 1),
            1 => (FaultKind::LoseResponses(100), 1),
            2 | 3 => (FaultKind::Delay(time), 1),
            4 => (FaultKind::Slow(time.min(4_900)), pick(rng, [1, time])),
            5 => (FaultKind::Stall, time),
            6 => (FaultKind::Down, time),
            7 => (FaultKind::Cut, time),
            _ => (FaultKind::Pause, time),
        };
        // These hit a request that is already on its way.
        if matches!(kind, FaultKind::Cut | FaultKind::Pause) {
            aim.delay = pick(rng, [1, 1, 20]);
        }
        let node =
            (nodes > 1 && kind != FaultKind::Pause && rng.bool()).then(|| rng.usize(..nodes));
        Fault { at: 0, lasts, kind, process: None, node, aim: Some(aim) }
    }

    fn fault(&mut self, kind: FaultKind) -> Fault {
        let one = Some(self.process());
        let nodes = self.setup.nodes();
        let rng = &mut self.rng;
        let at = rng.u64(..self.span);
        let node = (nodes > 1).then_some(rng.usize(..nodes));
        let lasts = pick(rng, [any_scale(&mut rng.clone(), 40_000), self.span / 4, self.span]);
        let mut fault = Fault { at, lasts, kind, process: None, node: None, aim: None };
        match kind {
            FaultKind::Pause | FaultKind::Crash => fault.process = one,
            FaultKind::Rotation => {}
            // No request may be delayed for a minute.
            FaultKind::Block(_) => fault.lasts = lasts.min(30_000),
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
}
