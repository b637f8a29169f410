//! Checks how a key passes from one owner to the next through the queue and hand-overs.

use lock_core::Capability;
use lock_core::backend::{Signal, Transfer};

use crate::cases::support::{
    elapsed, enqueue, expect_lost, expect_not_held, expect_served, grant, hand_over, held_key,
    release, renew_with,
};
use crate::subject::Subject;

/// A grant by the queue gets its token before the waiter confirms it, and keeps that token.
pub(crate) async fn f1_i1_confirming_a_grant_of_the_queue_keeps_its_token(subject: &Subject) {
    if subject.lacks(Capability::Queue)
        || subject.lacks(Capability::Inspect)
        || subject.lacks(Capability::Fencing)
    {
        return;
    }

    for round in 0..3 {
        let key = subject.key(&format!("k{round}"));
        let holder = subject.lock(&key, subject.long());
        grant(&holder).await;
        let waiter = subject.lock(&key, subject.long());
        let mut subscription = waiter.subscribe().await.unwrap();
        enqueue(&waiter).await;

        release(&holder).await;
        let freed = subject.clock().now();
        let reported = waiter.inspect().await.unwrap();
        let timeout = subject.signal_timeout();
        let token = expect_served(timeout, &waiter, &mut subscription).await;

        // The tokens are comparable only if the grant was confirmed within its window.
        let in_time = elapsed(subject.clock(), freed) < Signal::CONFIRM_WINDOW;
        let own = waiter.claim().owner_token().fingerprint();
        if let Some(reported) = reported.filter(|holder| in_time && holder.owner() == own) {
            assert!(
                reported.fencing().is_none() || reported.fencing() == token,
                "guarantee F1: confirming a grant should keep its token, but {waiter} was granted \
                 {:?} and confirmed with {token:?}",
                reported.fencing()
            );
        }

        release(&waiter).await;
    }
}

/// A hand-over to an undone owner frees the key, and the queue grants it to the next waiter.
pub(crate) async fn m3_u1_a_refused_hand_over_serves_the_queue(subject: &Subject) {
    if subject.lacks(Capability::HandOver) || subject.lacks(Capability::Queue) {
        return;
    }

    let key = subject.key("k");
    let holder = subject.lock(&key, subject.long());
    let undone = subject.lock(&key, subject.long());
    grant(&holder).await;
    expect_not_held(&undone).await;
    let waiter = subject.lock(&key, subject.long());
    let mut subscription = waiter.subscribe().await.unwrap();
    enqueue(&waiter).await;

    let response = holder.hand_to(undone.claim()).await.unwrap();
    assert_eq!(
        response,
        Transfer::Refused,
        "guarantee U1: a hand-over to {undone}, which has been undone, should be rejected"
    );
    expect_served(subject.signal_timeout(), &waiter, &mut subscription).await;
    release(&waiter).await;
}

/// The recipient of a hand-over leaves the queue, so it is not granted the key a second time.
pub(crate) async fn m3_e1_the_next_owner_of_a_hand_over_has_left_the_queue(subject: &Subject) {
    if subject.lacks(Capability::HandOver) || subject.lacks(Capability::Queue) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let next = holder.on_same_provider(subject.claim(&key, subject.long()));
    let _subscription = next.subscribe().await.unwrap();
    enqueue(&next).await;
    let other = subject.lock(&key, subject.long());
    let mut waiting = other.subscribe().await.unwrap();
    enqueue(&other).await;

    let (_, others) = hand_over(&holder, &next).await;
    assert!(others, "guarantee M3: the hand-over should report that {other} is waiting");
    release(&next).await;
    expect_served(subject.signal_timeout(), &other, &mut waiting).await;

    let last = subject.lock(&key, subject.long());
    let (_, others) = hand_over(&other, &last).await;
    assert!(
        !others,
        "guarantee M3: {next} has left the queue, but the hand-over still reported other waiters"
    );
    release(&last).await;

    // Repeat with a recipient that hands the key on, because a release would remove its queue entry
    // anyway. An entry belongs to the provider that holds the subscription, so use one provider for
    // all the locks.
    let [first, waiter, last] =
        [(); 3].map(|()| subject.bind_at(subject.provider(), subject.claim(&key, subject.long())));
    grant(&first).await;
    let _subscription = waiter.subscribe().await.unwrap();
    enqueue(&waiter).await;
    hand_over(&first, &waiter).await;
    hand_over(&waiter, &last).await;
    release(&last).await;
    let holder = subject.lock(&key, subject.long());
    grant(&holder).await; // the queue is empty

    // Repeat with a lease that expires, which does not remove a queue entry either.
    let ttl = subject.ttl_until_expire();
    let next = holder.on_same_provider(subject.claim(&key, ttl));
    let _subscription = next.subscribe().await.unwrap();
    enqueue(&next).await;
    hand_over(&holder, &next).await;
    subject.expire(&key, ttl).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A waiter whose subscription has closed delays others by at most one confirmation window, and is
/// not granted the key later.
pub(crate) async fn m3_bp5_a_waiter_without_a_subscription_holds_nobody_up(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let (key, holder) = held_key(subject).await;

    let gone = subject.lock(&key, subject.long());
    let gone_subscription = gone.subscribe().await.unwrap();
    enqueue(&gone).await;
    let next = subject.lock(&key, subject.long());
    let mut subscription = next.subscribe().await.unwrap();
    enqueue(&next).await;

    drop(gone_subscription);
    subject.pass(subject.units(1) / 10).await;
    let freed = subject.clock().now();
    release(&holder).await;
    let signal = async { while subscription.next().await != Some(Signal::Granted) {} };
    let window = Signal::CONFIRM_WINDOW + subject.lateness() + subject.units(1) / 10;
    tokio::select! {
        () = signal => {}
        () = subject.pass(window) => {} // the store may not notice until the window expires
    }
    grant(&next).await;

    let waited = elapsed(subject.clock(), freed);
    let max = window + subject.units(4);
    assert!(
        waited < max,
        "guarantee M3: a waiter without a subscription should not block the queue, but {next} \
         waited {waited:?} behind one"
    );

    release(&next).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// After a chain of fifty hand-overs, only the last owner holds the key.
pub(crate) async fn e1_f1_a_chain_of_hand_overs_leaves_one_holder(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    let key = subject.key("k");
    let mut owners = vec![subject.lock(&key, subject.long())];
    let mut last = grant(&owners[0]).await;

    for number in 1..=50 {
        let next = subject.lock(&key, subject.long());
        let (token, _) = hand_over(&owners[number - 1], &next).await;
        let grows = !subject.has(Capability::Fencing) || token > last;
        assert!(
            grows,
            "guarantee F1: {next} should have a greater token than {last:?}, but got {token:?}"
        );
        last = token;
        owners.push(next);
    }

    let holder = owners.pop().expect("the chain is not empty");
    for former in &owners {
        expect_lost(former).await;
        expect_not_held(former).await;
    }
    renew_with(&holder, last).await;
    release(&holder).await;
}
