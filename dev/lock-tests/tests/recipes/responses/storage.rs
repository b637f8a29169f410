//! How a response is stored, and what happens if it cannot be.

use std::assert_matches;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lock_core::{Error, ErrorKind, Lease, LockClient, LockProvider, forward};
use lock_memory::{Fault, MemoryProvider, Verb};
use lock_recipes::{Once, Rejection, Reply, Responses};

use super::{DAY, SECOND, World, after, fail, forbidden, send, world};

/// Sends a request whose work succeeds just as the store goes down for `outage`.
async fn send_into_outage(world: &World, outage: Duration, verbs: &'static [Verb]) -> Reply<u32> {
    let faults = world.faults.clone();
    let work = move |_| async move {
        verbs.iter().for_each(|verb| faults.always(*verb, Fault::unavailable()));
        tokio::spawn(after(outage, async move { faults.clear() }));
        Ok::<_, Error>(1)
    };
    world.request().run_json(work).await.unwrap()
}

const WRITES: &[Verb] = &[Verb::TryAcquire, Verb::Renew, Verb::Release, Verb::WriteValue];

/// Covers J4, J7.
#[tokio::test(start_paused = true)]
async fn response_is_stored_after_an_outage_that_outlasts_the_lease() {
    for verbs in [WRITES, &WRITES[1..]] {
        let world = world().await;
        let reply = send_into_outage(&world, 45 * SECOND, verbs).await;
        assert_matches!(reply, Reply::Fresh { stored: Ok(()), .. });
        assert_eq!(send(world.request(), 2).await, Ok(1));
    }
}

/// Covers J4.
#[tokio::test(start_paused = true)]
async fn caller_gets_its_response_even_if_nothing_could_be_recorded() {
    let world = world().await;
    let reply = send_into_outage(&world, DAY, WRITES).await;
    let Reply::Fresh { finished, stored, .. } = reply else { panic!("{reply:?}") };
    assert_eq!(finished.output, 1);
    assert!(finished.recorded.is_err() && stored.unwrap_err().is_unavailable());
}

