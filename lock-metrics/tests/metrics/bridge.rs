//! A recorder for `metrics` 0.25 that forwards to a separate exporter for 0.24, so that the tests
//! can compare what the two versions receive.

use std::sync::{Arc, OnceLock};

use metrics::Recorder as _;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use metrics025::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};

/// Returns the page of the global recorder of 0.25, which the first call installs.
pub(crate) fn recorder() -> &'static PrometheusHandle {
    static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();
    RECORDER.get_or_init(|| {
        let exporter = PrometheusBuilder::new().build_recorder();
        let handle = exporter.handle();
        metrics025::set_global_recorder(Bridge(exporter)).unwrap();
        handle
    })
}

/// Implements a trait of 0.25 for a type of 0.24.
struct Bridge<T>(T);

const METADATA: metrics::Metadata<'static> = metrics::Metadata::new("", metrics::Level::INFO, None);

fn old_key(key: &Key) -> metrics::Key {
    let labels = key.labels().map(|one| (one.key().to_owned(), one.value().to_owned()));
    metrics::Key::from_parts(key.name().to_owned(), &labels.collect::<Vec<_>>())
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
        Counter::from_arc(Arc::new(Bridge(self.0.register_counter(&old_key(key), &METADATA))))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(Arc::new(Bridge(self.0.register_gauge(&old_key(key), &METADATA))))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Bridge(self.0.register_histogram(&old_key(key), &METADATA))))
    }
}

impl CounterFn for Bridge<metrics::Counter> {
    fn increment(&self, value: u64) {
        self.0.increment(value);
    }

    fn absolute(&self, value: u64) {
        self.0.absolute(value);
    }
}

impl GaugeFn for Bridge<metrics::Gauge> {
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

impl HistogramFn for Bridge<metrics::Histogram> {
    fn record(&self, value: f64) {
        self.0.record(value);
    }
}
