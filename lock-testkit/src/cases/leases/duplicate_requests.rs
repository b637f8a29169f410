//! Concurrent duplicates of a request, and requests cancelled by their caller (E2, U1).

use lock_core::backend::{Attempt, Release, Renewal, Transfer, Ttl};
use lock_core::{Capability, FencingToken};

use crate::cases::support::{
    enqueue, expect_held, expect_not_held, expect_same, grant, hand_over, poll_and_drop, release,
    renew_with, try_renew,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

const COPIES: usize = 8;

/// Sends several copies of a request concurrently and returns the responses.
async fn copies<T, F>(lock: &Handle, request: impl Fn(Handle) -> F) -> Vec<T>
where
    F: Future<Output = lock_core::Result<T>> + Send + 'static,
    T: Send + 'static,
{
    let sent: Vec<_> = (0..COPIES).map(|_| tokio::spawn(request(lock.clone()))).collect();
    let mut responses = Vec::new();
    for one in sent {
        responses.push(one.await.unwrap().unwrap());
    }
    responses
}

/// Renewing, raising the token and acquiring with a floor are idempotent, however many copies
/// arrive concurrently.
pub(crate) async fn e2_t2_copies_of_a_request_of_the_holder_have_one_effect(subject: &Subject) {
    for round in 0..5 {
        let key = subject.key(&format!("k{round}"));
        let lock = subject.lock(&key, subject.units(30));
        let mut token = grant(&lock).await;

        let ttl = Ttl::new(subject.units(40)).unwrap();
        let responses = copies(&lock, |lock| async move { lock.renew(ttl).await }).await;
        let same = Renewal::renewed(token);
        assert!(
            responses.iter().all(|one| *one == same),
            "guarantee T2: every copy of the renewal should return {same:?}, but got {responses:?}"
        );

        if subject.has(Capability::FencingFloor) {
            let raised = FencingToken::new(token.unwrap().as_u64() + 10).unwrap();
            let responses = copies(&lock, |lock| async move { lock.raise(raised).await }).await;
            assert!(
                responses.iter().all(|one| *one == Some(raised)),
                "guarantee Q1: every copy of the raise should return {raised:?}, but got \
                 {responses:?}"
            );
            token = Some(raised);

            let responses =
                copies(&lock, |lock| async move { lock.try_acquire_above(raised).await }).await;
            let same = Attempt::granted(token);
            assert!(
                responses.iter().all(|one| *one == same),
                "guarantee E2: every copy of the attempt should return {same:?}, but got \
                 {responses:?}"
            );
        }

        // The copies of the renewal have not added up.
        let left = expect_held(&subject.lock(&key, subject.long())).await;
        let max = subject.max_remaining(subject.units(40));
        assert!(
            left.is_none_or(|left| left <= max),
            "guarantee T2: {lock} should have at most {max:?} left, but has {left:?}"
        );
        renew_with(&lock, token).await;
        release(&lock).await;
    }
}

/// Concurrent copies of a hand-over result in a single grant.
pub(crate) async fn e2_copies_of_a_hand_over_are_one_grant(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    for round in 0..5 {
        let key = subject.key(&format!("k{round}"));
        let lock = subject.lock(&key, subject.long());
        let next = subject.lock(&key, subject.long());
        grant(&lock).await;

        let to = next.claim().clone();
        let responses = copies(&lock, move |lock| {
            let to = to.clone();
            async move { lock.hand_to(&to).await }
        })
        .await;

        let token = grant(&next).await;
        let is_same_grant = |transfer: &Transfer| match transfer {
            Transfer::Granted { grant, .. } => grant.fencing == token,
            _ => false,
        };
        assert!(
            responses.iter().all(is_same_grant),
            "guarantee E2: every copy should hand the key to {next} with {token:?}, but got \
             {responses:?}"
        );

        release(&next).await;
        expect_not_held(&lock).await;
    }
}

/// Concurrent copies of an enqueue request create a single queue entry.
pub(crate) async fn e2_m3_copies_of_an_attempt_that_queues_take_one_place(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    for round in 0..5 {
        let key = subject.key(&format!("k{round}"));
        let holder = subject.lock(&key, subject.long());
        grant(&holder).await;

        let waiter = subject.lock(&key, subject.long());
        let mut subscription = waiter.subscribe().await.unwrap();
        let responses = copies(&waiter, |lock| async move { lock.enqueue().await }).await;
        let rejected = responses.iter().all(|one| matches!(one, Attempt::Held(_)));
        assert!(
            rejected,
            "guarantee E1: every copy should be rejected because {holder} holds the key, but got \
             {responses:?}"
        );

        // Nor does the holder get a queue entry if it tries to enqueue.
        let _own = holder.subscribe().await.unwrap();
        assert!(
            matches!(holder.enqueue().await.unwrap(), Attempt::Granted(_)),
            "guarantee E2: {holder} holds the key, so enqueueing should return its grant"
        );

        // A leftover queue entry would be granted the key ahead of the fresh owner.
        release(&holder).await;
        let timeout = subject.signal_timeout();
        crate::cases::support::expect_served(timeout, &waiter, &mut subscription).await;
        release(&waiter).await;
        grant(&subject.lock(&key, subject.long())).await;
    }
}

/// Wherever a hand-over is cancelled, either the old or the new owner holds the key afterwards.
pub(crate) async fn e1_u1_a_dropped_hand_over_leaves_one_holder(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    for polls in 1..8 {
        let key = subject.key(&format!("k{polls}"));
        let lock = subject.lock(&key, subject.long());
        let next = subject.lock(&key, subject.long());
        let first = grant(&lock).await;

        poll_and_drop(polls, lock.hand_to(next.claim())).await;
        for _ in 0..3 {
            expect_held(&subject.lock(&key, subject.long())).await;
        }

        // The dropped request may still arrive. Repeating the hand-over settles the outcome.
        let (token, _) = hand_over(&lock, &next).await;
        let grows = !subject.has(Capability::Fencing) || token > first;
        assert!(
            grows,
            "guarantee F1: {next} should have a greater token than {first:?}, but got {token:?}"
        );
        crate::cases::support::expect_lost(&lock).await;
        expect_same(&next, token).await;

        release(&next).await;
        let _ = lock.release().await.unwrap();
        subject.until_free(&key, subject.units(20)).await;
    }
}

/// A release, renewal or token raise is atomic, wherever it is cancelled.
pub(crate) async fn e3_t2_dropped_requests_of_a_holder_take_effect_as_a_whole(subject: &Subject) {
    for polls in 1..8 {
        let key = subject.key(&format!("k{polls}"));
        let lock = subject.lock(&key, subject.long());
        let mut token = grant(&lock).await;

        poll_and_drop(polls, lock.renew(lock.claim().ttl())).await;
        if subject.has(Capability::Inspect) {
            poll_and_drop(polls, lock.occupancy()).await;
        }
        expect_held(&subject.lock(&key, subject.long())).await;
        renew_with(&lock, token).await;

        if subject.has(Capability::FencingFloor) {
            let raised = FencingToken::new(token.unwrap().as_u64() + 10).unwrap();
            poll_and_drop(polls, lock.raise(raised)).await;
            crate::cases::support::raise(&lock, raised).await;
            token = Some(raised);
        }

        poll_and_drop(polls, lock.release()).await;
        let freed = !try_renew(&lock).await;
        let response = lock.release().await.unwrap();
        assert!(
            !freed || response == Release::NotHeld,
            "guarantee E3: {lock} failed to renew, so its release should return `NotHeld`, but \
             got {response:?}"
        );

        subject.until_free(&key, subject.units(20)).await;
        let after = grant(&subject.lock(&key, subject.long())).await;
        let grows = !subject.has(Capability::Fencing) || after > token;
        assert!(
            grows,
            "guarantee F1: the next token should be greater than {token:?}, which {lock} had, but \
             got {after:?}"
        );
    }
}

/// Wherever an enqueue request is cancelled, it leaves at most one queue entry, which its undo
/// removes.
pub(crate) async fn m3_u1_a_dropped_attempt_that_queues_is_undone_as_a_whole(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    for polls in 1..8 {
        let key = subject.key(&format!("k{polls}"));
        let holder = subject.lock(&key, subject.long());
        grant(&holder).await;

        let dropped = subject.lock(&key, subject.long());
        let open = dropped.subscribe().await.unwrap();
        poll_and_drop(polls, dropped.enqueue()).await;

        let next = subject.lock(&key, subject.long());
        let mut subscription = next.subscribe().await.unwrap();
        enqueue(&next).await;

        // Undo the dropped request, so that the key goes to the waiter behind it.
        expect_not_held(&dropped).await;
        release(&holder).await;
        let timeout = subject.signal_timeout();
        crate::cases::support::expect_served(timeout, &next, &mut subscription).await;
        release(&next).await;
        grant(&subject.lock(&key, subject.long())).await;
        crate::cases::support::expect_undone(&dropped).await;
        drop(open);
    }
}
