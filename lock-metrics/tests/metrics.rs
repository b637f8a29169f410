//! The recorded metrics, and checks that the dashboard, alerts and manual match the catalogue.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::time::Duration;

use lock_core::LockClient;
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_metrics::{CATALOGUE, Kind, MetricsObserver};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns the global recorder that all tests share. A thread-local one would miss events, because
/// the observer runs on a separate thread.
fn recorder() -> &'static PrometheusHandle {
    static RECORDER: std::sync::OnceLock<PrometheusHandle> = std::sync::OnceLock::new();
    RECORDER.get_or_init(|| PrometheusBuilder::new().install_recorder().unwrap())
}

/// Sums the series of `name` that have all of `labels`. Returns zero if there are none.
fn sum(name: &str, labels: &[&str]) -> f64 {
    let text = recorder().render();
    let is_match = |line: &&str| {
        line.strip_prefix(name).is_some_and(|rest| rest.starts_with('{'))
            && labels.iter().all(|label| line.contains(label))
    };
    let values = text.lines().filter(is_match);
    values.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

#[tokio::test(start_paused = true)]
async fn every_lock_event_is_counted_once() {
    recorder();
    let (store, faults) = (MemoryProvider::new(), Faults::new());
    let observer = MetricsObserver::new().classes(|key| match key.as_str() {
        "report" => "report",
        _ => "other",
    });
    let locks = LockClient::builder(faults.around(store.clone())).name("one").observer(observer);
    let locks = locks.build().unwrap();

    let guard = locks.lock("report").auto_renew().acquire().await.unwrap();
    assert!(locks.lock("report").try_acquire().await.is_err());
    locks.flush().await;
    assert_eq!(sum("lock_held", &["client=\"one\""]), 1.0);
    guard.release().await.unwrap();

    // A loss is counted once, whether a renewal, the release or the clock detects it first.
    for number in 0..3 {
        let key = format!("lost/{number}");
        let guard = locks.lock(&*key).ttl(ms(3_000)).auto_renew().acquire().await.unwrap();
        store.take_over(&*key).unwrap();
        if number == 0 {
            guard.lost().await;
        }
        assert!(guard.release().await.unwrap_err().is_lost());
    }
    let expired = locks.lock("expired").ttl(ms(1_000)).acquire().await.unwrap();
    tokio::time::sleep(ms(2_000)).await;
    assert!(expired.release().await.unwrap_err().is_lost());

    let guard = locks.lock("slow").ttl(ms(30_000)).auto_renew().acquire().await.unwrap();
    faults.always(Verb::Renew, Fault::unavailable());
    guard.lease().at_risk().await.unwrap();
    faults.clear();
    guard.release().await.unwrap();

    faults.always(Verb::TryAcquire, Fault::LoseAnswer);
    assert!(locks.lock("unknown").no_wait().acquire().await.unwrap_err().is_unavailable());
    faults.clear();
    locks.drain().await;

    let one = "client=\"one\"";
    let count = |name: &str, labels: &[&str]| sum(name, &[&[one], labels].concat());
    assert_eq!(count("lock_held", &[]), 0.0);
    assert_eq!(count("lock_acquiring", &[]), 0.0);
    assert_eq!(count("lock_losses_total", &[]), 4.0);
    assert_eq!(count("lock_losses_total", &["reason=\"expired\""]), 1.0);
    assert_eq!(count("lock_acquire_duration_seconds_count", &["outcome=\"acquired\""]), 6.0);
    let contended = ["outcome=\"contended\"", "class=\"report\"", "provider=\"memory\""];
    assert_eq!(count("lock_acquire_duration_seconds_count", &contended), 1.0);
    assert_eq!(count("lock_hold_duration_seconds_count", &["outcome=\"given_back\""]), 4.0);
    assert!(count("lock_renewals_total", &["outcome=\"failed\""]) >= 1.0);
    assert!(count("lock_request_duration_seconds_count", &["verb=\"release\""]) >= 2.0);
    assert!(count("lock_undone_total", &[]) >= 1.0);
    assert_eq!(count("lock_events_dropped_total", &[]), 0.0);
    let text = recorder().render();
    assert!(!text.contains("lost/"), "a key was used as a label: {text}");
    let names: BTreeSet<_> = metric_names(&text).collect();
    for name in names {
        assert!(is_known(name), "{name} is not in the catalogue");
    }
}

/// Returns the metric names that occur in `text`.
fn metric_names(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| {
        word.starts_with("lock_") && !["lock_core", "lock_memory", "lock_metrics"].contains(word)
    })
}

fn is_known(name: &str) -> bool {
    CATALOGUE.iter().any(|metric| match metric.kind {
        Kind::Histogram => name
            .strip_prefix(metric.name)
            .is_some_and(|rest| ["", "_count", "_sum", "_bucket"].contains(&rest)),
        _ => name == metric.name,
    })
}

#[test]
fn dashboard_alerts_and_manual_use_the_catalogue() {
    let dashboard = include_str!("../grafana/dashboard.json");
    serde_json::from_str::<serde_json::Value>(dashboard).unwrap();
    let alerts = include_str!("../grafana/alerts.yaml");
    let manual = include_str!("../../docs/operations.md");
    for text in [dashboard, alerts, manual] {
        for name in metric_names(text) {
            assert!(is_known(name), "{name} is not in the catalogue");
        }
    }
    for metric in CATALOGUE {
        assert!(manual.contains(&format!("`{}`", metric.name)), "the manual lacks {}", metric.name);
    }
}

#[test]
fn a_default_observer_describes_its_metrics() {
    let local = PrometheusBuilder::new().build_recorder();
    let counter = CATALOGUE.iter().find(|metric| metric.kind == Kind::Counter).unwrap();
    metrics::with_local_recorder(&local, || {
        drop(MetricsObserver::default());
        metrics::counter!(counter.name).increment(1);
    });
    let page = local.handle().render();
    assert!(page.contains(&format!("# HELP {} ", counter.name)), "{page}");
}
