//! An observer that records lock events as metrics.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::LockKey;
use lock_core::observe::{Counts, Event, EventKind, HoldOutcome, Observer};
use metrics::Label;

use crate::catalogue::{
    ACQUIRE, ACQUIRING, DROPPED, HELD, HOLD, LOSSES, RELEASES_FAILED, RENEWALS, REQUEST, STANDBY,
    STANDBY_TIME, UNDONE, common_labels,
};
use crate::holds::Holds;
use crate::recipes::Recipes;
use crate::recorders::{Counter, Gauge, Histogram, describe};

/// An [`Observer`] that records lock metrics with the process's `metrics` recorder.
///
/// It reports to versions 0.24 and 0.25 of `metrics`. Install the recorder first.
///
/// Wrap the observer in an `Arc` to share it between clients.
///
/// # Examples
///
/// ```
/// # mod leasehold {
/// #     pub use lock_core::*;
/// #     pub use lock_memory as memory;
/// #     pub use lock_metrics as metrics;
/// # }
/// use leasehold::LockClient;
/// use leasehold::memory::MemoryProvider;
/// use leasehold::metrics::MetricsObserver;
///
/// let locks = LockClient::builder(MemoryProvider::new())
///     .name("jobs")
///     .observer(MetricsObserver::new())
///     .build()?;
/// # Ok::<(), lock_core::Error>(())
/// ```
pub struct MetricsObserver {
    classify: Option<fn(&LockKey) -> &'static str>,
    state: Mutex<State>,
    holds: Mutex<Holds>,
    recipes: Mutex<Recipes>,
}

#[derive(Default)]
struct State {
    /// Cached handles by client and labels, since looking one up in the recorder costs more than
    /// updating it.
    metrics: HashMap<CacheKey, Handle>,
    /// The counts last published for each client. Clients whose counts are all zero are omitted.
    published: HashMap<u64, Counts>,
    /// The clients and classes whose series are initialized. See [`MetricsObserver::init_series`].
    initialized: HashSet<(u64, &'static str)>,
    /// The client and counts of the most recent event.
    last: (u64, Counts),
}

/// Every value of the `reason` label.
const REASONS: [&str; 4] = ["not_yours", "expired", "max_hold", "gave_up"];

/// The size at which the handle cache is cleared.
const MAX_HANDLES: usize = 10_000;

/// A client ID, a metric name and its label values.
type CacheKey = (u64, &'static str, [&'static str; 3]);

#[derive(Clone)]
enum Handle {
    Counter(Counter),
    Histogram(Histogram),
}

impl Default for MetricsObserver {
    fn default() -> Self {
        Self::new()
    }
}

impl MetricsObserver {
    /// Creates an observer without a `class` label, and describes the metrics to the current
    /// recorder.
    pub fn new() -> Self {
        describe();
        Self {
            classify: None,
            state: Mutex::default(),
            holds: Mutex::default(),
            recipes: Mutex::default(),
        }
    }

    /// Adds a `class` label, derived from the lock's key, to every per-key metric.
    ///
    /// `classify` should return one of a small set of names. Keys are never used as labels
    /// directly, because a service may have millions of them.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_metrics as metrics; }
    /// use leasehold::metrics::MetricsObserver;
    ///
    /// let observer = MetricsObserver::new().classes(|key| match key.as_str().split('/').next() {
    ///     Some("invoice") => "invoice",
    ///     _ => "other",
    /// });
    /// ```
    #[must_use]
    pub fn classes(mut self, classify: fn(&LockKey) -> &'static str) -> Self {
        self.classify = Some(classify);
        self
    }

