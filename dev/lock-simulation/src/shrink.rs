//! Makes a failing scenario as small as it can be while it still fails in the same way.

use crate::check::Violation;
use crate::run::run;
use crate::scenario::{
    Action, Attention, Ending, Extra, LockUse, Order, Renewals, Retry, Scenario,
};

/// The most runs that shrinking may take.
const MAX_RUNS: usize = 2_000;

pub(crate) fn shrink(mut scenario: Scenario, violation: &Violation) -> Scenario {
    let is_same =
        |other: &Violation| (other.rule, other.severity) == (violation.rule, violation.severity);
    let mut runs = 0;
    let mut next = 0;
    let mut since_success = 0;
    loop {
        let mut candidates = simpler(&scenario);
        if since_success >= candidates.len() || runs == MAX_RUNS {
            return scenario;
        }
        next %= candidates.len();
        let candidate = candidates.swap_remove(next);
        runs += 1;
        if run(&candidate).violations.iter().any(is_same) {
            scenario = candidate;
            since_success = 0;
        } else {
            next += 1;
            since_success += 1;
        }
    }
}

/// Lists the scenarios that are one change simpler, with the largest changes first.
fn simpler(scenario: &Scenario) -> Vec<Scenario> {
    let mut all = Vec::new();
    let mut add = |change: &dyn Fn(&mut Scenario)| {
        let mut changed = scenario.clone();
        change(&mut changed);
        all.extend((changed != *scenario).then_some(changed));
    };
    let steps = scenario.steps.len();
    for size in [steps / 2, steps / 4, steps / 8].into_iter().filter(|size| *size > 1).chain([1]) {
        for start in (0..steps).step_by(size).rev() {
            add(&|one| drop(one.steps.drain(start..steps.min(start + size))));
        }
    }
    for index in 0..scenario.faults.len() {
        add(&|one| _ = one.faults.remove(index));
    }
    add(&|one| one.setup.max_requests = None);
    add(&|one| one.setup.job.at_least = 0);
    add(&|one| one.setup.job.at_most = None);
    for index in 0..scenario.setup.processes.len() {
        add(&|one| one.setup.processes[index].drift = 0);
        add(&|one| one.setup.processes[index].timeout = None);
        add(&|one| one.setup.processes[index].latency.iter_mut().for_each(|time| *time /= 4));
    }
    for index in 0..steps {
        add(&|one| one.steps[index].cancel = None);
        add(&|one| {
            if let Action::Burst { keys, .. } = &mut one.steps[index].action {
                *keys = keys.div_ceil(2);
            }
        });
        let changes: [fn(&mut LockUse); 9] = [
            |usage| usage.attention = Attention::Stops,
            |usage| usage.max_hold = None,
            |usage| usage.renewals = Renewals::Default,
            |usage| usage.retry = Retry::Default,
            |usage| usage.times = usage.times.div_ceil(2),
            |usage| usage.work /= 2,
            |usage| usage.extra = Extra::Nothing,
            |usage| usage.ending = Ending::Release,
            |usage| usage.order = Order::Default,
        ];
        for change in changes {
            add(&|one| {
                if let Action::Lock(each) | Action::Burst { each, .. } =
                    &mut one.steps[index].action
                {
                    change(each);
                }
            });
        }
    }
    all
}
