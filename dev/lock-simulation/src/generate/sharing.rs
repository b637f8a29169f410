//! Chooses callers that use one key in several ways at once.

use super::{Generator, any_scale, one_in, pick};
use crate::scenario::{
    Action, Ending, Extra, LockUse, Millis, Mode, Permits, Renewals, Retry, SetUse, Step, Wait,
};

/// The keys that a set of permits may need as well. They sort after the semaphore.
const LATER_KEYS: [u32; 2] = [5, 6];

impl Generator {
    /// Returns steps that meet on one key, as its readers, its permits, its only holder, or callers
    /// that wait until it is free.
    pub(super) fn shared_key(&mut self, cancels: u32) -> Vec<Step> {
        // The other steps use the first keys too.
        let key = pick(&mut self.rng, [0, 45]);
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
                let other = (kind == 2).then(|| pick(rng, LATER_KEYS));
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
                mode: Mode::Shared,
                renews: false,
                renewals: Renewals::Default,
                retry: Retry::Default,
                ending: Ending::Release,
                ..usage
            }),
            5 => {
                Action::Lock(LockUse { key: pick(rng, LATER_KEYS), mode: Mode::Exclusive, ..usage })
            }
            _ => Action::Lock(LockUse { mode: Mode::Shared, ..usage }),
        }
    }
}
