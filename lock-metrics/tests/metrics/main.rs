//! The recorded metrics, and checks that the dashboard, alerts and manual match the catalogue.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bridge;

use std::assert_matches;
use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use lock_core::observe::{RecipeEvent, Role, RunOutcome};
use lock_core::{Error, ErrorKind, LockClient, LockKey};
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
    bridge::recorder();
    RECORDER.get_or_init(|| PrometheusBuilder::new().install_recorder().unwrap())
}

/// Sums the series of `name` that have all of `labels`, and checks that every version of `metrics`
/// has the same total. Returns zero if there are none.
fn sum(name: &str, labels: &[&str]) -> f64 {
    let total = sum_in(&recorder().render(), name, labels);
    assert_eq!(sum_in(&bridge::recorder().render(), name, labels), total, "{name} in 0.24");
    total
}

fn sum_in(text: &str, name: &str, labels: &[&str]) -> f64 {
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
    let store = MemoryProvider::new();
    let faults = Faults::new();
    let observer = MetricsObserver::new().classes(|key| match key.as_str() {
        "report" => "report",
        _ => "other",
    });
    let locks = LockClient::builder(faults.around(store.clone())).name("one").observer(observer);
    let locks = locks.build().unwrap();

    let guard = locks.lock("report").acquire().await.unwrap();
    assert!(locks.lock("report").try_acquire().await.is_err());
    locks.flush().await;
    assert_eq!(sum("lock_held", &["client=\"one\""]), 1.0);
    guard.release().await.unwrap();

    // A loss is counted once, whether a renewal, the release or the clock detects it first.
    for number in 0..3 {
        let key = format!("lost/{number}");
        let guard = locks.lock(&*key).ttl(ms(3_000)).acquire().await.unwrap();
        store.take_over(&*key).unwrap();
        if number == 0 {
            guard.lost().await;
        }
        assert!(guard.release().await.unwrap_err().is_lost());
    }
    let expired = locks.lock("expired").ttl(ms(1_000)).no_renewal().acquire().await.unwrap();
    tokio::time::sleep(ms(2_000)).await;
    assert!(expired.release().await.unwrap_err().is_lost());

    let guard = locks.lock("slow").ttl(ms(30_000)).acquire().await.unwrap();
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

fn observed(name: &str) -> LockClient {
    recorder();
    let locks = LockClient::builder(MemoryProvider::new()).name(name);
    locks.observer(MetricsObserver::new()).build().unwrap()
}

async fn report(locks: &LockClient, name: &str, event: RecipeEvent) {
    locks.report(&LockKey::new(name).unwrap(), event);
    locks.flush().await;
}

#[tokio::test]
async fn job_metrics_start_at_zero_and_follow_the_events() {
    let locks = observed("jobs");
    let of_job = |name: &str| sum(name, &["client=\"jobs\"", "name=\"report\""]);
    let at = |seconds| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
    report(&locks, "report", RecipeEvent::JobState { last_success: at(7), deadline: at(9) }).await;
    let text = recorder().render();
    let is_zero = |start: &str, part: &str| {
        let mut lines = text.lines().filter(|line| line.contains("client=\"jobs\""));
        lines.any(|line| line.starts_with(start) && line.contains(part) && line.ends_with(" 0"))
    };
    assert!(is_zero("lock_job_runs_total", "gave_up") && is_zero("lock_job_missed_total", ""));
    assert!(is_zero("lock_events_dropped_total", ""));
    assert_eq!(of_job("lock_job_deadline_timestamp_seconds"), 9.0);

    let took = Some(ms(1_500));
    for event in [
        RecipeEvent::JobRun { outcome: RunOutcome::Failed, took },
        RecipeEvent::JobRun { outcome: RunOutcome::Skipped, took: None },
        RecipeEvent::JobMissed { count: 3 },
        RecipeEvent::JobState { last_success: None, deadline: None },
        RecipeEvent::Retrying(Error::new(ErrorKind::Denied, "injected")),
    ] {
        report(&locks, "report", event).await;
    }
    assert_eq!(of_job("lock_job_runs_total"), 2.0);
    assert_eq!(of_job("lock_job_duration_seconds_count"), 1.0);
    assert_eq!(of_job("lock_job_duration_seconds_sum"), 1.5);
    assert_eq!(of_job("lock_job_missed_total"), 3.0);
    assert_eq!(of_job("lock_recipe_retries_total"), 1.0);
    assert_eq!(of_job("lock_job_deadline_timestamp_seconds"), 0.0);
    assert_eq!(of_job("lock_job_last_success_timestamp_seconds"), 7.0);
    report(&locks, "report", RecipeEvent::JobRun { outcome: RunOutcome::Succeeded, took }).await;
    assert!(of_job("lock_job_last_success_timestamp_seconds") > 1e9);
}

/// The observer also sees only zeros if every hold is over before its thread wakes up.
#[tokio::test]
async fn gauges_exist_even_if_the_counts_were_always_zero() {
    report(&observed("idle"), "report", RecipeEvent::JobMissed { count: 1 }).await;

    let page = recorder().render();
    for name in ["lock_held", "lock_acquiring", "lock_standby"] {
        let series = format!("{name}{{provider=\"memory\",client=\"idle\"}} 0");
        assert!(page.lines().any(|line| line == series), "{series} is missing");
    }
}

#[tokio::test]
async fn election_gauges_sum_clients_with_the_same_name() {
    let one = observed("voters");
    let two = observed("voters");
    for (locks, role, leaders, candidates) in [
        (&one, Role::Standby, 0.0, 1.0),
        (&one, Role::Leader, 1.0, 1.0),
        (&two, Role::Standby, 1.0, 2.0),
        (&one, Role::Standby, 0.0, 2.0),
        (&two, Role::Leader, 1.0, 2.0),
        (&two, Role::Stopped, 0.0, 1.0),
        (&two, Role::Stopped, 0.0, 1.0),
    ] {
        report(locks, "outbox", RecipeEvent::Election(role)).await;
        let gauge = |name| sum(name, &["client=\"voters\""]);
        assert_eq!(gauge("lock_election_leader"), leaders);
        assert_eq!(gauge("lock_election_candidates"), candidates);
    }
}

/// Collects the log in memory.
struct Log(&'static Mutex<Vec<u8>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn recipe_names_beyond_the_limit_share_a_label_and_one_warning() {
    static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());
    tracing_subscriber::fmt().with_ansi(false).with_writer(|| Log(&LOG)).init();
    let locks = observed("tenants");
    let replayed = RecipeEvent::OnceRun { outcome: RunOutcome::Replayed, took: None };
    for tenant in 0..510 {
        locks.report(&LockKey::new(format!("payment/{tenant}")).unwrap(), replayed.clone());
    }
    locks.flush().await;
    assert_eq!(sum("lock_once_requests_total", &["client=\"tenants\""]), 510.0);
    assert_eq!(sum("lock_once_requests_total", &["client=\"tenants\"", "(other)"]), 10.0);

    let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("no gauges")).collect();
    assert_matches!(*warnings, [one] if one.contains("WARN") && one.contains("payment/500"),
        "{log}");
}

