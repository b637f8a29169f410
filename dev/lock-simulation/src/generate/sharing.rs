//! Chooses callers that use one key in several ways at once.

use super::{Generator, any_scale, one_in, pick};
use crate::scenario::{
    Action, Ending, Extra, LockUse, Millis, Mode, Permits, Renewals, Retry, SetUse, Step, Wait,
};

/// The keys that a set of permits may need as well. They sort before and after [`OWN_KEY`].
const OTHER_KEYS: [u32; 2] = [41, 46];

/// A key that few other steps use.
const OWN_KEY: u32 = 45;

impl Generator {
    /// Returns steps that meet on one key, as its readers, its permits, its only holder, or callers
    /// that wait until it is free.
    pub(super) fn shared_key(&mut self, cancels: u32) -> Vec<Step> {
        // The other steps use the first keys too.
        let key = pick(&mut self.rng, [0, OWN_KEY]);
        let limit = pick(&mut self.rng, [3, 4, 8]);
        let start = self.rng.u64(..self.span);
        let spread = pick(&mut self.rng, [10, 1_000, 10_000]);
        // Holders in one process share their writes on a register.
        let only_process = one_in(&mut self.rng, 4).then(|| self.process());
        let mut kinds: Vec<_> = (0..7).filter(|_| self.rng.bool()).collect();
        kinds.push(0);

        let mut steps = Vec::new();
        for _ in 0..pick(&mut self.rng, [4, 8, 16]) {
            let kind = *self.rng.choice(&kinds).unwrap();
            steps.push(Step {
                at: start + self.rng.u64(..spread),
                process: only_process.unwrap_or_else(|| self.process()),
                action: self.sharer(kind, key, limit),
                cancel: (self.rng.u32(..100) < cancels / 2).then(|| self.rng.u32(1..24)),
            });
        }
        steps
    }

    /// Returns steps in which a caller waits for a long time beside free permits, and another then
    /// asks for some of those. A random mix seldom leaves a semaphore alone for that long.
    pub(super) fn half_used_semaphore(&mut self) -> Vec<Step> {
        const KEY: u32 = 55;
        const LATER_KEY: u32 = 56;
        const LIMIT: u32 = 8;
        let usage = LockUse {
            key: KEY,
            mode: Mode::Permit(LIMIT),
            ttl: 10_000,
            wait: Wait::AtMost(30_000),
            renews: true,
            work: 25_000,
            extra: Extra::Nothing,
            times: 1,
            max_hold: None,
            renewals: Renewals::Default,
            retry: Retry::Default,
            ..self.lock_use()
        };
        let set = |keys| {
            let permits = Some(Permits { limit: LIMIT, count: 2 });
            let wait = Some(30_000);
            Action::Set(SetUse { keys, work: 100, wait, permits, spawns: false, shutdown: None })
        };

        let actions = if self.rng.bool() {
            let watcher = LockUse { renews: false, ..usage };
            [
                Action::Lock(usage),
                Action::UntilFree(watcher),
                Action::Lock(LockUse { work: 100, ..usage }),
            ]
        } else {
            let holder = LockUse { key: LATER_KEY, mode: Mode::Exclusive, ..usage };
            [Action::Lock(holder), set(vec![KEY, LATER_KEY]), set(vec![KEY])]
        };
        let start = self.rng.u64(..self.span);
        let times = (start..).step_by(1_000);
        let step = |(action, at)| Step { at, process: self.process(), action, cancel: None };
        actions.into_iter().zip(times).map(step).collect()
    }

    /// Returns steps in which the tasks of one or two processes wait for a writer, whose release
    /// frees many permits at once.
    pub(super) fn permits_behind_a_writer(&mut self, cancels: u32) -> Vec<Step> {
        const KEY: u32 = 57;
        let limit = pick(&mut self.rng, [4, 8]);
        let start = self.rng.u64(..self.span);
        let processes = [self.process(), self.process()];
        let writer = LockUse { key: KEY, mode: Mode::Exclusive, work: 1_000, ..self.lock_use() };

        let action = Action::Lock(writer);
        let mut steps = vec![Step { at: start, process: self.process(), action, cancel: None }];
        for _ in 0..pick(&mut self.rng, [6, 12]) {
            let kind = 0; // a single permit
            steps.push(Step {
                at: start + self.rng.u64(200..800),
                process: pick(&mut self.rng, [processes[0], processes[0], processes[1]]),
                action: self.sharer(kind, KEY, limit),
                cancel: (self.rng.u32(..100) < cancels / 2).then(|| self.rng.u32(1..24)),
            });
        }
        steps
    }

    fn sharer(&mut self, kind: u32, key: u32, limit: u32) -> Action {
        let has_permits = self.setup.nodes() == 1;
        let usage = self.lock_use();
        let work: Millis = pick(&mut self.rng.fork(), [any_scale(&mut self.rng, 3_000), 20_000]);
        let extra = if usage.extra == Extra::Count { Extra::Nothing } else { usage.extra };
        let usage = LockUse { key, work, extra, times: 1, ..usage };
        let rng = &mut self.rng;

        match kind {
            0 if has_permits => Action::Lock(LockUse { mode: Mode::Permit(limit), ..usage }),
            1 | 2 if has_permits => {
                let other = (kind == 2).then(|| pick(rng, OTHER_KEYS));
                Action::Set(SetUse {
                    keys: [key].into_iter().chain(other).collect(),
                    work,
                    wait: if let Wait::AtMost(wait) = usage.wait { Some(wait) } else { None },
                    permits: Some(Permits { limit, count: rng.u32(2..=limit) }),
                    spawns: one_in(rng, 4),
                    shutdown: None,
                })
            }
            3 => Action::Lock(LockUse { mode: Mode::Exclusive, ..usage }),
            4 => Action::UntilFree(LockUse {
                mode: if has_permits && rng.bool() { Mode::Permit(limit) } else { Mode::Exclusive },
                renews: false,
                renewals: Renewals::Default,
                retry: Retry::Default,
                ending: Ending::Release,
                ..usage
            }),
            5 => {
                Action::Lock(LockUse { key: pick(rng, OTHER_KEYS), mode: Mode::Exclusive, ..usage })
            }
            _ => Action::Lock(LockUse { mode: Mode::Shared, ..usage }),
        }
    }
}
