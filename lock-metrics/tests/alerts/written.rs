//! Alerts on series that are written out rather than simulated.

use serde_json::json;

use crate::promtool::{Series, assert_alerts, promtool};

const ACQUIRED: &str = r#"outcome="acquired""#;
const WAITS: &str = "lock_acquire_duration_seconds_count";
const REQUESTS: &str = "lock_request_duration_seconds_count";

/// Builds series of one unnamed client from their name, further labels and values.
fn written(rows: &[(&str, &str, &str)]) -> Series {
    let common = r#"job="app",instance="a",provider="redis""#;
    let row = |(name, labels, values): &(&str, &str, &str)| {
        (format!("{name}{{{common},{labels}}}"), (*values).to_owned())
    };
    rows.iter().map(row).collect()
}

/// A replica whose work blocks its thread has an old view.
#[test]
fn pause_silences_the_alert_only_if_most_replicas_report_it() {
    for (paused, alerts) in [(1, &["LockJobOverdue"][..]), (2, &[])] {
        let mut series = Series::new();
        for instance in 0..3 {
            let labels = format!(r#"{{job="app",instance="{instance}",name="report"}}"#);
            let is_paused = u8::from(instance < paused);
            series.insert(format!("lock_job_paused{labels}"), format!("{is_paused}x120"));
            let deadline = format!("{}x120", 1 - is_paused);
            series.insert(format!("lock_job_deadline_timestamp_seconds{labels}"), deadline);
        }
        assert_alerts(&series, alerts, alerts);
    }
}

#[test]
fn recurring_timeouts_alert_but_a_single_one_does_not() {
    let busy = |timeouts| {
        written(&[
            ("lock_acquiring", "", "240x120"),
            (WAITS, ACQUIRED, "0+30000x120"),
            (WAITS, r#"outcome="timed_out""#, timeouts),
        ])
    };
    let every_ten_minutes = "1x19 2x19 3x19 4x19 5x19 6x20";
    assert_alerts(&busy(every_ten_minutes), &["LockWaitsTimeOut"], &["LockWaitsTimeOut"]);
    assert_alerts(&busy("1x19 2x100"), &[], &[]);
}

#[test]
fn single_failure_raises_no_alert() {
    for successes in ["0+30000x120", "0+1x120", "5x120"] {
        let series = written(&[
            (REQUESTS, r#"verb="renew",outcome="renewed""#, successes),
            (REQUESTS, r#"verb="renew",outcome="unavailable""#, "0x20 1x99"),
            ("lock_renewals_total", r#"outcome="renewed""#, successes),
            ("lock_renewals_total", r#"outcome="failed""#, "0x20 1x99"),
        ]);
        assert_alerts(&series, &[], &[]);
    }
}

#[test]
fn long_waits_are_judged_at_a_bucket_edge() {
    let bucket = "lock_acquire_duration_seconds_bucket";
    for (edge, within_a_minute, alerts) in [
        ("60", "0+100x120", &[][..]),
        ("60", "0+98x120", &["LockWaitsAreLong"]),
        ("60.0", "0+98x120", &["LockWaitsAreLong"]),
    ] {
        let series = written(&[
            (bucket, &format!(r#"{ACQUIRED},le="10""#), "0+98x120"),
            (bucket, &format!(r#"{ACQUIRED},le="{edge}""#), within_a_minute),
            (bucket, &format!(r#"{ACQUIRED},le="+Inf""#), "0+100x120"),
            (WAITS, ACQUIRED, "0+100x120"),
        ]);
        assert_alerts(&series, alerts, alerts);
    }
}

#[test]
fn dropped_events_alert() {
    let series = written(&[("lock_events_dropped_total", "", "0x20 7x99")]);
    assert_alerts(&series, &["LockEventsDropped"], &[]);
}

#[test]
fn alert_keeps_the_target_labels_and_names_an_unnamed_client() {
    let series = written(&[("lock_release_failures_total", r#"class="a""#, "0 1x9")]);
    let alert = json!({
        "exp_labels": { "job": "app", "instance": "a", "provider": "redis", "severity": "warning" },
        "exp_annotations": {
            "summary": "app failed to release a lock on redis",
            "description": "Other clients must wait until its TTL expires.",
        },
    });
    let test = json!({ "eval_time": "2m", "alertname": "LockReleasesFail", "exp_alerts": [alert] });
    promtool(&series, json!({ "alert_rule_test": [test] }));
}
