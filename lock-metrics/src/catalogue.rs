//! The list of metrics and their labels.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};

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
/// [classes](crate::MetricsObserver::classes), all metrics except the gauges and
/// `lock_events_dropped_total` also have a `class` label.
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
        "Duration of lock acquisitions, including time spent waiting";
    HOLD "lock_hold_duration_seconds" Histogram ["mode", "outcome"]
        "How long locks were held";
    REQUEST "lock_request_duration_seconds" Histogram ["verb", "outcome"]
        "Duration of requests to the store";
    HELD "lock_held" Gauge [] "Locks currently held";
    ACQUIRING "lock_acquiring" Gauge [] "Acquisitions currently in flight";
    RENEWALS "lock_renewals_total" Counter ["outcome"] "Lease renewals, by outcome";
    LOSSES "lock_losses_total" Counter ["reason"] "Locks lost, by reason";
    RELEASES_FAILED "lock_release_failures_total" Counter []
        "Releases abandoned after failing, which leave the key locked until its TTL expires";
    UNDONE "lock_undone_total" Counter [] "Acquisitions undone because their outcome was unknown";
    DROPPED "lock_events_dropped_total" Counter []
        "Events missing from these metrics because the observer fell behind";
}

/// Registers each metric's unit and description with the recorder.
pub(crate) fn describe() {
    for Metric { name, kind, help, .. } in CATALOGUE {
        match kind {
            Kind::Counter => describe_counter!(*name, Unit::Count, *help),
            Kind::Gauge => describe_gauge!(*name, Unit::Count, *help),
            Kind::Histogram => describe_histogram!(*name, Unit::Seconds, *help),
        }
    }
}