#[tokio::test]
async fn standby_is_kept_out_of_the_wait_and_hold_gauges() {
    let locks = observed("standby");
    let value = async |name| {
        locks.flush().await;
        sum(name, &["client=\"standby\""])
    };
    let oldest = || value("lock_oldest_hold_timestamp_seconds");
    let _leader = locks.lock("leader").standby().acquire().await.unwrap();
    let follower = locks.lock("leader").standby().wait_forever().acquire();
    let mut follower = std::pin::pin!(follower);
    tokio::time::timeout(ms(10), &mut follower).await.unwrap_err();
    assert_eq!((locks.counts().acquiring, locks.counts().standby), (1, 1));
    assert_eq!((value("lock_acquiring").await, value("lock_standby").await), (0.0, 1.0));
    assert_eq!(value("lock_standby_duration_seconds_count").await, 1.0);
    assert_eq!((value("lock_acquire_duration_seconds_count").await, oldest().await), (0.0, 0.0));

    let first = locks.lock("first").acquire().await.unwrap();
    let since = oldest().await;
    tokio::time::sleep(ms(10)).await;
    let second = locks.lock("second").acquire().await.unwrap();
    assert!(since > 1e9 && oldest().await == since);
    first.release().await.unwrap();
    assert!(oldest().await > since);
    second.release().await.unwrap();
    assert_eq!(oldest().await, 0.0);
}

#[tokio::test]
async fn oldest_hold_covers_clients_with_separate_observers_and_the_same_labels() {
    let stuck = observed("twins");
    let busy = observed("twins");
    let oldest = async |locks: &LockClient| {
        locks.flush().await;
        sum("lock_oldest_hold_timestamp_seconds", &["client=\"twins\""])
    };
    let guard = stuck.lock("stuck").acquire().await.unwrap();
    let since = oldest(&stuck).await;
    busy.lock("brief").run(async |_| ()).await.unwrap();
    assert!(since > 1e9 && oldest(&busy).await == since);
    guard.release().await.unwrap();
    assert_eq!(oldest(&stuck).await, 0.0);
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
    let dashboard = include_str!("../../grafana/dashboard.json");
    serde_json::from_str::<serde_json::Value>(dashboard).unwrap();
    let alerts = include_str!("../../grafana/alerts.yaml");
    let manual = include_str!("../../../docs/operations.md");
    let readme = include_str!("../../README.md");
    for text in [dashboard, alerts, manual, readme] {
        for name in metric_names(text) {
            assert!(is_known(name), "{name} is not in the catalogue");
        }
    }
    for metric in CATALOGUE {
        let row = format!("| `{}` |", metric.name);
        assert!(readme.contains(&row), "the README lacks {}", metric.name);
    }
    for alert in alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(manual.contains(&format!("| `{alert}`")), "the manual lacks {alert}");
    }
}

#[tokio::test]
async fn metrics_are_described_to_version_024() {
    let locks = observed("described");
    locks.lock("k").run(async |_| ()).await.unwrap();
    locks.flush().await;

    let page = bridge::recorder().render();
    for name in ["lock_losses_total", "lock_held", "lock_hold_duration_seconds"] {
        assert!(page.contains(&format!("# HELP {name} ")), "{page}");
    }
}

#[test]
fn a_default_observer_describes_its_metrics() {
    let local = PrometheusBuilder::new().build_recorder();
    let counter = CATALOGUE.iter().find(|metric| metric.kind == Kind::Counter).unwrap();
    metrics025::with_local_recorder(&local, || {
        drop(MetricsObserver::default());
        metrics025::counter!(counter.name).increment(1);
    });
    let page = local.handle().render();
    assert!(page.contains(&format!("# HELP {} ", counter.name)), "{page}");
}
