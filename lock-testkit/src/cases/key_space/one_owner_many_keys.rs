//! An owner's requests for one key do not affect its other keys (K1).
//!
//! The one exception is a tombstone, which may apply to the owner on every key: after releasing one
//! key, an owner may be rejected as undone on all of them.

use lock_core::backend::{Attempt, Claim, Ttl};
use lock_core::{Capability, LockKey, Metadata, OwnerToken};

use super::awkward_keys::pairs;
use crate::cases::leases::floor::above;
use crate::cases::support::{
    each, elapsed, enqueue, expect_held, expect_hint, expect_holder, expect_lost, expect_not_held,
    expect_served, grant, hand_over, listen, raise, release, renew, renew_for,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Returns one owner's locks for several keys.
fn locks_of(subject: &Subject, owner: OwnerToken, names: &[&str]) -> Vec<Handle> {
    names.iter().map(|name| lock_of(subject, owner, &subject.key(name))).collect()
}

fn lock_of(subject: &Subject, owner: OwnerToken, key: &LockKey) -> Handle {
    subject.bind(Claim::new(key.clone(), owner, Ttl::new(subject.long()).unwrap()))
}

/// Returns a fresh owner's locks for the keys `one` and `two`.
fn two_of_one_owner(subject: &Subject) -> [Handle; 2] {
    let owner = OwnerToken::mint().unwrap();
    ["one", "two"].map(|name| lock_of(subject, owner, &subject.key(name)))
}

fn other_owner(subject: &Subject, lock: &Handle) -> Handle {
    subject.lock(lock.claim().key(), subject.long())
}

/// Skips the case and returns `true` if the store rejects an owner on every key once it has
/// released one, since further attempts would prove nothing.
async fn is_rejected_everywhere(subject: &Subject, owner: OwnerToken) -> bool {
    let probe = lock_of(subject, owner, &subject.key("probe"));
    let rejected = probe.try_acquire().await.unwrap() == Attempt::Undone;
    if rejected {
        subject.unsupported("the store rejects an owner on every key once it has released one");
    }
    rejected
}

/// An owner can hold any number of keys concurrently and release each separately.
pub(crate) async fn k1_e1_one_owner_can_hold_many_keys(subject: &Subject) {
    let owner = OwnerToken::mint().unwrap();
    let pairs = pairs(subject);
    let locks: Vec<_> = pairs.iter().flatten().map(|key| lock_of(subject, owner, key)).collect();
    each(locks.clone(), |lock| async move { grant(&lock).await }).await;
    let strangers: Vec<_> = locks.iter().map(|lock| other_owner(subject, lock)).collect();
    each(strangers.clone(), |lock| async move { expect_held(&lock).await }).await;
    let both = locks.into_iter().zip(strangers);
    each(both, |(lock, stranger)| async move {
        renew(&lock).await;
        release(&lock).await;
        expect_lost(&lock).await;
        grant(&stranger).await;
    })
    .await;
}

/// Renewing one key does not change the lease on the same owner's other keys.
pub(crate) async fn k1_t2_a_renewal_is_of_one_key_of_its_owner(subject: &Subject) {
    let [kept, short] = two_of_one_owner(subject);
    let first = grant(&kept).await;
    grant(&short).await;
    let unit = Ttl::new(subject.units(1)).unwrap();
    renew_for(&short, unit).await;
    renew(&kept).await;
    subject.outlast(subject.units(1)).await;
    expect_held(&other_owner(subject, &kept)).await;
    grant(&other_owner(subject, &short)).await;
    expect_lost(&short).await;
    let now = renew(&kept).await;
    assert_eq!(now, first, "guarantee F1: {kept} should keep its token");
}

/// A release frees one key, and the owner keeps the rest.
pub(crate) async fn k1_e3_a_release_frees_one_key_of_its_owner(subject: &Subject) {
    let owner = OwnerToken::mint().unwrap();
    let pairs = pairs(subject);
    let [left, right] = [0, 1].map(|side| -> Vec<_> {
        pairs.iter().map(|pair| lock_of(subject, owner, &pair[side])).collect()
    });

    let tokens = each(left.clone(), |lock| async move { grant(&lock).await }).await;
    each(right.clone(), |lock| async move { grant(&lock).await }).await;
    each(right, |lock| async move { release(&lock).await }).await;

    let strangers: Vec<_> = left.iter().map(|lock| other_owner(subject, lock)).collect();
    each(strangers, |lock| async move { expect_held(&lock).await }).await;
    each(left.into_iter().zip(tokens), |(lock, token)| async move {
        let current = renew(&lock).await;
        assert_eq!(current, token, "guarantee F1: {lock} should keep its token");
        release(&lock).await;
    })
    .await;
}

/// An owner that was undone on one key can still renew and release its other keys, and other owners
/// can acquire the undone key.
pub(crate) async fn k1_u1_an_undo_spares_the_other_keys_of_its_owner(subject: &Subject) {
    let owner = OwnerToken::mint().unwrap();
    let pairs = pairs(subject);
    let [left, right] = [0, 1].map(|side| -> Vec<_> {
        pairs.iter().map(|pair| lock_of(subject, owner, &pair[side])).collect()
    });

    each(left.clone(), |lock| async move { grant(&lock).await }).await;
    each(right.clone(), |lock| async move { expect_not_held(&lock).await }).await;

    let strangers: Vec<_> = left.iter().map(|lock| other_owner(subject, lock)).collect();
    each(strangers.clone(), |lock| async move { expect_held(&lock).await }).await;
    each(left.into_iter().zip(strangers), |(lock, stranger)| async move {
        renew(&lock).await;
        release(&lock).await;
        grant(&stranger).await;
    })
    .await;

    let free: Vec<_> = right.iter().map(|lock| other_owner(subject, lock)).collect();
    each(free, |lock| async move { grant(&lock).await }).await;
}

/// Each of an owner's keys has a separate token, and raising one does not change the others.
pub(crate) async fn k1_f1_every_key_of_an_owner_has_its_own_token(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }

    let [one, two] = two_of_one_owner(subject);
    // Grant one key several times first, so that the tokens differ even if the store has a counter
    // per key.
    for _ in 0..3 {
        let earlier = other_owner(subject, &one);
        grant(&earlier).await;
        release(&earlier).await;
    }

    let first = grant(&one).await;
    let mut second = grant(&two).await;
    if subject.has(Capability::FencingFloor) {
        let higher = above(second.max(first), 5_000);
        raise(&two, higher).await;
        second = Some(higher);
    }

    for (lock, token) in [(&one, first), (&two, second)] {
        let current = renew(lock).await;
        assert_eq!(current, token, "guarantee F1: {lock} should keep its token across renewals");
        let current = grant(lock).await;
        assert_eq!(
            current, token,
            "guarantee F1: {lock} should keep its token when it repeats its attempt"
        );
        if subject.has(Capability::Inspect) {
            let current = expect_holder(lock).await.fencing();
            assert_eq!(
                current, token,
                "guarantee I1: inspection should report the token of {lock}"
            );
        }
    }
}