/// Covers J4, J7.
#[tokio::test(start_paused = true)]
async fn response_is_replayed_even_if_its_marker_could_not_be_written() {
    let world = world().await;
    let reply = send_into_outage(&world, DAY, &[Verb::TryAcquire]).await;
    let Reply::Fresh { finished, stored, .. } = reply else { panic!("{reply:?}") };
    assert!(finished.recorded.is_err() && stored.is_ok(), "{finished:?} {stored:?}");
    world.faults.clear();
    assert_eq!(send(world.request(), 2).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn lost_reply_to_the_write_is_not_a_conflict() {
    let world = world().await;
    world.faults.next(Verb::WriteValue, 1, Fault::LoseAnswer);
    let reply = world.request().run_json(async |_| Ok::<_, Error>(1)).await.unwrap();
    assert_matches!(reply, Reply::Fresh { stored: Ok(()), .. });
}

/// Covers J7.
#[tokio::test(start_paused = true)]
async fn finished_work_is_never_reported_as_in_progress() {
    for (outage, expected) in [(3 * SECOND, Ok(1)), (DAY, Err(Rejection::ResponseUnavailable))] {
        let world = world().await;
        let repeats = || join_all((2..10).map(|receipt| send(world.request(), receipt)));
        let first = send_into_outage(&world, outage, &[Verb::WriteValue]);
        let (first, during) = tokio::join!(first, after(SECOND, repeats()));
        assert_eq!(first.into_result(), Ok(1));
        assert_eq!(during, [expected; 8]);
        world.faults.always(Verb::TryAcquire, Fault::DelayAnswer(SECOND / 100));
        assert_eq!(repeats().await, [expected; 8]);
    }
}

/// Covers J7.
#[tokio::test(start_paused = true)]
async fn repeat_keeps_waiting_for_the_response_if_inspecting_fails() {
    let world = world().await;
    let first = send_into_outage(&world, 3 * SECOND, &[Verb::WriteValue]);
    let repeat = after(SECOND, send(world.request(), 2));
    let fail_once = async { world.faults.next(Verb::Inspect, 1, Fault::unavailable()) };
    let (first, repeat, ()) = tokio::join!(first, repeat, after(2 * SECOND, fail_once));
    assert_eq!((first.into_result(), repeat), (Ok(1), Ok(1)));
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn response_that_cannot_be_replayed_never_reruns_the_work() {
    let World { payments, .. } = world().await;
    let large = async |_| Ok::<_, Error>(vec![7; Responses::MAX_LEN + 1]);
    let reply = payments.request("large").unscoped().run(large).await.unwrap();
    let Reply::Fresh { finished, stored, .. } = reply else { panic!("not fresh") };
    assert_eq!((finished.output.len(), finished.recorded.is_ok()), (65_499, true));
    assert!(stored.unwrap_err().to_string().contains("the limit is 65498"));

    let not_json = async |_| Ok::<_, Error>(HashMap::from([((1, 2), 3)]));
    assert!(
        payments.request("map").unscoped().run_json(not_json).await.unwrap().into_result().is_ok()
    );
    let older_type = async |_| Ok::<_, Error>("receipt".to_owned());
    assert!(
        payments
            .request("old")
            .unscoped()
            .run_json(older_type)
            .await
            .unwrap()
            .into_result()
            .is_ok()
    );
    let infinite = async |_| Ok::<_, Error>(f64::INFINITY);
    let reply = payments.request("infinite").unscoped().run_json(infinite).await.unwrap();
    assert_matches!(reply, Reply::Fresh { stored: Err(_), .. });
    for key in ["large", "map", "old", "infinite"] {
        assert_eq!(
            send(payments.request(key).unscoped(), 1).await,
            Err(Rejection::ResponseUnavailable)
        );
        assert_eq!(
            send(payments.request(key).unscoped().payload("x"), 1).await,
            Err(Rejection::Mismatch)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoint_of_failed_work_is_not_mistaken_for_a_response() {
    let world = world().await;
    let work = async |lease: Lease| {
        lease.set_value(&lease.value().await?, "step 1", DAY).await?;
        fail(lease).await
    };
    world.request().run_json(work).await.unwrap_err();
    assert_eq!(send(world.request(), 1).await, Ok(1));
    assert_eq!(send(world.request(), 2).await, Ok(1));
}

/// Covers J7.
#[tokio::test(start_paused = true)]
async fn first_stored_response_stands_if_the_work_ran_twice() {
    let world = world().await;
    let second = async {
        world.store.expire_now("payment/run/7");
        let other = LockClient::new(world.store.clone());
        let other = Once::new(&other, "payment", DAY).unwrap().with_responses().await.unwrap();
        send(other.request("7").unscoped().payload("20 EUR"), 2).await
    };
    let work = async |_| after(2 * SECOND, async { Ok::<_, Error>(1) }).await;
    let (first, second) = tokio::join!(world.request().run_json(work), after(SECOND, second));
    assert_eq!((first.unwrap().into_result(), second), (Ok(1), Ok(2)));
    assert_eq!(send(world.request(), 3).await, Ok(1));
}

#[derive(Debug)]
struct WithoutValues(MemoryProvider);

impl LockProvider for WithoutValues {
    fn info(&self) -> &lock_core::backend::ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: lock_core::backend::Claim) -> Arc<dyn lock_core::Lock> {
        self.0.lock(claim)
    }

    forward!(|this| this.0 => Inspect);
}

#[tokio::test(start_paused = true)]
async fn store_without_values_is_rejected_before_any_work() {
    let locks = LockClient::new(WithoutValues(MemoryProvider::new()));
    let error = Once::new(&locks, "payment", DAY).unwrap().with_responses().await.unwrap_err();
    assert!(error.is_unsupported() && error.to_string().contains("cannot store responses"));

    // An old schema shows only in the response to a request.
    let World { faults, once, .. } = world().await;
    faults.always(Verb::ReadValue, Fault::unavailable());
    let started_during_outage = once.clone().with_responses().await.unwrap();
    faults.clear();
    faults.always(Verb::ReadValue, Fault::Fail(Error::new(ErrorKind::Unsupported, "migrate")));
    assert!(once.with_responses().await.unwrap_err().to_string().contains("migrate"));
    assert!(
        started_during_outage
            .request("7")
            .unscoped()
            .run(forbidden)
            .await
            .unwrap_err()
            .is_unsupported()
    );
}

/// The fixture of format 1. Users' stores contain these keys and bytes, so never change them.
#[tokio::test(start_paused = true)]
async fn stored_format_is_stable() {
    const HASH: &str = "1f95b7e99f99c2ea5afaad551a78c057a771c572b28bfb04a9e0f790d2e4edcc";
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let World { payments, locks, .. } = world().await;
    let request = |key| payments.request(key).scope("a/%").payload("/pay").payload_json(&[20]);
    let work = async |lease: Lease| {
        assert_eq!(lease.metadata().unwrap().to_string(), format!("payload {}", &HASH[..16]));
        Ok::<_, Error>(12)
    };
    assert_eq!(request("7").run_json(work).await.unwrap().into_result(), Ok(12));
    let large = request("8").run(async |_| Ok::<_, Error>(vec![0; 70_000])).await;
    assert!(large.unwrap().into_result().is_ok());
    for (key, end) in [("7", "013132"), ("8", "00")] {
        let value = locks.value(format!("payment/for/a%2F%25/run/{key}")).await.unwrap();
        assert_eq!(hex(value.bytes().unwrap()), format!("6f6e636501{HASH}{end}"));
        let marker = locks.inspect(format!("payment/for/a%2F%25/done/{key}")).await.unwrap();
        assert!(!marker.is_free());
    }
}
