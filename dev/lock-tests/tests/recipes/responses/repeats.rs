//! Which requests count as repeats, and what they get during and after the first one.

use std::assert_matches;
use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use lock_core::{Error, LockClient, Result};
use lock_memory::{Fault, MemoryProvider, Verb};
use lock_recipes::{Once, Rejection, Reply, Responses, Run, Skipped};
use tokio::time::{Instant, sleep, timeout};

use super::{DAY, MINUTE, SECOND, World, after, fail, forbidden, send, world};

/// Covers J1, J7.
#[tokio::test(start_paused = true)]
async fn repeat_gets_the_first_response_in_one_request_until_it_is_forgotten() {
    let world = world().await;
    world.faults.forget_calls();
    // The number of renewals depends on the work's duration and on jitter.
    let requests = || world.faults.calls().len() - world.faults.count(Verb::Renew);
    assert_eq!(send(world.request(), 1).await, Ok(1));
    assert_eq!(requests(), 6);
    sleep(DAY - SECOND).await;
    assert_eq!(send(world.request(), 2).await, Ok(1));
    assert_eq!(requests(), 7);
    sleep(2 * SECOND).await;
    assert_eq!(send(world.request(), 3).await, Ok(3));
}

/// Covers J7.
#[tokio::test(start_paused = true)]
async fn responses_up_to_the_limit_are_replayed_byte_for_byte() {
    let World { payments, .. } = world().await;
    for response in [vec![], vec![0, 0xff, b'\n'], vec![7; Responses::MAX_LEN]] {
        let key = response.len().to_string();
        let first = response.clone();
        let reply =
            payments.request(&key).unscoped().run(async |_| Ok::<_, Error>(first)).await.unwrap();
        assert_matches!(reply, Reply::Fresh { stored: Ok(()), .. });
        let reply = payments.request(key).unscoped().run(forbidden).await.unwrap();
        assert!(reply.is_replayed());
        assert_eq!(reply.into_result(), Ok(response));
    }
}

/// Covers J7.
#[tokio::test(start_paused = true)]
async fn different_payload_is_rejected_during_and_after_the_first_request() {
    let world = world().await;
    let other = || send(world.payments.request("7").unscoped().payload("90 EUR"), 2);
    let replies = tokio::join!(
        send(world.request(), 1),
        after(SECOND, send(world.request(), 3)),
        after(SECOND, other()),
        after(MINUTE, other()),
    );
    let mismatch = Err(Rejection::Mismatch);
    assert_eq!(replies, (Ok(1), Err(Rejection::InProgress), mismatch, mismatch));
    let split = world.payments.request("7").unscoped().payload("20 ").payload("EUR");
    assert_eq!(send(split, 4).await, mismatch);
}

#[tokio::test(start_paused = true)]
async fn json_payloads_match_in_any_key_order() {
    let World { payments, .. } = world().await;
    let order = || (0..50).map(|item| (item.to_string(), item)).collect::<HashMap<_, _>>();
    assert_eq!(send(payments.request("7").unscoped().payload_json(&order()), 1).await, Ok(1));
    assert_eq!(send(payments.request("7").unscoped().payload_json(&order()), 2).await, Ok(1));
    assert_eq!(
        send(payments.request("7").unscoped().payload_json(&0), 3).await,
        Err(Rejection::Mismatch)
    );
    let not_json = payments.request("8").unscoped().payload_json(&HashMap::from([((1, 2), 3)]));
    assert!(not_json.run(forbidden).await.unwrap_err().is_invalid());
}

#[tokio::test(start_paused = true)]
async fn scopes_never_share_a_key() {
    let World { payments, .. } = world().await;
    let pairs = [("a", "7"), ("b", "7"), ("a/run/b", "7"), ("a", "b/run/7"), ("a%2Frun%2Fb", "7")];
    for (receipt, (scope, key)) in (1..).zip(pairs) {
        assert_eq!(send(payments.request(key).scope(scope), receipt).await, Ok(receipt));
    }
    assert_eq!(send(payments.request("7").unscoped(), 9).await, Ok(9));
    assert_eq!(send(payments.request("7").scope("b"), 0).await, Ok(2));
    for scope in ["", "a\nb"] {
        assert!(payments.request("7").scope(scope).run(forbidden).await.unwrap_err().is_invalid());
    }
}