/// Each of an owner's keys has separate metadata.
pub(crate) async fn k1_i1_every_key_of_an_owner_has_its_own_note(subject: &Subject) {
    if subject.lacks(Capability::Metadata) || subject.lacks(Capability::Inspect) {
        return;
    }

    let owner = OwnerToken::mint().unwrap();
    let labelled = |name: &str, metadata: &str| {
        let claim = Claim::new(subject.key(name), owner, Ttl::new(subject.long()).unwrap());
        subject.bind(claim.with_metadata(Metadata::new(metadata).unwrap()))
    };
    let all = [labelled("one", "for one"), labelled("two", "for two"), labelled("three", "")];

    for lock in &all {
        grant(lock).await;
    }
    for lock in &all {
        let metadata = expect_holder(lock).await.metadata().clone();
        assert_eq!(
            &metadata,
            lock.claim().metadata(),
            "guarantee I1: inspection should report the metadata of {lock}"
        );
    }

    let [one, rest @ ..] = all;
    release(&one).await;
    for lock in &rest {
        let metadata = expect_holder(lock).await.metadata().clone();
        assert_eq!(
            &metadata,
            lock.claim().metadata(),
            "guarantee I1: {lock} should keep its metadata"
        );
    }
}

/// An owner can subscribe to several keys and is notified of each release.
pub(crate) async fn k1_n1_an_owner_can_listen_for_many_keys(subject: &Subject) {
    if subject.lacks(Capability::Hints) {
        return;
    }

    let owner = OwnerToken::mint().unwrap();
    let mut holders = Vec::new();
    let mut waiters = Vec::new();
    for waiter in locks_of(subject, owner, &["one", "two", "three"]) {
        let holder = other_owner(subject, &waiter);
        grant(&holder).await;
        let subscription = waiter.subscribe().await.unwrap();
        listen(&waiter).await;
        holders.push(holder);
        waiters.push((waiter, subscription));
    }

    for (holder, (waiter, subscription)) in holders.iter().zip(&mut waiters) {
        release(holder).await;
        expect_hint(subject.signal_timeout(), waiter, subscription).await;
        grant(waiter).await;
    }
}

