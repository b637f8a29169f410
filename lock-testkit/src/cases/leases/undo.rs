//! Undo (U1): releasing an owner whose acquisition has an unknown outcome, so that it cannot take
//! effect later.

use std::time::Duration;

use lock_core::backend::{Attempt, Release};

use crate::cases::support::{
    elapsed, expect_held, expect_not_held, expect_same, expect_undone, grant, held_key, release,
};
use crate::subject::Subject;

/// A request that arrives after its own undo is rejected for the lifetime of the tombstone, even if
/// others have held the key since.
pub(crate) async fn u1_an_undone_owner_can_never_acquire(subject: &Subject) {
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    expect_not_held(&lock).await;
    for _ in 0..3 {
        expect_undone(&lock).await;
    }
    let other = subject.lock(&key, subject.long());
    grant(&other).await;
    release(&other).await;
    expect_undone(&lock).await;
}

/// A tombstone lasts for at least a minute, however short the claim's TTL. It ends neither with an
/// earlier tombstone on its key nor with a later lease.
pub(crate) async fn u1_a_tombstone_lasts_for_a_minute(subject: &Subject) {
    let shared = subject.key("shared");
    if subject.is_virtual() {
        expect_not_held(&subject.lock(&shared, subject.long())).await;
        subject.pass(Release::TOMBSTONE * 3 / 4).await;
    }

    let locks = [
        subject.lock(&subject.key("long"), subject.long()),
        subject.lock(&subject.key("short"), subject.units(1)),
        subject.lock(&shared, subject.long()),
    ];
    let before = subject.clock().now();
    for lock in &locks {
        expect_not_held(lock).await;
    }
    grant(&subject.lock(&shared, subject.units(1))).await;

    // Wait out the TTL, in case the store expires the tombstone along with it.
    subject.outlast(subject.units(1)).await;
    for lock in &locks {
        expect_undone(lock).await;
    }

    if subject.takes_minutes() {
        return;
    }

    let passed = elapsed(subject.clock(), before);
    subject.pass(Release::TOMBSTONE.saturating_sub(passed + Duration::from_secs(1))).await;
    for lock in &locks {
        let response = lock.try_acquire().await.unwrap();
        let waited = elapsed(subject.clock(), before);
        assert!(
            response == Attempt::Undone || waited > Release::TOMBSTONE,
            "guarantee U1: {lock} should be rejected for a minute after its undo, but got \
             {response:?} after {waited:?}"
        );
    }
}

/// The owner token is all that is needed to undo an acquisition that took effect.
pub(crate) async fn u1_undoing_a_grant_frees_the_key(subject: &Subject) {
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    grant(&lock).await;
    let another_handle = subject.bind(lock.claim().clone());
    release(&another_handle).await;
    expect_not_held(&lock).await;
    expect_undone(&lock).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// An acquisition that races with its undo leaves the key free, whichever arrives first.
pub(crate) async fn u1_bl18_an_undo_that_races_its_acquisition_frees_the_key(subject: &Subject) {
    for round in subject.rounds(50) {
        let key = subject.key(&format!("k{round}"));
        let lock = subject.lock(&key, subject.long());
        let acquiring = lock.clone();
        let undoing = lock.clone();
        let strays = subject.resends().strays();

        // Vary the interleaving from round to round, which virtual time would not do by itself.
        let yield_times = |polls| async move {
            for _ in 0..polls {
                tokio::task::yield_now().await;
            }
        };
        let attempt_delay = yield_times(round % 4);
        let undo_delay = yield_times(round / 4 % 4);

        let acquiring = tokio::spawn(async move {
            attempt_delay.await;
            acquiring.try_acquire().await.unwrap()
        });
        let undone = tokio::spawn(async move {
            undo_delay.await;
            undoing.release().await.unwrap()
        });

        match (acquiring.await.unwrap(), undone.await.unwrap()) {
            // With a resent request, either may have run twice. The client then undoes again.
            _ if subject.resends().strays() > strays => _ = lock.release().await.unwrap(),
            (Attempt::Granted(_), Release::Released) => {}
            (Attempt::Undone, Release::NotHeld) => {}
            responses => panic!(
                "guarantee U1: an attempt and its undo should return either `Granted` and \
                 `Released` or `Undone` and `NotHeld`, but got {responses:?}"
            ),
        }
        grant(&subject.lock(&key, subject.long())).await;
    }
}

/// Undoing one owner neither blocks other owners nor affects the holder.
pub(crate) async fn u1_an_undo_touches_no_other_owner(subject: &Subject) {
    let (key, holder) = held_key(subject).await;
    let undone: Vec<_> = (0..5).map(|_| subject.lock(&key, subject.long())).collect();
    for lock in &undone {
        expect_not_held(lock).await;
    }
    expect_held(&subject.lock(&key, subject.long())).await;
    release(&holder).await;
    for lock in &undone {
        expect_undone(lock).await;
    }
    grant(&subject.lock(&key, subject.long())).await;
}

/// A release that is retried after a lost response does not affect the next holder.
pub(crate) async fn u1_bl14_a_release_that_is_repeated_spares_the_next_holder(subject: &Subject) {
    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    grant(&first).await;
    release(&first).await;
    let next = subject.lock(&key, subject.long());
    let token = grant(&next).await;
    expect_not_held(&first).await;
    expect_same(&next, token).await;
}
