//! Every metric, with its labels.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};

/// The kind of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A number that only grows.
    Counter,
    /// A number that grows and falls.
    Gauge,
    /// A distribution of times, in seconds.
    Histogram,
}

/// One metric. All have the labels `provider` and `client`, and a `class` if the observer was given
/// one.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Metric {
    /// The name. It does not change between versions.
    pub name: &'static str,
    /// The kind.
    pub kind: Kind,
    /// The labels beside the common ones.
    pub labels: &'static [&'static str],
    /// What it measures.
    pub help: &'static str,
}

macro_rules! catalogue {
    ($($constant:ident $name:literal $kind:ident [$($label:literal),*] $help:literal;)*) => {
        $(pub(crate) const $constant: &str = $name;)*

        /// Every metric of this crate.
        pub const CATALOGUE: &[Metric] = &[$(Metric {
            name: $name, kind: Kind::$kind, labels: &[$($label),*], help: $help,
        }),*];
    };
}

catalogue! {
    ACQUIRE "lock_acquire_duration_seconds" Histogram ["mode", "outcome"]
        "The time from the beginning of an acquisition to its end, waiting included";
    HOLD "lock_hold_duration_seconds" Histogram ["mode", "outcome"]
        "The time for which a lock was held";
    REQUEST "lock_request_duration_seconds" Histogram ["verb", "outcome"]
        "The time that a request to the store took";
    HELD "lock_held" Gauge [] "The locks that are held now";
    ACQUIRING "lock_acquiring" Gauge [] "The acquisitions that are under way now";
    RENEWALS "lock_renewals_total" Counter ["outcome"] "The renewals, by whether they have succeeded";
    LOSSES "lock_losses_total" Counter ["reason"] "The locks that were lost";
    RELEASES_FAILED "lock_release_failures_total" Counter []
        "The releases that were given up. The key is free after its ttl";
    UNDONE "lock_undone_total" Counter [] "The acquisitions without a known outcome that were undone";
    DROPPED "lock_events_dropped_total" Counter []
        "The events that these metrics lack, because the observer was too slow";
}

/// Tells the recorder what each metric means.
pub(crate) fn describe() {
    for Metric { name, kind, help, .. } in CATALOGUE {
        match kind {
            Kind::Counter => describe_counter!(*name, Unit::Count, *help),
            Kind::Gauge => describe_gauge!(*name, Unit::Count, *help),
            Kind::Histogram => describe_histogram!(*name, Unit::Seconds, *help),
        }
    }
}
