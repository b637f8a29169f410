//! Chooses the replicas of the served job, and what its operators do.

use super::{Generator, any_scale, one_in, pick};
use crate::scenario::{Action, Fault, FaultKind, Millis, Race, Step, Times};

/// How long the work of a slow job takes, which is longer than a request lasts by itself.
const SLOW_WORK: Millis = 660_000;

impl Generator {
    /// Returns the job's replicas, one of which may be broken, and what its operators do.
    pub(super) fn served_job(&mut self, faults: &[Fault]) -> Vec<Step> {
        let span = self.span;
        let processes = self.setup.processes.len();
        let restarts = faults.iter().filter(|fault| fault.kind == FaultKind::Crash);
        let restarts = restarts.map(|crash| (crash.at + crash.lasts, crash.process.unwrap()));
        let mut starts: Vec<_> = (0..processes).map(|one| (0, one)).chain(restarts).collect();
        let changed = pick(&mut self.rng, [Times::Usual, Times::Respelled, Times::Halved]);
        if changed != Times::Usual {
            starts.push((self.rng.u64(1..2 * span), self.rng.usize(..processes)));
        }
        let broken = self.rng.usize(..2 * processes);
        let is_slow = one_in(&mut self.rng, 30);
        let mut steps = Vec::new();
        for (at, process) in starts {
            let mut lasts = self.rng.u64(span / 2..span * 2);
            let mut work = self.work();
            if process == broken {
                work.fails = 100;
            }
            if is_slow {
                work.takes = SLOW_WORK;
                work.spawns = false;
                lasts += SLOW_WORK + 30_000;
            }
            let times = if at == 0 { Times::Usual } else { changed };
            let listens = self.rng.bool() || is_slow;
            let action = Action::Serve { lasts, work, times, listens };
            steps.push(Step { at, process, action, cancel: None });
        }
        let mut operations = Vec::from_iter(self.pause(faults));
        for _ in 0..pick(&mut self.rng, [0, 0, 1, 4]).max(u32::from(is_slow) * 2) {
            let rng = &mut self.rng;
            let withdraws = one_in(rng, 3).then(|| any_scale(rng, 8_000));
            let races = pick(rng, [None, None, Some(Race::Turn), Some(Race::Taking)]);
            let action =
                Action::AskJob { retry: rng.bool(), chooses: rng.bool(), withdraws, races };
            operations.push((rng.u64(..span), action));
        }
        for (at, action) in operations {
            // An operator needs more requests than a replica, so only a closer one can overtake it.
            let races = matches!(action, Action::AskJob { races: Some(_), .. });
            let closest = (0..processes).min_by_key(|process| self.setup.round_trip(*process));
            let process = closest.filter(|_| races).unwrap_or_else(|| self.process());
            steps.push(Step { at, process, action, cancel: None });
        }
        steps
    }

    /// Returns the time and the action of a pause, if the job has one.
    fn pause(&mut self, faults: &[Fault]) -> Option<(Millis, Action)> {
        let rng = &mut self.rng;
        let snapshot = faults.iter().find_map(|fault| match fault.kind {
            FaultKind::Restore(age) if fault.at > age => Some(fault.at - age),
            _ => None,
        });
        // A snapshot from the middle of the pause brings it back.
        if let Some(time) = snapshot.filter(|_| rng.bool()) {
            let at = rng.u64(..time);
            let lasts = time - at + rng.u64(1..2_000);
            return Some((at, Action::PauseJob { lasts, margin: self.span + 20_000 }));
        }
        let lasts = rng.u64(1..self.span.min(30_000));
        rng.bool().then(|| (rng.u64(..self.span), Action::PauseJob { lasts, margin: 0 }))
    }
}
