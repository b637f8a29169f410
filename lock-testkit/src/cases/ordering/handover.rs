//! Hand-over: releasing a key and granting it to the next owner in one atomic step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_core::backend::Ttl;
use lock_core::{Backoff, Capability, Error, ErrorKind, LockClient, LockGuard, LockKey, Metadata};
use lock_memory::{Fault, Faults, Verb};
use tokio::task::JoinHandle;

use crate::base::skip::SkipKind;
use crate::cases::support::check::assert_grows;
use crate::cases::support::{
    elapsed, enqueue, expect_held, expect_holder, expect_lost, expect_not_handed, expect_not_held,
    expect_refused, expect_same, expect_undone, grant, hand_over, held_key, release, renew,
    renew_for,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// After handing a key over for this long, a client must briefly leave it free for others.
const LONGEST_UNBROKEN: Duration = Duration::from_secs(2);

/// Returns whether clients use hand-overs, which also requires a queue so that they can take turns.
fn clients_hand_over(subject: &Subject) -> bool {
    !subject.lacks(Capability::HandOver) && !subject.lacks(Capability::Queue)
}

fn pair(subject: &Subject, key: &LockKey) -> [Handle; 2] {
    [(); 2].map(|()| subject.lock(key, subject.long()))
}

/// The recipient gets a greater token and its own TTL and metadata. The previous owner keeps
/// nothing, and the key is never free in between.
pub(crate) async fn e1_t1_f1_i1_a_handover_gives_the_next_owner_its_whole_claim(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    let key = subject.key("k");
    let holder = subject.lock(&key, subject.long());
    let first = grant(&holder).await;

    let metadata = match subject.has(Capability::Metadata) {
        true => Metadata::new("handed over").unwrap(),
        false => Metadata::default(),
    };
    let ttl = subject.units(30);
    let next = subject.bind(subject.claim(&key, ttl).with_metadata(metadata.clone()));
    let (second, others) = hand_over(&holder, &next).await;
    assert!(!others, "guarantee M3: the hand-over reported other waiters, but there are none");
    assert_grows(first, second);

    expect_held(&subject.lock(&key, subject.long())).await;
    expect_lost(&holder).await;
    if subject.has(Capability::Inspect) {
        let holder = expect_holder(&next).await;
        assert!(
            holder.metadata() == &metadata && holder.fencing() == second,
            "guarantee I1: the recipient should have its own {metadata:?} and the token \
             {second:?}, but got {holder:?}"
        );
        let left = holder.remaining();
        let is_long = left.is_none_or(|left| left > ttl / 2);
        assert!(
            is_long,
            "guarantee T1: a hand-over should grant the full TTL of {ttl:?}, but only {left:?} is \
             left"
        );
        subject.assert_remaining(left, ttl);
    }

    expect_same(&next, second).await;
    release(&next).await;
    let third = grant(&subject.lock(&key, subject.long())).await;
    assert_grows(second, third);
}

/// Only the holder can hand a key over. Any other owner that tries changes nothing and is undone
/// (guarantee U1).
pub(crate) async fn e3_u1_a_stranger_can_hand_nothing_over(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }
    let key = subject.key("k");
    let holder = subject.lock(&key, subject.long());
    let fencing = grant(&holder).await;
    let [stranger, recipient] = pair(subject, &key);
    expect_not_handed(&stranger, &recipient).await;
    expect_held(&recipient).await;
    expect_same(&holder, fencing).await;
    release(&holder).await;
    expect_undone(&stranger).await;
    grant(&recipient).await;
}

/// An expired lease cannot be handed over, even to an owner that could acquire the key.
pub(crate) async fn t1_e3_an_ended_lease_is_not_handed_over(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }
    let key = subject.key("k");
    let ttl = subject.units(1);
    let late = subject.lock(&key, ttl);
    grant(&late).await;
    subject.expire(&key, ttl).await;
    let [next, other] = pair(subject, &key);
    expect_not_handed(&late, &next).await;
    grant(&other).await;
    expect_held(&next).await;
}

/// A hand-over that arrives after a release does not affect the next holder.
pub(crate) async fn e3_e4_a_late_handover_touches_no_successor(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }
    let (key, holder) = held_key(subject).await;
    release(&holder).await;
    let [next, successor] = pair(subject, &key);
    let fencing = grant(&successor).await;
    expect_not_handed(&holder, &next).await;
    expect_same(&successor, fencing).await;
    expect_held(&next).await;
}

/// A hand-over to an undone owner grants nothing, but still releases the key.
pub(crate) async fn u1_a_key_is_not_handed_over_to_an_undone_owner(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }
    let (key, holder) = held_key(subject).await;
    let next = subject.lock(&key, subject.long());
    expect_not_held(&next).await;
    expect_refused(&holder, &next, "the next owner was undone").await;
    expect_undone(&next).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A repeated hand-over returns the same grant without issuing a new token.
