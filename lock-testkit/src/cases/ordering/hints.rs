//! Release hints, which speed up waiting but are never relied on (N1).

use lock_core::backend::Attempt;
use lock_core::{Backoff, Capability, ErrorKind};
use lock_memory::{Fault, Verb};
use tokio::sync::oneshot;

use crate::cases::support::check::assert_kind;
use crate::cases::support::{
    elapsed, expect_hint, expect_not_held, grant, held_key, listen, release, renew,
};
use crate::subject::Subject;

/// A listening waiter is signalled when the key is released.
pub(crate) async fn n1_a_release_wakes_a_waiter_that_listens(subject: &Subject) {
    if subject.lacks(Capability::Hints) {
        return;
    }
    let (key, holder) = held_key(subject).await;
    let waiter = subject.lock(&key, subject.long());
    let mut subscription = waiter.subscribe().await.unwrap();
    listen(&waiter).await;
    release(&holder).await;
    expect_hint(subject.signal_timeout(), &waiter, &mut subscription).await;
    grant(&waiter).await;
}

/// A waiter that retries only when signalled gets the key, because the signal does not arrive
/// before the key is free.
pub(crate) async fn n1_bp2_a_waiter_that_tries_at_every_signal_is_served(subject: &Subject) {
    if subject.lacks(Capability::Hints) {
        return;
    }

    for round in subject.rounds(400) {
        let key = subject.key(&format!("k{round}"));
        let holder = subject.lock(&key, subject.long());
        grant(&holder).await;

        let waiter = subject.lock(&key, subject.long());
        let (rejected, is_waiting) = oneshot::channel();
        let served = tokio::spawn(async move {
            let mut subscription = waiter.subscribe().await.unwrap();
            listen(&waiter).await;
            rejected.send(()).unwrap();
            while subscription.next().await.is_some() {
                let response = waiter.listen().await.unwrap();
                if let Attempt::Granted(_) = response {
                    return;
                }
            }
            panic!("guarantee N1: the subscription of {waiter} closed while it was still waiting");
        });
        is_waiting.await.unwrap();

        let timeout = subject.signal_timeout();
        release(&holder).await;
        tokio::select! {
            served = served => served.unwrap(),
            () = timeout => panic!(
                "guarantee N1: the waiter should be signalled once `{key}` is free, but no signal \
                 arrived"
            ),
        }
    }
}

/// A hundred open subscriptions do not starve the other operations of resources.
pub(crate) async fn n1_bp4_many_open_subscriptions_leave_the_backend_usable(subject: &Subject) {
    let mut subscriptions = Vec::new();
    for number in 0..100 {
        let key = subject.key(&format!("k{}", number / 2));
        subscriptions.push(subject.lock(&key, subject.long()).subscribe_if_supported().await);
    }
    let lock = subject.lock(&subject.key("k0"), subject.long());
    grant(&lock).await;
    renew(&lock).await;
    release(&lock).await;
    drop(subscriptions);
}

/// Dropped subscriptions have no effect on the key.
pub(crate) async fn n1_bp4_a_dropped_subscription_leaves_the_key_usable(subject: &Subject) {
    let key = subject.key("k");
    for _ in 0..100 {
        drop(subject.lock(&key, subject.long()).subscribe_if_supported().await);
    }
    let lock = subject.lock(&key, subject.long());
    grant(&lock).await;
    release(&lock).await;
}

/// If every hint is lost, a waiter still gets the key within one backoff delay.
pub(crate) async fn n1_bp1_a_waiter_without_any_hint_is_served(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    faults.next(Verb::Subscribe, 1_000, Fault::MuteSubscription);
    let client = builder.retry(Backoff::fixed(subject.units(1) / 5)).build().unwrap();

    let key = subject.key("k");
    // Hold the key from another client, because a release in the same client wakes the waiter
    // directly.
    let holder = subject.client().lock(&key).acquire().await.unwrap();
    let waiter = {
        let client = client.clone();
        let key = key.clone();
        tokio::spawn(async move { client.lock(&key).acquire().await })
    };
    subject.until("the waiter has retried", || faults.count(Verb::TryAcquire) >= 2).await;

    let freed = subject.clock().now();
    holder.release().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
    let waited = elapsed(subject.clock(), freed);

    let max = subject.units(1) / 5;
    assert!(
        !subject.is_exact() || waited <= max,
        "guarantee N1: without hints, a waiter should get the key within its backoff of {max:?}, \
         but took {waited:?}"
    );
}

/// A release between the first attempt and the subscription is noticed by the second attempt.
pub(crate) async fn n1_bp2_a_release_before_the_subscription_is_not_missed(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    // With a slow, silent subscription and a very long backoff, only the attempt right after
    // subscribing can succeed.
    faults.next(Verb::Subscribe, 1, Fault::DelayAnswer(subject.units(4)));
    faults.next(Verb::Subscribe, 1_000, Fault::MuteSubscription);
    let delay = if subject.has(Capability::Hints) { subject.units(30) } else { subject.units(2) };
    let timeout = subject.units(8);
    let client = builder.retry(Backoff::fixed(delay)).request_timeout(timeout).build().unwrap();

    let key = subject.key("k");
    let holder = subject.client().lock(&key).acquire().await.unwrap();
    let waiter = {
        let client = client.clone();
        let key = key.clone();
        let wait = subject.units(20);
        tokio::spawn(async move { client.lock(&key).wait_at_most(wait).acquire().await })
    };
    subject.until("the waiter has made an attempt", || faults.count(Verb::TryAcquire) >= 1).await;

    let freed = subject.clock().now();
    holder.release().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
    let waited = elapsed(subject.clock(), freed);
    assert!(
        waited < subject.units(10),
        "guarantee N1: the attempt right after subscribing should find the key free, but \
         acquiring took {waited:?}"
    );
}

/// A subscription that closes immediately costs one request per backoff delay and does not cause a
/// busy loop.
pub(crate) async fn n1_bp3_a_subscription_that_ends_at_once_does_not_spin(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    faults.next(Verb::Subscribe, 100_000, Fault::EndSubscription);
    let client = builder.retry(Backoff::fixed(subject.units(1) / 10)).build().unwrap();
    let key = subject.key("k");
    let _holder = subject.client().lock(&key).acquire().await.unwrap();

    let started = subject.clock().now();
    let wait = subject.units(2);
    let error = client.lock(&key).wait_at_most(wait).acquire().await.unwrap_err();
    assert_kind(&error, ErrorKind::TimedOut, "another client holds the key");

    let waited = elapsed(subject.clock(), started).as_secs_f64();
    let backoffs = (waited / (subject.units(1) / 10).as_secs_f64()).ceil();
    let tries = faults.count(Verb::TryAcquire);
    assert!(
        tries as f64 <= 2.0 * backoffs + 3.0,
        "guarantee W2: a waiter should make about one attempt per backoff delay, but made {tries} \
         in {backoffs} delays"
    );
}

/// Releasing a waiting owner closes its subscription, so that the store keeps no state for it.
pub(crate) async fn n1_u1_the_undo_of_a_waiter_ends_its_subscription(subject: &Subject) {
    if subject.lacks(Capability::Hints) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let waiter = subject.lock(&key, subject.long());
    let mut subscription = waiter.subscribe().await.unwrap();
    listen(&waiter).await;

    expect_not_held(&waiter).await;
    let timeout = subject.signal_timeout();
    let ended = async { while subscription.next().await.is_some() {} };
    tokio::select! {
        () = ended => {}
        () = timeout => panic!(
            "guarantee N1: the subscription of {waiter} should close after its release, but \
             stayed open"
        ),
    }
    release(&holder).await;
}
