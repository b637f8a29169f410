//! Servers that do not enforce conditions, and the memory of those that do.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::try_join_all;
use lock_harness::Proxy;
use lock_harness::http::{Message, Relay};
use lock_harness::minio::{self, unsigned};
use serde_json::Value;

use crate::support::{self, MINIO, Place, Service, problems, refusal};

fn forward(request: &Message) -> Message {
    Service::S3.forward(request)
}

fn without_conditions(request: &Message) -> Message {
    unsigned(request).without("if-match").without("if-none-match")
}

/// Checks the condition, and writes a little later.
fn check_then_write(request: &Message) -> Message {
    if !request.is("PUT") {
        return forward(request);
    }
    let current = forward(&minio::request("GET", &request.target()[1..], ""));
    if current.header("etag") != request.header("if-match") {
        return refusal(412, "PreconditionFailed");
    }
    thread::sleep(Duration::from_millis(500));
    forward(&without_conditions(request))
}

/// Makes ETags from the size alone, as a file server does within one tick of its clock.
fn etag_from_size(request: &Message) -> Message {
    let response = match request.header("if-match") {
        Some(_) => forward(&without_conditions(request)),
        None => forward(request),
    };
    response.with("etag", "\"28\"")
}

#[tokio::test]
async fn a_server_that_does_not_enforce_conditions_is_refused() {
    type Server = fn(&Message) -> Message;
    let servers: [(Server, &str); 7] = [
        (|request| forward(&without_conditions(request)), "concurrent writes succeed"),
        (|request| forward(&unsigned(request).without("if-none-match")), "concurrent writes"),
        (|request| forward(&unsigned(request).without("if-match")), "has been replaced"),
        (check_then_write, "concurrent writes succeed"),
        (etag_from_size, "has been replaced"),
        (|request| forward(request).with("etag", "W/\"1\""), "rejects the current version"),
        (
            |request| {
                if request.is("PUT") { refusal(501, "NotImplemented") } else { forward(request) }
            },
            "does not support conditional writes",
        ),
    ];
    for (server, says) in servers {
        let place = Place::unprobed(Service::S3);
        place.relay.script(move |request| Some(server(request)));
        let error = place.try_client("").await.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains(says), "{says}: {error}");
        assert!(place.get("probe/verdict").is_none_or(|it| it.text().contains(r#""passed":[]"#)));
    }
}

/// The objects of the probe are never deleted, so only its first run can race to create one.
#[tokio::test]
async fn a_server_is_also_refused_if_the_objects_exist() {
    let place = Place::unprobed(Service::S3);
    (0..16).for_each(|number| place.put(&format!("probe/{number}"), "{}", true));
    place.relay.script(|request| Some(forward(&unsigned(request).without("if-none-match"))));
    let error = place.try_client("").await.unwrap_err();
    assert!(error.to_string().contains("already exists"), "{error}");
    place.delete("probe/verdict");

    // On a real network, a new connection can take longer than the server's gap.
    place.relay.script(|request| Some(check_then_write(request)));
    let distant = Proxy::to(place.relay.port);
    distant.delay_connecting(Duration::from_secs(1));
    let error = support::connect(&place.service.url(&place.name, distant.port)).await.unwrap_err();
    assert!(error.to_string().contains("concurrent writes succeed"), "{error}");
}

#[tokio::test]
async fn a_verdict_counts_for_one_endpoint_and_thirty_days() {
    let place = Place::unprobed(Service::S3);
    place.client().await;
    let broken = Relay::new(|request| Some(forward(&without_conditions(request))));
    support::connect(&place.service.url(&place.name, broken.port)).await.unwrap_err();

    for (days, is_probed) in [(29, false), (31, true)] {
        let mut verdict: Value = place.get("probe/verdict").unwrap().text().parse().unwrap();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        verdict["passed"][0]["at"] = (now - days * 24 * 60 * 60).into();
        place.put("probe/verdict", &verdict.to_string(), true);
        place.try_client("").await.unwrap();
        assert_eq!(place.take_methods().len() > 1, is_probed);
    }
}

#[tokio::test]
async fn doctor_always_probes_and_a_refusal_stays_until_it_is_deleted() {
    let place = Place::unprobed(Service::S3);
    let locks = place.client().await;
    for _ in 0..2 {
        assert!(problems(&locks).await.contains("replace an object that does not exist"));
    }
    place.relay.script(|request| Some(forward(&without_conditions(request))));
    assert!(problems(&locks).await.contains("not safe for locks"));
    place.relay.script(|request| Some(forward(request)));
    assert!(problems(&locks).await.contains("not safe for locks"));
    let error = place.try_client("").await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("/probe/verdict`"), "{error}");
    place.delete("probe/verdict");
    place.client().await;

    assert_eq!(problems(&Place::unprobed(Service::Azure).client().await).await, "");
}

#[tokio::test]
async fn clients_that_start_together_do_not_refuse_a_good_server() {
    let place = Place::unprobed(Service::S3);
    // Another client writes the probe's object before each of the first few of our writes.
    let writes = AtomicU32::new(0);
    place.relay.script(move |request| {
        let number = request.is("PUT").then(|| writes.fetch_add(1, Ordering::Relaxed));
        if number.is_some_and(|number| number < 60 && number % 9 == 8) {
            let content = format!("{{\"probe\":{number:?}}}");
            forward(&without_conditions(request).with_body(&content));
        }
        Some(forward(request))
    });
    try_join_all((0..6).map(|_| place.try_client(""))).await.unwrap();
    assert!(place.relay.take_requests().iter().all(|request| !request.is("DELETE")));
}

#[tokio::test]
async fn the_spelling_of_etags_is_remembered() {
    let place = Place::unprobed(Service::S3);
    let relay = minio::strict_relay(MINIO.port, |version| !version.starts_with('"'));
    for _ in 0..2 {
        let provider = support::connect(&place.service.url(&place.name, relay.port)).await.unwrap();
        let locks = lock_core::LockClient::new(provider);
        locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
    }
}

/// Makes each race take 0.7 seconds or more, and the server fail the fifth one from now on.
fn fail_a_late_race(place: &Place) {
    // Each race names a new version, as do the two replacements before them.
    let versions = Mutex::new(HashSet::new());
    place.relay.script(move |request| {
        let race = request.header("if-match").map_or(0, |version| {
            let mut versions = versions.lock().unwrap();
            versions.insert(version.to_owned());
            versions.len().saturating_sub(2)
        });
        if race > 0 {
            thread::sleep(Duration::from_millis(700));
        }
        Some(if race >= 5 { check_then_write(request) } else { forward(request) })
    });
}

#[tokio::test]
async fn on_a_slow_link_late_races_are_left_to_doctor() {
    let place = Place::unprobed(Service::S3);
    fail_a_late_race(&place);
    let locks = place.client().await;
    place.try_client("").await.unwrap();
    assert_eq!(place.take_methods(), ["GET"], "the pass should have been recorded");

    fail_a_late_race(&place);
    assert!(problems(&locks).await.contains("concurrent writes succeed"));
    place.relay.script(|request| Some(forward(request)));
    let error = place.try_client("").await.unwrap_err();
    assert!(error.to_string().contains("concurrent writes succeed"), "{error}");
}

#[tokio::test]
async fn doctor_says_so_if_a_refusal_was_not_recorded() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    place.relay.script(|request| {
        match request.is("PUT") && request.target().ends_with("verdict") {
            true => Some(refusal(500, "InternalError")),
            false => Some(forward(&without_conditions(request))),
        }
    });
    let found = problems(&locks).await;
    assert!(found.contains("not safe for locks") && found.contains("not be recorded"), "{found}");
}