/// An owner can queue for several keys, and is granted each of them in turn.
pub(crate) async fn k1_m3_an_owner_has_a_place_in_each_queue(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let owner = OwnerToken::mint().unwrap();
    let mut holders = Vec::new();
    let mut waiters = Vec::new();
    for waiter in locks_of(subject, owner, &["one", "two", "three"]) {
        let holder = other_owner(subject, &waiter);
        grant(&holder).await;
        let subscription = waiter.subscribe().await.unwrap();
        enqueue(&waiter).await;
        holders.push(holder);
        waiters.push((waiter, subscription));
    }

    for (number, holder) in holders.iter().enumerate() {
        release(holder).await;
        let (waiter, subscription) = &mut waiters[number];
        expect_served(subject.signal_timeout(), waiter, subscription).await;
        for (waiter, _) in &waiters[number + 1..] {
            expect_held(waiter).await;
        }
    }

    for (waiter, _) in &waiters {
        renew(waiter).await;
        release(waiter).await;
    }
}

/// An owner keeps its position in one key's queue while it acquires, renews and releases another
/// key.
pub(crate) async fn k1_m3_an_owner_keeps_its_place_while_it_uses_another_key(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let [waiter, elsewhere] = two_of_one_owner(subject);
    let holder = other_owner(subject, &waiter);
    grant(&holder).await;
    let mut subscription = waiter.subscribe().await.unwrap();
    enqueue(&waiter).await;

    grant(&elsewhere).await;
    renew(&elsewhere).await;

    let later = other_owner(subject, &waiter);
    let mut later_subscription = later.subscribe().await.unwrap();
    enqueue(&later).await;
    release(&holder).await;
    expect_served(subject.signal_timeout(), &waiter, &mut subscription).await;
    release(&elsewhere).await;
    renew(&waiter).await;

    // The next waiter keeps its position while it releases another key.
    let owner = *later.claim().owner_token();
    let elsewhere = lock_of(subject, owner, &subject.key("three"));
    grant(&elsewhere).await;
    release(&elsewhere).await;
    if is_rejected_everywhere(subject, owner).await {
        return;
    }

    release(&waiter).await;
    expect_served(subject.signal_timeout(), &later, &mut later_subscription).await;
}

/// A hand-over transfers one key, and the holder keeps the rest.
pub(crate) async fn k1_e1_a_handover_is_of_one_key_of_its_owner(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    let [one, two] = two_of_one_owner(subject);
    let next = other_owner(subject, &one);
    let next_elsewhere = lock_of(subject, *next.claim().owner_token(), &subject.key("three"));
    grant(&one).await;
    let second = grant(&two).await;
    let third = grant(&next_elsewhere).await;

    let before = subject.clock().now();
    let (token, _) = hand_over(&one, &next).await;
    expect_lost(&one).await;
    let next_of_two = lock_of(subject, *next.claim().owner_token(), two.claim().key());
    expect_lost(&next_of_two).await;
    expect_held(&other_owner(subject, &two)).await;

    for (lock, token) in [(&next, token), (&two, second), (&next_elsewhere, third)] {
        let now = renew(lock).await;
        let waited = elapsed(subject.clock(), before);
        assert_eq!(
            now, token,
            "guarantee F1: {lock} should keep its token, {waited:?} after a hand-over"
        );
    }

    release(&next).await;
    release(&two).await;
    release(&next_elsewhere).await;
}

/// An owner that receives one key through a hand-over keeps its position in another key's queue.
pub(crate) async fn k1_m3_a_handover_keeps_the_next_owners_place_elsewhere(subject: &Subject) {
    if subject.lacks(Capability::HandOver) || subject.lacks(Capability::Queue) {
        return;
    }

    let [one, two] = two_of_one_owner(subject);
    grant(&one).await;
    grant(&two).await;
    let next = other_owner(subject, &one);
    let waiter = lock_of(subject, *next.claim().owner_token(), two.claim().key());
    let mut subscription = waiter.subscribe().await.unwrap();
    enqueue(&waiter).await;

    let (_, others) = hand_over(&one, &next).await;
    assert!(
        !others,
        "guarantee M3: {next} is waiting for a different key, but the hand-over reported other \
         waiters"
    );

    expect_held(&waiter).await;
    release(&two).await;
    expect_served(subject.signal_timeout(), &waiter, &mut subscription).await;
    renew(&next).await;
}