pub(crate) async fn e2_f1_a_repeated_handover_is_one_grant(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let next = subject.lock(&key, subject.long());

    let first = hand_over(&holder, &next).await;
    let assert_same = |again| {
        assert!(
            again == first,
            "guarantee E2: every copy of a hand-over should return {first:?}, but got {again:?}"
        );
    };
    assert_same(hand_over(&holder, &next).await);

    let copies: Vec<_> = (0..16)
        .map(|_| {
            let holder = holder.clone();
            let next = next.clone();
            tokio::spawn(async move { hand_over(&holder, &next).await })
        })
        .collect();
    for copy in copies {
        assert_same(copy.await.unwrap());
    }
    expect_same(&next, first.0).await;
}

/// A duplicate hand-over that arrives after the recipient has renewed does not shorten its lease.
pub(crate) async fn e2_a_late_handover_cuts_no_lease_short(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let next = subject.lock(&key, subject.units(2));
    let first = hand_over(&holder, &next).await;

    let longer = Ttl::new(subject.long()).unwrap();
    renew_for(&next, longer).await;
    let again = hand_over(&holder, &next).await;
    assert!(
        again == first,
        "guarantee E2: a repeated hand-over should return {first:?}, but got {again:?}"
    );

    subject.pass(subject.units(3)).await;
    expect_held(&subject.lock(&key, subject.long())).await;
}

