//! Metrics for jobs, elections and idempotency keys.

use std::collections::{HashMap, HashSet};
use std::time::SystemTime;

use lock_core::LockKey;
use lock_core::observe::{Event, RecipeEvent, Role, RunOutcome};
use metrics::Label;

use crate::catalogue::{
    CANDIDATES, JOB_DEADLINE, JOB_DURATION, JOB_LAST_SUCCESS, JOB_MISSED, JOB_PAUSED,
    JOB_PAUSED_OCCURRENCES, JOB_RUNS, LEADER, ONCE_DURATION, ONCE_REQUESTS, RETRIES, TERMS,
    common_labels, timestamp,
};
use crate::recorders::{Counter, Gauge, Histogram};

/// Bounds the number of series in an application that has a recipe for each of its customers.
const MAX_NAMES: usize = 500;

/// The label of the recipes beyond [`MAX_NAMES`].
const OTHER: &str = "(other)";

const JOB_OUTCOMES: [RunOutcome; 6] = {
    use RunOutcome::{Failed, GaveUp, Interrupted, Skipped, Succeeded, Unrecorded};
    [Succeeded, Unrecorded, Failed, Interrupted, GaveUp, Skipped]
};

const ONCE_OUTCOMES: [RunOutcome; 7] = {
    use RunOutcome::{Failed, Interrupted, Mismatch, Replayed, Skipped, Succeeded, Unrecorded};
    [Succeeded, Unrecorded, Failed, Interrupted, Skipped, Replayed, Mismatch]
};

/// What an observer remembers about recipes.
#[derive(Default)]
pub(crate) struct Recipes {
    /// The names that are used as labels.
    names: HashSet<LockKey>,
    /// Whether a name has been left out of `names`, and a warning logged.
    has_warned: bool,
    /// The metrics and labels whose counters are initialized.
    initialized: HashSet<(&'static str, Vec<Label>)>,
    /// Each client's role in the elections that it has not left.
    roles: HashMap<(u64, LockKey), Role>,
}

impl Recipes {
    pub(crate) fn record(&mut self, event: &Event, recipe: &RecipeEvent) {
        let is_named = self.admit(event.key());
        let name = if is_named { event.key().as_str() } else { OTHER };
        let labels = with(&common_labels(event), "name", name);

        match recipe {
            RecipeEvent::JobRun { outcome, took } => {
                self.init_job(&labels);
                let by_outcome = with(&labels, "outcome", outcome.name());
                Counter::register(JOB_RUNS, by_outcome.clone()).increment(1);
                if let Some(took) = took {
                    Histogram::register(JOB_DURATION, by_outcome).record(*took);
                }

                // A job that is run rather than served reports no state.
                if is_named && *outcome == RunOutcome::Succeeded {
                    Gauge::register(JOB_LAST_SUCCESS, labels).set(timestamp(SystemTime::now()));
                }
            }
            RecipeEvent::JobMissed { count } => {
                self.init_job(&labels);
                Counter::register(JOB_MISSED, labels).increment(*count);
            }
            RecipeEvent::JobState { last_success, deadline } if is_named => {
                self.init_job(&labels);
                if let Some(time) = last_success {
                    Gauge::register(JOB_LAST_SUCCESS, labels.clone()).set(timestamp(*time));
                }
                Gauge::register(JOB_DEADLINE, labels).set(deadline.map_or(0.0, timestamp));
            }
            RecipeEvent::JobPause { is_paused, skipped } => {
                if is_named {
                    Gauge::register(JOB_PAUSED, labels.clone()).set(f64::from(*is_paused));
                }
                Counter::register(JOB_PAUSED_OCCURRENCES, labels).increment(*skipped);
            }
            RecipeEvent::OnceRun { outcome, took } => {
                self.init(ONCE_REQUESTS, &labels, &ONCE_OUTCOMES);
                let by_outcome = with(&labels, "outcome", outcome.name());
                Counter::register(ONCE_REQUESTS, by_outcome.clone()).increment(1);
                if let Some(took) = took {
                    Histogram::register(ONCE_DURATION, by_outcome).record(*took);
                }
            }
            RecipeEvent::Election(role) if is_named => self.change_role(event, *role, labels),
            RecipeEvent::Retrying(cause) => {
                Counter::register(RETRIES, with(&labels, "reason", cause.kind().name()))
                    .increment(1);
            }
            _ => {}
        }
    }

    /// Returns whether a recipe has series of its own, as the first [`MAX_NAMES`] do.
    ///
    /// The rest share counters and histograms, but have no gauges, since they would overwrite each
    /// other's values.
    fn admit(&mut self, name: &LockKey) -> bool {
        if self.names.len() < MAX_NAMES {
            self.names.insert(name.clone());
        }

        let is_named = self.names.contains(name);
        if !is_named && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                %name,
                "the metrics have reached their limit of {MAX_NAMES} recipe names; further jobs \
                 and elections get no gauges, so `LockJobOverdue` and `LockNoLeader` cannot fire \
                 for them"
            );
        }
        is_named
    }

    /// Initializes a counter to zero for each outcome, so that Prometheus sees the first failure as
    /// an increase. Returns `false` if that was already done.
    fn init(&mut self, name: &'static str, labels: &[Label], outcomes: &[RunOutcome]) -> bool {
        let is_new = self.initialized.insert((name, labels.to_vec()));
        for outcome in outcomes.iter().filter(|_| is_new) {
            Counter::register(name, with(labels, "outcome", outcome.name())).increment(0);
        }
        is_new
    }

    fn init_job(&mut self, labels: &[Label]) {
        if self.init(JOB_RUNS, labels, &JOB_OUTCOMES) {
            Counter::register(JOB_MISSED, labels.to_vec()).increment(0);
        }
    }

    fn change_role(&mut self, event: &Event, role: Role, labels: Vec<Label>) {
        let key = (event.client_id(), event.key().clone());
        let before = match role {
            Role::Stopped => self.roles.remove(&key),
            _ => self.roles.insert(key, role),
        };
        let before = before.unwrap_or(Role::Stopped);
        // Apply the difference, so that clients with the same labels are summed.
        let change = |is: fn(Role) -> bool| f64::from(is(role)) - f64::from(is(before));
        Gauge::register(LEADER, labels.clone()).increment(change(|role| role == Role::Leader));
        Gauge::register(CANDIDATES, labels.clone()).increment(change(|role| role != Role::Stopped));
        Counter::register(TERMS, labels).increment(u64::from(role == Role::Leader));
    }
}

fn with(labels: &[Label], name: &'static str, value: &str) -> Vec<Label> {
    [labels, &[Label::new(name, value.to_owned())]].concat()
}