    /// Returns the handle for a metric with the given labels, the common ones and the key's class.
    fn handle<const N: usize>(
        &self,
        event: &Event,
        name: &'static str,
        own: [(&'static str, &'static str); N],
        make: fn(&'static str, Vec<Label>) -> Handle,
    ) -> Handle {
        // The cache key has room for the values of two labels, followed by the class.
        let mut values = [""; 3];
        for (slot, (_, value)) in values.iter_mut().zip(&own) {
            *slot = value;
        }
        let class = self.classify.map(|classify| classify(event.key()));
        values[2] = class.unwrap_or_default();
        let cache_key = (event.client_id(), name, values);

        let mut state = locked(&self.state);
        let register = || {
            let mut labels = common_labels(event);
            let own = own.into_iter().chain(class.map(|class| ("class", class)));
            labels.extend(own.map(|(name, value)| Label::from_static_parts(name, value)));
            make(name, labels)
        };

        if state.metrics.len() >= MAX_HANDLES {
            state.metrics.clear(); // bounds the cache when many clients come and go
            state.initialized.clear();
        }
        state.metrics.entry(cache_key).or_insert_with(register).clone()
    }

    fn count<const N: usize>(
        &self,
        event: &Event,
        name: &'static str,
        own: [(&'static str, &'static str); N],
    ) {
        self.add(event, name, own, 1);
    }

    fn add<const N: usize>(
        &self,
        event: &Event,
        name: &'static str,
        own: [(&'static str, &'static str); N],
        number: u64,
    ) {
        let make = |name, labels| Handle::Counter(Counter::register(name, labels));
        if let Handle::Counter(counter) = self.handle(event, name, own, make) {
            counter.increment(number);
        }
    }

    fn record<const N: usize>(
        &self,
        event: &Event,
        name: &'static str,
        own: [(&'static str, &'static str); N],
        time: Duration,
    ) {
        let make = |name, labels| Handle::Histogram(Histogram::register(name, labels));
        if let Handle::Histogram(histogram) = self.handle(event, name, own, make) {
            histogram.record(time);
        }
    }

    /// Initializes the failure counters and the gauges to zero. Otherwise Prometheus would see the
    /// first failure as the start of a series rather than an increase, and a client whose holds
    /// are over before their events arrive would have no gauges.
    fn init_series(&self, event: &Event) {
        let class = self.classify.map_or("", |classify| classify(event.key()));
        let mut state = locked(&self.state);
        let is_new = state.initialized.insert((event.client_id(), class));
        drop(state);
        if !is_new {
            return;
        }

        for reason in REASONS {
            self.add(event, LOSSES, [("reason", reason)], 0);
        }
        self.add(event, RENEWALS, [("outcome", "failed")], 0);
        self.add(event, RELEASES_FAILED, [], 0);
        self.add(event, UNDONE, [], 0);
        Counter::register(DROPPED, common_labels(event)).increment(0);

        // Not `set`, because another client may have the same labels.
        for name in [HELD, ACQUIRING, STANDBY] {
            Gauge::register(name, common_labels(event)).increment(0.0);
        }
    }

    fn publish_counts(&self, event: &Event) {
        let now = event.counts();
        let Some(before) = self.replace_counts(event.client_id(), now) else { return };

        for (name, before, now) in [
            (HELD, before.held, now.held),
            (ACQUIRING, before.acquiring - before.standby, now.acquiring - now.standby),
            (STANDBY, before.standby, now.standby),
        ] {
            if before != now {
                // Apply the difference, so that clients with the same labels are summed.
                Gauge::register(name, common_labels(event)).increment(now as f64 - before as f64);
            }
        }

        if now.events_dropped > before.events_dropped {
            let dropped = now.events_dropped - before.events_dropped;
            Counter::register(DROPPED, common_labels(event)).increment(dropped);
        }
    }

    /// Stores a client's counts and returns its previous ones, or `None` if the last event had the
    /// same client and counts.
    fn replace_counts(&self, id: u64, now: Counts) -> Option<Counts> {
        let mut state = locked(&self.state);
        if std::mem::replace(&mut state.last, (id, now)) == (id, now) {
            return None;
        }

        // A missing entry stands for all zeros, so the map need not keep such clients.
        let is_zero = now == Counts::default();
        let before =
            if is_zero { state.published.remove(&id) } else { state.published.insert(id, now) };
        Some(before.unwrap_or_default())
    }
}

fn mode(event: &Event) -> &'static str {
    match event.mode() {
        Some(mode) if mode.limit().is_some() => "permit",
        Some(lock_core::backend::Mode::Shared) => "shared",
        _ => "exclusive",
    }
}

impl Observer for MetricsObserver {
    fn on_event(&self, event: &Event) {
        self.publish_counts(event);
        self.init_series(event);
        locked(&self.holds).record(event);

        match event.kind() {
            EventKind::AcquireEnded { outcome, effort, standby, .. } => {
                let labels = [("mode", mode(event)), ("outcome", outcome.name())];
                let name = if *standby { STANDBY_TIME } else { ACQUIRE };
                self.record(event, name, labels, effort.waited);
            }
            EventKind::HoldEnded { outcome, held, .. } => {
                let labels = [("mode", mode(event)), ("outcome", outcome.name())];
                self.record(event, HOLD, labels, *held);
                if let HoldOutcome::Lost(loss) = outcome {
                    self.count(event, LOSSES, [("reason", loss.name())]);
                }
            }
            // The loss was discovered by the store on release, so the key was no longer ours.
            EventKind::Released { lost: true, .. } => {
                self.count(event, LOSSES, [("reason", "not_yours")]);
            }
            EventKind::Renewed { .. } => self.count(event, RENEWALS, [("outcome", "renewed")]),
            EventKind::AtRisk { .. } => self.count(event, RENEWALS, [("outcome", "failed")]),
            EventKind::ReleaseFailed { .. } => self.count(event, RELEASES_FAILED, []),
            EventKind::Undone => self.count(event, UNDONE, []),
            EventKind::Request { verb, took, outcome, .. } => {
                let labels = [("verb", verb.name()), ("outcome", outcome.name())];
                self.record(event, REQUEST, labels, *took);
            }
            EventKind::Recipe(recipe) => {
                locked(&self.recipes).record(event, recipe);
            }
            _ => {}
        }
    }
}

impl fmt::Debug for MetricsObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricsObserver").finish_non_exhaustive()
    }
}
