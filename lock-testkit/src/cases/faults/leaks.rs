//! Requests, subscriptions and waiters do not leak resources (G5).

use std::time::Duration;

use lock_core::backend::Release;
use lock_core::{Capability, LockKey};

use super::connections::retry_while_unavailable;
use crate::cases::support::{enqueue, expect_undone, grant, poll_and_drop, release, try_renew};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// A request that is cancelled while blocked in the store leaks no connection and has no effect
/// after its undo.
pub(crate) async fn u1_a_request_dropped_while_it_hangs_is_undone(subject: &Subject) {
    let Some(stall) = subject.stall() else { return };
    let key = subject.key("k");
    let before = idle_count(subject).await;
    for _ in 0..3 {
        let late = subject.lock(&key, subject.long());
        stall.turn_on_for(&key).await;
        tokio::select! {
            biased;
            response = late.try_acquire() => panic!(
                "`stall_with` should block requests for the key, but an attempt got {response:?}"
            ),
            () = subject.pass(subject.units(1) / 4) => {}
        }

        if let Some(before) = before {
            assert_count_returns_to(subject, before, "a request that was cancelled while blocked")
                .await;
        }

        // Start the undo while the key is still blocked.
        let undoing = late.clone();
        let undo = tokio::spawn(async move { undoing.release().await });
        subject.pass(subject.units(1) / 4).await;
        stall.turn_off_for(&key).await;

        // If the request took effect before its undo, only a second release leaves a tombstone.
        let mut undone = undo.await.unwrap();
        for _ in 0..3 {
            if !matches!(undone, Ok(Release::NotHeld)) {
                undone = Ok(retry_while_unavailable(subject, "a release", || late.release()).await);
            }
        }

        let next = subject.lock(&key, subject.long());
        grant(&next).await;
        subject.pass(subject.units(1)).await;
        assert!(
            try_renew(&next).await,
            "guarantee U1: undoing another owner should not affect {next}, but it lost the key"
        );
        release(&next).await;
        expect_undone(&late).await;
    }
}

/// Returns how many resources are in use while no request is in flight, if the subject can count
/// them.
async fn idle_count(subject: &Subject) -> Option<usize> {
    // A provider's first request may open connections that stay open, and there may be two
    // providers.
    for lock in [(); 2].map(|()| subject.lock(&subject.key("warm"), subject.long())) {
        grant(&lock).await;
        drop(lock.subscribe_if_supported().await);
        release(&lock).await;
    }
    subject.pass(subject.units(1) / 4).await;
    Some(subject.count_if_given()?.call(()).await)
}

/// Asserts that the count returns to its earlier value.
async fn assert_count_returns_to(subject: &Subject, before: usize, after: &str) {
    let count = subject.count_if_given().expect("the case should have checked for the hook");
    let deadline = subject.clock().now().after(subject.units(10));
    loop {
        let now = count.call(()).await;
        if now <= before {
            return;
        }
        assert!(
            subject.clock().now() < deadline,
            "guarantee G5: {after} should not leak resources, but the count rose from {before} to \
             {now}"
        );
        subject.pass(Duration::from_millis(20)).await;
    }
}

/// Requests, subscriptions and waiters free all their resources when they finish.
pub(crate) async fn n1_g5_bp4_nothing_stays_in_use_when_all_has_ended(subject: &Subject) {
    if subject.count().is_none() {
        return;
    }

    let before = idle_count(subject).await.expect("the case should have checked for the hook");
    let key = |name: &str, number: usize| subject.key(&format!("{name} {number}"));

    for number in 0..20 {
        let lock = subject.lock(&key("plain", number), subject.long());
        grant(&lock).await;
        try_renew(&lock).await;
        release(&lock).await;
    }
    assert_count_returns_to(subject, before, "a released lock").await;

    dropped_requests(subject, &key("dropped", 0)).await;
    assert_count_returns_to(subject, before, "a cancelled request").await;

    if subject.has(Capability::Hints) {
        let key = key("subscribed", 0);
        let mut open = Vec::new();
        for _ in 0..20 {
            open.push(subject.lock(&key, subject.long()).subscribe().await.unwrap());
        }
        drop(open);
        assert_count_returns_to(subject, before, "a dropped subscription").await;
    }

    if subject.has(Capability::Queue) {
        waiters_that_leave(subject, &key("queue", 0)).await;
        assert_count_returns_to(subject, before, "a waiter that left the queue").await;
    }

    let Some(cut) = subject.cut().filter(|_| subject.has(Capability::Hints)) else { return };
    let key = key("cut", 0);
    let mut open = Vec::new();
    for _ in 0..10 {
        let waiter = subject.lock(&key, subject.long());
        open.push(retry_while_unavailable(subject, "a subscription", || waiter.subscribe()).await);
    }
    cut.call(()).await;
    drop(open);
    assert_count_returns_to(subject, before, "a subscription whose connection was cut").await;
}

async fn dropped_requests(subject: &Subject, key: &LockKey) {
    for polls in 1..6 {
        let lock = subject.lock(key, subject.long());
        poll_and_drop(polls, lock.try_acquire()).await;
        poll_and_drop(polls, lock.renew(lock.claim().ttl())).await;
        if subject.has(Capability::Inspect) {
            poll_and_drop(polls, lock.occupancy()).await;
        }
        if subject.has(Capability::Hints) {
            poll_and_drop(polls, lock.subscribe()).await;
        }
        if subject.has(Capability::Queue) {
            poll_and_drop(polls, lock.enqueue()).await;
        }
        poll_and_drop(polls, lock.release()).await;
        let _ = lock.release().await.unwrap();
    }
}

async fn waiters_that_leave(subject: &Subject, key: &LockKey) {
    let holder = subject.lock(key, subject.long());
    grant(&holder).await;
    for number in 0..10 {
        let waiter: Handle = subject.lock(key, subject.long());
        let subscription = waiter.subscribe().await.unwrap();
        enqueue(&waiter).await;
        if number % 2 == 0 {
            let _ = waiter.release().await.unwrap();
        }
        drop(subscription);
    }
    release(&holder).await;
    subject.until_free(key, subject.units(20)).await;
}