/// While a key is handed from owner to owner, every other attempt is rejected.
pub(crate) async fn e1_a_key_is_never_free_during_a_handover(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    let key = subject.key("k");
    let mut holder = subject.lock(&key, subject.long());
    let mut last = grant(&holder).await;

    // Four rivals keep trying to acquire the key until the hand-overs are done.
    let done = Arc::new(AtomicBool::new(false));
    let rivals: Vec<_> = (0..4)
        .map(|_| {
            let done = Arc::clone(&done);
            let rival = subject.lock(&key, subject.long());
            tokio::spawn(async move {
                while !done.load(Ordering::SeqCst) {
                    expect_held(&rival).await;
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();

    for _ in subject.rounds(1_000) {
        let next = subject.lock(&key, subject.long());
        let (fencing, _) = hand_over(&holder, &next).await;
        assert_grows(last, fencing);
        holder = next;
        last = fencing;
        tokio::task::yield_now().await;
    }

    done.store(true, Ordering::SeqCst);
    for rival in rivals {
        rival.await.unwrap();
    }
}

/// A hand-over bypasses the store's queue and reports whether others are waiting. The recipient
/// leaves the queue.
pub(crate) async fn m3_a_handover_passes_over_the_queue_and_reports_others(subject: &Subject) {
    if subject.lacks(Capability::HandOver) || subject.lacks(Capability::Queue) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let other = subject.lock(&key, subject.long());
    let next = holder.on_same_provider(subject.claim(&key, subject.long()));

    let _next_waits = next.subscribe().await.unwrap();
    enqueue(&next).await;
    let (_, others) = hand_over(&holder, &next).await;
    assert!(
        !others,
        "guarantee M3: only {next} was waiting, but the hand-over reported other waiters"
    );

    let _other_waits = other.subscribe().await.unwrap();
    enqueue(&other).await;
    let last = subject.lock(&key, subject.long());
    let (_, others) = hand_over(&next, &last).await;
    assert!(others, "guarantee M3: the hand-over should report that {other} is waiting");

    release(&last).await;
    renew(&other).await; // the queue has granted it the key
    release(&other).await;
    grant(&subject.lock(&key, subject.long())).await;

    if subject.has(Capability::Semaphores) {
        // The recipient already has a permit, so the queue grants the sender's to the only waiter.
        let key = subject.key("permits");
        let [holder, next, waiter] = [(); 3].map(|()| subject.permit(&key, 2, subject.long()));
        grant(&holder).await;
        grant(&next).await;
        let _waits = waiter.subscribe().await.unwrap();
        enqueue(&waiter).await;
        let (_, others) = hand_over(&holder, &next).await;
        assert!(!others, "guarantee M3: {waiter} has been granted a permit, and no longer waits");
    }
}

/// Spawns a waiter and returns once it has joined the queue.
async fn waiting(
    subject: &Subject,
    client: &LockClient,
    faults: &Faults,
    key: &LockKey,
) -> JoinHandle<lock_core::Result<LockGuard>> {
    faults.forget_calls();
    let waiter = tokio::spawn(client.lock(key).acquire());
    // It joins the queue with the attempt that follows its subscription.
    let queues = || {
        let calls = faults.calls();
        let mut completed = calls.iter().filter(|call| call.answer.is_some());
        completed.any(|call| call.verb == Verb::Subscribe)
            && completed.any(|call| call.verb == Verb::TryAcquire)
    };
    subject.until("the waiter has joined the queue", queues).await;
    waiter
}

/// When the same client has a waiter, a single request both releases the key and acquires it for
/// that waiter.
pub(crate) async fn w2_a_release_serves_the_next_waiter_in_one_request(subject: &Subject) {
    if !clients_hand_over(subject) {
        return;
    }

    let (builder, faults) = subject.faulty_builder();
    // Use a long backoff, so that the waiter cannot get the key by retrying at the same moment.
    let client = builder.retry(Backoff::fixed(subject.units(40))).build().unwrap();

    for round in 0..5 {
        let key = subject.key(&format!("k{round}"));
        let guard = client.lock(&key).acquire().await.unwrap();
        let acquired = subject.clock().now();
        let waiter = waiting(subject, &client, &faults, &key).await;

        faults.forget_calls();
        guard.release().await.unwrap();
        if elapsed(subject.clock(), acquired) > LONGEST_UNBROKEN {
            return subject.skip(
                SkipKind::Slow,
                "the store is too slow for a waiter to join the queue in time",
            );
        }

        let guard = waiter.await.unwrap().unwrap();
        let calls = faults.calls();
        let sent = |verb| calls.iter().filter(|call| call.verb == verb).count();
        assert!(
            sent(Verb::HandOver) == 1 && sent(Verb::Release) + sent(Verb::Subscribe) == 0,
            "guarantee W2: releasing to a local waiter should take one hand-over and no other \
             request, but got {calls:?}"
        );
        guard.release().await.unwrap();
    }
}

/// If a hand-over or its response is lost, neither side needs more than a retry.
pub(crate) async fn u1_g4_a_handover_that_goes_wrong_serves_the_waiter(subject: &Subject) {
    if !clients_hand_over(subject) {
        return;
    }

    let failures = [Fault::LoseAnswer, Fault::unavailable(), Fault::Panic];
    for (number, fault) in failures.into_iter().enumerate() {
        let (client, faults) = subject.faulty_client();
        let key = subject.key(&format!("k{number}"));
        let guard = client.lock(&key).acquire().await.unwrap();
        let waiter = waiting(subject, &client, &faults, &key).await;

        faults.next(Verb::HandOver, 1, fault);
        drop(guard.release().await); // a failed release is retried in the background

        let guard = waiter.await.unwrap().unwrap();
        assert!(guard.is_held(), "guarantee U1: the waiter should hold the key, but got {guard:?}");
        guard.release().await.unwrap();
        subject.until_free(&key, subject.units(10)).await;
    }
}

/// A client without permission to hand over falls back to a plain release, and its waiter still
/// gets the key.
pub(crate) async fn w3_a_release_that_may_not_hand_over_is_a_plain_one(subject: &Subject) {
    if !clients_hand_over(subject) {
        return;
    }

    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let guard = client.lock(&key).acquire().await.unwrap();
    let waiter = waiting(subject, &client, &faults, &key).await;

    let denied = Error::new(ErrorKind::Denied, "injected: no permission to hand over");
    faults.always(Verb::HandOver, Fault::Fail(denied));
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();

    let times = faults.count(Verb::HandOver);
    assert!(
        times == 1,
        "guarantee W2: a denied hand-over should be tried once, but was tried {times} times"
    );
}

/// A waiter that is cancelled during a hand-over frees the key for others.
pub(crate) async fn u1_g5_a_waiter_cancelled_in_a_handover_frees_the_key(subject: &Subject) {
    if !clients_hand_over(subject) {
        return;
    }

    let delays = [Fault::DelayAnswer(subject.units(1)), Fault::Late(subject.units(1))];
    for (number, fault) in delays.into_iter().enumerate() {
        let (builder, faults) = subject.faulty_builder();
        let client = builder.request_timeout(subject.units(3)).build().unwrap();
        let key = subject.key(&format!("k{number}"));
        let guard = client.lock(&key).acquire().await.unwrap();
        let waiter = waiting(subject, &client, &faults, &key).await;

        faults.next(Verb::HandOver, 1, fault);
        let release = tokio::spawn(guard.release());
        subject.until("the hand-over is in flight", || faults.count(Verb::HandOver) == 1).await;
        waiter.abort();

        // The waiter may have acquired the key before it was aborted.
        drop(waiter.await.ok().map(Result::unwrap));
        drop(release.await.unwrap());
        subject.until_free(&key, subject.units(10)).await;
    }
}
