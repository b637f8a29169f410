//! The list of metrics and their labels.

use std::time::SystemTime;

use lock_core::observe::Event;
use metrics::Label;

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can go up and down.
    Gauge,
    /// A distribution of durations, in seconds.
    Histogram,
}

/// Describes one metric.
///
/// Every metric has the labels `provider` and `client`. If the observer has
/// [classes](crate::MetricsObserver::classes), all metrics also have a `class` label, except for
/// the gauges, `lock_events_dropped_total`, and the recipes' metrics, which have a `name`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Metric {
    /// The metric's name, which is stable across versions.
    pub name: &'static str,
    /// The metric's type.
    pub kind: Kind,
    /// Its labels, in addition to the common ones.
    pub labels: &'static [&'static str],
    /// A description of what it measures.
    pub help: &'static str,
}

macro_rules! catalogue {
    ($($constant:ident $name:literal $kind:ident [$($label:literal),*] $help:literal;)*) => {
        $(pub(crate) const $constant: &str = $name;)*

        /// All metrics that this crate records.
        pub const CATALOGUE: &[Metric] = &[$(Metric {
            name: $name, kind: Kind::$kind, labels: &[$($label),*], help: $help,
        }),*];
    };
}

catalogue! {
    ACQUIRE "lock_acquire_duration_seconds" Histogram ["mode", "outcome"]
        "Duration of lock acquisitions, including time spent waiting, except on standby";
    STANDBY_TIME "lock_standby_duration_seconds" Histogram ["mode", "outcome"]
        "Duration of acquisitions on standby, which are expected to wait";
    HOLD "lock_hold_duration_seconds" Histogram ["mode", "outcome"]
        "How long locks were held";
    REQUEST "lock_request_duration_seconds" Histogram ["verb", "outcome"]
        "Duration of requests to the store";
    HELD "lock_held" Gauge [] "Locks currently held";
    ACQUIRING "lock_acquiring" Gauge [] "Acquisitions currently in flight, except on standby";
    STANDBY "lock_standby" Gauge [] "Acquisitions currently on standby";
    OLDEST_HOLD "lock_oldest_hold_timestamp_seconds" Gauge []
        "When the oldest lock that is still held was acquired, or 0 if there is none";
    RENEWALS "lock_renewals_total" Counter ["outcome"] "Lease renewals, by outcome";
    LOSSES "lock_losses_total" Counter ["reason"] "Locks lost, by reason";
    RELEASES_FAILED "lock_release_failures_total" Counter []
        "Releases abandoned after failing, which leave the key locked until its TTL expires";
    UNDONE "lock_undone_total" Counter [] "Acquisitions undone because their outcome was unknown";
    DROPPED "lock_events_dropped_total" Counter []
        "Events missing from these metrics because the observer fell behind";
    JOB_RUNS "lock_job_runs_total" Counter ["name", "outcome"] "Runs of a job, by outcome";
    JOB_DURATION "lock_job_duration_seconds" Histogram ["name", "outcome"]
        "Duration of a job's work";
    JOB_MISSED "lock_job_missed_total" Counter ["name"] "Occurrences that were never attempted";
    JOB_LAST_SUCCESS "lock_job_last_success_timestamp_seconds" Gauge ["name"]
        "When a job last succeeded";
    JOB_DEADLINE "lock_job_deadline_timestamp_seconds" Gauge ["name"]
        "When a served job becomes overdue, or 0 if it has no deadline";
    JOB_PAUSED "lock_job_paused" Gauge ["name"] "Whether a served job is paused";
    JOB_PAUSED_OCCURRENCES "lock_job_paused_occurrences_total" Counter ["name"]
        "Occurrences that were skipped because the job was paused";
    ONCE_REQUESTS "lock_once_requests_total" Counter ["name", "outcome"]
        "Requests with an idempotency key, by outcome";
    ONCE_DURATION "lock_once_duration_seconds" Histogram ["name", "outcome"]
        "Duration of the work for an idempotency key";
    LEADER "lock_election_leader" Gauge ["name"] "Whether this process leads an election";
    CANDIDATES "lock_election_candidates" Gauge ["name"]
        "This process's candidates in an election, whether leading or on standby";
    TERMS "lock_election_terms_total" Counter ["name"] "Times this process became the leader";
    RETRIES "lock_recipe_retries_total" Counter ["name", "reason"]
        "Errors after which a background recipe tried again";
}

/// Returns the labels that every metric has.
pub(crate) fn common_labels(event: &Event) -> Vec<Label> {
    vec![
        Label::new("provider", event.provider().to_owned()),
        Label::new("client", event.client().unwrap_or_default().to_owned()),
    ]
}

/// Returns a time as the value of a gauge: seconds since the Unix epoch.
pub(crate) fn timestamp(time: SystemTime) -> f64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