#[tokio::test(start_paused = true)]
async fn scope_may_come_before_or_after_the_payload() {
    let World { payments, .. } = world().await;
    assert_eq!(send(payments.request("7").scope("a").payload("20 EUR"), 1).await, Ok(1));
    assert_eq!(send(payments.request("7").payload("20 EUR").scope("a"), 2).await, Ok(1));
    assert_eq!(send(payments.request("7").payload("20 EUR").unscoped(), 3).await, Ok(3));
    assert_eq!(send(payments.request("7").unscoped().payload("20 EUR"), 4).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn bad_keys_are_rejected_without_a_request() {
    let World { payments, faults, .. } = world().await;
    faults.forget_calls();
    let keys = ["", "a\nb", &"k".repeat(2_000)].map(|key| payments.request(key).unscoped());
    let headers =
        [None, Some("\"\""), Some("\"a")].map(|it| payments.request_from_header(it).unscoped());
    for request in keys.into_iter().chain(headers) {
        assert_eq!(send(request, 1).await, Err(Rejection::InvalidKey));
    }
    assert_eq!(faults.calls().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn repeats_can_wait_for_a_request_in_progress() {
    let world = world().await;
    let start = Instant::now();
    let patient = (2..20).map(|receipt| send(world.waiting_request(MINUTE), receipt));
    let (first, impatient, patient) = tokio::join!(
        send(world.request(), 1),
        after(SECOND, send(world.waiting_request(5 * SECOND), 0)),
        after(SECOND, join_all(patient)),
    );
    assert_eq!((first, impatient), (Ok(1), Err(Rejection::InProgress)));
    assert_eq!(patient, [Ok(1); 18]);
    assert!(start.elapsed() < 11 * SECOND);
}

/// Covers J2.
#[tokio::test(start_paused = true)]
async fn waiting_repeat_takes_over_from_failed_work_unless_it_was_dropped() {
    let world = world().await;
    let (first, dropped) = tokio::join!(
        world.request().run_json(fail),
        after(SECOND, timeout(SECOND, send(world.waiting_request(MINUTE), 1))),
    );
    assert!(first.is_err() && dropped.is_err());
    sleep(MINUTE).await;
    let (first, second) = tokio::join!(
        world.payments.request("7").unscoped().payload("a failure binds no payload").run_json(fail),
        after(11 * SECOND, world.request().run_json(fail)),
    );
    assert!(first.is_err() && second.is_err());
    let (first, waiting) = tokio::join!(
        world.request().run_json(fail),
        after(SECOND, send(world.waiting_request(MINUTE), 2)),
    );
    assert_eq!((first.is_err(), waiting), (true, Ok(2)));
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn work_outlives_a_dropped_caller_and_drain_waits_for_it() {
    let world = world().await;
    let start = Instant::now();
    timeout(SECOND, send(world.request(), 1)).await.unwrap_err();
    world.payments.drain().await;
    assert_eq!(start.elapsed(), 10 * SECOND);
    assert_eq!(send(world.request(), 2).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn panic_reaches_the_caller_and_frees_the_key() {
    let world = world().await;
    assert!(tokio::spawn(world.request().run(forbidden)).await.unwrap_err().is_panic());
    assert_eq!(send(world.request(), 1).await, Ok(1));
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn plain_runs_and_stored_responses_honor_each_other() {
    let world = world().await;
    let plain =
        async |key| world.once.run(key, async |_| after(SECOND, async { Ok(()) }).await).await;
    let during = after(SECOND / 2, send(world.request(), 1));
    let (first, during): (Result<_>, _) = tokio::join!(plain("7"), during);
    assert_eq!((first.unwrap(), during), (Run::Done(()), Err(Rejection::InProgress)));
    assert_eq!(send(world.request(), 1).await, Err(Rejection::ResponseUnavailable));
    assert_eq!(send(world.payments.request("8").unscoped(), 1).await, Ok(1));
    assert_eq!(plain("8").await.unwrap(), Run::Skipped(Skipped::DoneAlready));
}

#[tokio::test(start_paused = true)]
async fn every_outcome_is_reported_under_the_name_alone() {
    let world = world().await;
    world.request().run_json(fail).await.unwrap_err();
    let _ = tokio::join!(send(world.request(), 1), after(SECOND, send(world.request(), 1)));
    let _ = send(world.request(), 1).await;
    let _ = send(world.payments.request("7").unscoped(), 1).await;
    tokio::spawn(world.payments.request("7").scope("a").run(forbidden)).await.unwrap_err();

    timeout(SECOND, world.once.run("8", fail)).await.unwrap_err();
    for _ in 0..2 {
        let _ = world.once.run("8", async |_| Ok::<_, Error>(())).await.unwrap();
    }
    let work = async |_| {
        world.faults.always(Verb::TryAcquire, Fault::unavailable());
        Ok::<_, Error>(())
    };
    world.once.run("9", work).await.unwrap_err();
    world.locks.flush().await;
    let expected = [
        "failed 10s",
        "skipped",
        "succeeded 10s",
        "replayed",
        "mismatch",
        "failed 0ns",
        "interrupted 1s",
        "succeeded 0ns",
        "skipped",
        "unrecorded 0ns",
    ];
    assert_eq!(*world.outcomes.0.lock().unwrap(), expected.map(|it| format!("payment {it}")));
}

/// Covers J7.
#[tokio::test(start_paused = true)]
async fn json_text_is_compared_without_its_spacing_and_order() {
    let locks = LockClient::new(MemoryProvider::new());
    let once = Once::new(&locks, "pay", Duration::from_secs(60)).unwrap();
    let responses = once.with_responses().await.unwrap();
    let send = async |body: &str, number: u32| {
        let request = responses.request("k").unscoped().payload_json_text(body);
        request
            .run_json(move |_| async move { Ok::<_, Error>(number) })
            .await
            .unwrap()
            .into_result()
    };
    assert_eq!(send(r#"{"a":1,"b":" "}"#, 1).await, Ok(1));
    assert_eq!(send(r#" { "b": " ", "a": 1 }"#, 2).await, Ok(1));
    assert_eq!(send(r#"{"a":1,"b":""}"#, 3).await, Err(Rejection::Mismatch));
    assert_eq!(send("{", 4).await, Err(Rejection::Mismatch));
}