/// The writes are the race to create the object, the two replacements, the three that must be
/// refused, and the other races.
#[tokio::test]
async fn routine_errors_neither_fail_the_probe_nor_count_as_a_refusal() {
    let place = Place::unprobed(Service::S3);
    let errors = [(500, "InternalError"), (429, "SlowDown"), (409, "OperationAborted")];
    let [reads, writes] = [0, 0].map(AtomicU32::new);
    place.relay.script(move |request| {
        let number =
            if request.is("PUT") { &writes } else { &reads }.fetch_add(1, Ordering::SeqCst);
        let (status, code) = errors[number as usize % errors.len()];
        let fails = number == 9 || number % 53 == 52;
        Some(if fails { refusal(status, code) } else { forward(request) })
    });
    place.client().await;
    assert!(place.get("probe/verdict").unwrap().text().contains(r#""refused":[]"#));
}

#[tokio::test]
async fn a_throttled_race_delays_the_next_one() {
    const PAUSE: Duration = Duration::from_secs(3);
    let place = Place::unprobed(Service::S3);
    // The verdict and the object are read, the racers read, and two replacements read.
    const READS_BEFORE_THE_RACES: usize = 2 + 8 + 2;
    let times = Arc::new(Mutex::new(Vec::new()));
    let reads = Arc::clone(&times);
    place.answer("GET", u32::MAX, move |request| {
        let mut reads = reads.lock().unwrap();
        reads.push(Instant::now());
        if reads.len() == READS_BEFORE_THE_RACES + 1 {
            return Some(
                refusal(503, "SlowDown").with("retry-after", &PAUSE.as_secs().to_string()),
            );
        }
        drop(reads);
        Some(forward(request))
    });
    place.client().await;
    let times = &times.lock().unwrap()[READS_BEFORE_THE_RACES..];
    assert!(times[1] - times[0] >= PAUSE, "{:?}", times[1] - times[0]);
}

#[tokio::test]
async fn a_user_who_may_only_read_can_look_and_is_probed_before_a_write() {
    let place = Place::unprobed(Service::S3);
    place.answer("PUT", u32::MAX, |_| Some(refusal(403, "AccessDenied")));
    let locks = place.client().await;
    assert!(locks.inspect("k").await.unwrap().is_free());
    let error = locks.lock("k").try_acquire().await.unwrap_err();
    assert!(error.is_denied() && error.to_string().contains("s3:PutObject"), "{error}");

    place.relay.script(|request| Some(forward(&without_conditions(request))));
    let error = locks.lock("k").acquire().await.unwrap_err();
    assert!(error.to_string().contains("not safe for locks"), "{error}");
    assert!(place.get("locks/k").is_none());
}

/// Covers G3.
#[tokio::test]
async fn an_unpolled_request_that_waited_for_a_late_probe_delays_no_write() {
    let place = Place::unprobed(Service::S3);
    place.answer("PUT", u32::MAX, |_| Some(refusal(403, "AccessDenied")));
    let locks = place.client().await;
    let (sender, mut requests) = tokio::sync::mpsc::unbounded_channel();
    place.relay.script(move |request| {
        let response = forward(request);
        let _ = sender.send(request.clone());
        Some(response)
    });

    let mut first = pin!(locks.lock("first").acquire());
    let mut second = pin!(locks.lock("second").acquire());
    tokio::select! {
        _ = &mut first => unreachable!("the probe comes first"),
        () = async { while !requests.recv().await.unwrap().is("PUT") {} } => {}
    }
    // The first request keeps its turn meanwhile, so the second one lines up behind it.
    drop(tokio::time::timeout(Duration::from_millis(300), &mut second).await);

    first.await.unwrap().renew().await.unwrap();
}
