//! Large numbers of leases, tombstones, renewals, queued waiters and subscribers.

use std::panic::resume_unwind;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::Capability;
use lock_core::backend::{Attempt, Release, Signal, Subscription};
use tokio::sync::mpsc;

use crate::cases::support::{
    each, elapsed, enqueue, expect_held, expect_not_held, expect_undone, grant, listen, release,
    renew, renew_for,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Scales `count` down to the number of requests that a slow store can handle in a minute, but not
/// below a tenth.
fn many(subject: &Subject, count: usize) -> usize {
    let fits = Duration::from_secs(60).as_nanos() / subject.latency().as_nanos().max(1);
    usize::try_from(fits).unwrap_or(count).clamp(count / 10, count)
}

fn fresh(subject: &Subject, count: usize) -> Vec<Handle> {
    let key = subject.key("k");
    (0..count).map(|_| subject.lock(&key, subject.long())).collect()
}

fn on_keys(subject: &Subject, count: usize) -> Vec<Handle> {
    let key = |number| subject.key(&format!("k{number}"));
    (0..count).map(|number| subject.lock(&key(number), subject.long())).collect()
}

/// Two thousand keys (fewer on a slow store) can be held concurrently, each until its owner
/// releases it.
pub(crate) async fn e1_2000_leases_at_once_are_all_kept(subject: &Subject) {
    let count = many(subject, 2_000);
    let hour = Duration::from_hours(1).min(subject.ttls()[1]);
    let key = |number| subject.key(&format!("k{number}"));
    let locks: Vec<_> = (0..count).map(|number| subject.lock(&key(number), hour)).collect();
    let tokens = each(locks.clone(), |lock| async move { grant(&lock).await }).await;
    each(on_keys(subject, count), |lock| async move { expect_held(&lock).await }).await;
    each(locks.into_iter().zip(tokens), |(lock, token)| async move {
        let now = renew(&lock).await;
        assert_eq!(now, token, "guarantee F1: {lock} should keep its token across renewals");
        release(&lock).await;
    })
    .await;
    each(on_keys(subject, 200), |lock| async move { grant(&lock).await }).await;
}

/// Five hundred undone owners of one key (fewer on a slow store) are all rejected.
pub(crate) async fn u1_500_undone_owners_of_one_key_are_all_remembered(subject: &Subject) {
    // Each of the two checks below takes as long again, and both must finish before the first
    // tombstone expires.
    let began = subject.clock().now();
    let mut undone = Vec::new();
    let has_time = || elapsed(subject.clock(), began) < Release::TOMBSTONE / 8;
    while undone.is_empty() || undone.len() < 500 && has_time() {
        let more = fresh(subject, 20);
        each(more.clone(), |lock| async move { expect_not_held(&lock).await }).await;
        undone.extend(more);
    }
    each(undone.clone(), |lock| async move { expect_undone(&lock).await }).await;
    let holder = subject.lock(&subject.key("k"), subject.long());
    grant(&holder).await;
    each(undone, |lock| async move { expect_undone(&lock).await }).await;
    release(&holder).await;
}

/// On each of two hundred keys, an undone owner is rejected and another owner is granted the key.
pub(crate) async fn u1_an_undone_owner_of_each_of_200_keys_is_remembered(subject: &Subject) {
    if subject.is_too_slow_for_tombstones() {
        return;
    }
    let undone = on_keys(subject, 200);
    each(undone.clone(), |lock| async move { expect_not_held(&lock).await }).await;
    each(on_keys(subject, 200), |lock| async move { grant(&lock).await }).await;
    each(undone, |lock| async move { expect_undone(&lock).await }).await;
}

/// After two hundred renewals, a lease has its original token and the TTL of the last renewal.
pub(crate) async fn t2_bl8_200_renewals_leave_one_ttl_and_one_token(subject: &Subject) {
    let lock = subject.lock(&subject.key("k"), subject.long());
    let token = grant(&lock).await;
    let ttl = lock.claim().ttl();
    for number in 1..=many(subject, 200) {
        let now = renew_for(&lock, ttl).await;
        assert_eq!(now, token, "guarantee F1: renewal {number} of {lock} should keep its token");
    }
    let left = expect_held(&subject.lock(&subject.key("k"), subject.long())).await;
    let max = subject.max_remaining(ttl.as_duration());
    assert!(
        left.is_none_or(|left| left <= max),
        "guarantee T2: {lock} was renewed for {ttl}, but the store reported {left:?} left"
    );
    release(&lock).await;
}

/// Enqueues all the locks and returns each with its subscription.
async fn all_queue(locks: Vec<Handle>) -> Vec<(Handle, Subscription)> {
    each(locks, |lock| async move {
        let subscription = lock.subscribe().await.unwrap();
        enqueue(&lock).await;
        (lock, subscription)
    })
    .await
}

/// A hundred waiters are served in arrival order, and retrying does not change a waiter's position.
pub(crate) async fn m3_100_waiters_are_served_in_the_order_of_arrival(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let count = many(subject, 100);
    let holder = subject.lock(&subject.key("k"), subject.long());
    grant(&holder).await;
    let waiters = each(fresh(subject, count), |lock| async move {
        let subscription = lock.subscribe().await.unwrap();
        (lock, subscription)
    })
    .await;

    for (lock, _) in &waiters {
        enqueue(lock).await;
        subject.pass(Duration::from_millis(2)).await;
    }

    // Retry in reverse order, which must not reorder the queue.
    each(waiters.iter().rev().map(|(lock, _)| lock.clone()), |lock| async move {
        enqueue(&lock).await;
    })
    .await;

    let order = Arc::new(Mutex::new(Vec::new()));
    let mut turns = Vec::new();
    for (number, (lock, mut subscription)) in waiters.into_iter().enumerate() {
        let order = Arc::clone(&order);
        let waiter = lock.clone();
        let turn = tokio::spawn(async move {
            await_turn(&lock, &mut subscription).await;
            order.lock().unwrap().push(number);
            release(&lock).await;
        });
        turns.push((waiter, turn));
    }

    release(&holder).await;
    for (waiter, turn) in turns {
        // Each turn has its own timeout, because the turns before it take longer under load.
        let timeout = subject.clock().sleep(subject.units(30));
        tokio::select! {
            ended = turn => ended.unwrap_or_else(|error| resume_unwind(error.into_panic())),
            () = timeout => waiter.failure().of("a grant by the queue", "no signal"),
        }
    }

    let order = Arc::into_inner(order).unwrap().into_inner().unwrap();
    assert!(
        order.is_sorted(),
        "guarantee M3: the waiters for `{}` should be served in arrival order, but the order was \
         {order:?}",
        subject.key("k")
    );
    grant(&subject.lock(&subject.key("k"), subject.long())).await;
}

/// Waits until the queue has granted the key, and confirms the grant.
async fn await_turn(lock: &Handle, subscription: &mut Subscription) {
    loop {
        let response = match subscription.next().await {
            Some(Signal::Granted) => lock.try_acquire().await.unwrap(),
            Some(_) => lock.enqueue().await.unwrap(),
            None => lock.failure().of("a grant by the queue", "a closed subscription"),
        };
        match response {
            Attempt::Granted(_) => return,
            Attempt::Held(_) => {}
            Attempt::Undone => lock.failure().of("a grant or a position in the queue", response),
        }
    }
}

/// A hundred undone waiters leave nothing in the queue, so the key is free as soon as it is
/// released.
pub(crate) async fn u1_bp5_100_waiters_that_leave_are_in_nobodys_way(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let holder = subject.lock(&subject.key("k"), subject.long());
    grant(&holder).await;
    let waiters = all_queue(fresh(subject, 100)).await;

    let waiting = async || match subject.has(Capability::Inspect) {
        true => subject.client().inspect(&subject.key("k")).await.unwrap().waiting(),
        false => None,
    };
    let reported = waiting().await;
    assert!(
        reported.is_none_or(|reported| reported == 100),
        "guarantee I1: inspection should report 100 waiters behind {holder}, but got {reported:?}"
    );

    let locks = waiters.iter().map(|(lock, _)| lock.clone());
    each(locks.clone(), |lock| async move { expect_not_held(&lock).await }).await;
    let reported = waiting().await;
    assert!(
        reported.is_none_or(|reported| reported == 0),
        "guarantee I1: inspection should report no waiters left behind {holder}, but got \
         {reported:?}"
    );

    release(&holder).await;
    grant(&subject.lock(&subject.key("k"), subject.long())).await;
    each(locks, |lock| async move { expect_undone(&lock).await }).await;
}

/// With a hundred subscribers on one key, its release is signalled and the first to be notified can
/// acquire it.
pub(crate) async fn n1_bp4_100_that_listen_for_one_key_hear_of_its_release(subject: &Subject) {
    if subject.lacks(Capability::Hints) {
        return;
    }

    let holder = subject.lock(&subject.key("k"), subject.long());
    grant(&holder).await;
    let waiters = each(fresh(subject, 100), |lock| async move {
        let subscription = lock.subscribe().await.unwrap();
        listen(&lock).await;
        (lock, subscription)
    })
    .await;

    let (sender, mut heard) = mpsc::unbounded_channel();
    let mut listeners = Vec::new();
    for (lock, mut subscription) in waiters {
        let sender = sender.clone();
        listeners.push(tokio::spawn(async move {
            if subscription.next().await.is_some() {
                let _ = sender.send(lock.clone());
            }
            std::future::pending::<()>().await; // keeps the subscription open
        }));
    }

    release(&holder).await;
    let first = tokio::select! {
        first = heard.recv() => first.expect("the channel should stay open"),
        () = subject.signal_timeout() => holder.failure().of("a release signal", "no signal"),
    };
    grant(&first).await;
    release(&first).await;

    listeners.iter().for_each(tokio::task::JoinHandle::abort);
    let next = subject.lock(&subject.key("k"), subject.long());
    grant(&next).await;
    release(&next).await;
}
