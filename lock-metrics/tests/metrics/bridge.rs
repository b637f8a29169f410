//! A recorder for `metrics` 0.24 that forwards to a separate exporter for 0.25, so that the tests
//! can compare what the two versions receive.

use std::sync::{Arc, OnceLock};

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use metrics025::Recorder as _;

/// Returns the page of the global recorder of 0.24, which the first call installs.
pub(crate) fn recorder() -> &'static PrometheusHandle {
    static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();
    RECORDER.get_or_init(|| {
        let exporter = PrometheusBuilder::new().build_recorder();
        let handle = exporter.handle();
        metrics::set_global_recorder(Bridge(exporter)).unwrap();
        handle
    })
}

/// Implements a trait of 0.24 for a type of 0.25.
struct Bridge<T>(T);

const METADATA: metrics025::Metadata<'static> =
    metrics025::Metadata::new("", metrics025::Level::INFO, None);

fn new_key(key: &Key) -> metrics025::Key {
    let labels = key.labels().map(|one| (one.key().to_owned(), one.value().to_owned()));
    metrics025::Key::from_parts(key.name().to_owned(), &labels.collect::<Vec<_>>())
}

impl Recorder for Bridge<PrometheusRecorder> {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.0.describe_counter(name.as_str().to_owned().into(), None, help.into_owned().into());
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.0.describe_gauge(name.as_str().to_owned().into(), None, help.into_owned().into());
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.0.describe_histogram(name.as_str().to_owned().into(), None, help.into_owned().into());
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(Arc::new(Bridge(self.0.register_counter(&new_key(key), &METADATA))))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(Arc::new(Bridge(self.0.register_gauge(&new_key(key), &METADATA))))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Bridge(self.0.register_histogram(&new_key(key), &METADATA))))
    }
}

impl CounterFn for Bridge<metrics025::Counter> {
    fn increment(&self, value: u64) {
        self.0.increment(value);
    }

    fn absolute(&self, value: u64) {
        self.0.absolute(value);
    }
}

impl GaugeFn for Bridge<metrics025::Gauge> {
    fn increment(&self, value: f64) {
        self.0.increment(value);
    }

    fn decrement(&self, value: f64) {
        self.0.decrement(value);
    }

    fn set(&self, value: f64) {
        self.0.set(value);
    }
}

impl HistogramFn for Bridge<metrics025::Histogram> {
    fn record(&self, value: f64) {
        self.0.record(value);
    }
}
