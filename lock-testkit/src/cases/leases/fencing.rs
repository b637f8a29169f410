//! Fencing tokens (F1).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::Capability;
use lock_core::backend::Attempt;

use crate::cases::support::{expect_held, expect_same, grant, release, renew_with};
use crate::subject::Subject;

/// Tokens increase strictly over hundreds of grants that are released or expire, naturally or by
/// force, with undos in between.
pub(crate) async fn f1_bf1_tokens_grow_over_grants_releases_and_expiries(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }

    let key = subject.key("k");
    let rounds = if subject.is_virtual() || subject.can_expire() { 500 } else { 20 };
    let mut last = None;
    for round in subject.rounds(rounds) {
        let lock = subject.lock(&key, subject.short());
        let token = grant(&lock).await;
        assert!(
            token.is_some() && token > last,
            "guarantee F1: in round {round}, {lock} should have a greater token than {last:?}, \
             but got {token:?}"
        );
        last = token;

        // In every four rounds, the last lease expires, and the last two are followed by undos.
        if round % 4 == 3 {
            subject.expire(&key, subject.short()).await;
        } else {
            // The lease may already have expired if the machine stalled.
            let _ = lock.release().await.unwrap();
        }
        if round % 4 >= 2 {
            let _ = lock.release().await.unwrap();
            let _ = subject.lock(&key, subject.long()).release().await.unwrap();
        }
    }

    // An owner whose lease has expired gets a new grant.
    let late = subject.lock(&key, subject.short());
    for _ in 0..3 {
        let token = grant(&late).await;
        assert!(
            token > last,
            "guarantee F1: {late} should have a greater token than {last:?}, but got {token:?}"
        );
        last = token;
        subject.outlast(subject.short()).await;
    }
}

/// Tokens keep increasing after a key has been idle for months.
pub(crate) async fn f1_bf3_tokens_grow_over_idle_months(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }
    if !subject.is_virtual() {
        return subject.unsupported("it takes months of real time");
    }

    let key = subject.key("k");
    let mut last = None;
    for _ in 0..3 {
        let lock = subject.lock(&key, subject.units(1));
        let token = grant(&lock).await;
        assert!(
            token > last,
            "guarantee F1: {lock} should have a greater token than {last:?}, but got {token:?}"
        );
        last = token;
        subject.pass(Duration::from_hours(30 * 24)).await;
    }
}

/// When owners race and release immediately, each later holder has a greater token, even if its
/// request was slow.
pub(crate) async fn f1_tokens_of_racing_owners_grow_in_the_order_of_their_holds(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }

    let key = subject.key("k");
    let tokens = Arc::new(Mutex::new(Vec::new()));
    let racers: Vec<_> = (0..16)
        .map(|_| {
            let locks: Vec<_> = (0..20).map(|_| subject.lock(&key, subject.long())).collect();
            let tokens = Arc::clone(&tokens);
            tokio::spawn(async move {
                for lock in locks {
                    if let Attempt::Granted(grant) = lock.try_acquire().await.unwrap() {
                        tokens.lock().unwrap().push(grant.fencing);
                        release(&lock).await;
                    }
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();
    for racer in racers {
        racer.await.unwrap();
    }

    let tokens = tokens.lock().unwrap();
    assert!(
        !tokens.is_empty(),
        "guarantee E1: at least one of 16 racing owners should be granted `{key}`, but none was"
    );
    assert!(
        tokens.is_sorted_by(|a, b| a < b),
        "guarantee F1: tokens for `{key}` should increase from one holder to the next, but got \
         {tokens:?}"
    );
}

/// Renewals and repeated attempts keep the token, whatever is granted on other keys in the
/// meantime.
pub(crate) async fn f1_bf2_renewing_and_repeating_keep_the_token(subject: &Subject) {
    let lock = subject.lock(&subject.key("k"), subject.long());
    let first = grant(&lock).await;
    for round in 0..5 {
        let other = subject.lock(&subject.key(&format!("other {round}")), subject.long());
        grant(&other).await;
        renew_with(&lock, first).await;
        expect_same(&lock, first).await;
        release(&other).await;
    }
}

/// Other owners' failed attempts do not change the holder's token.
pub(crate) async fn f1_a_failed_attempt_mints_nothing_for_the_holder(subject: &Subject) {
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    let first = grant(&lock).await;
    for _ in 0..5 {
        expect_held(&subject.lock(&key, subject.long())).await;
    }
    expect_same(&lock, first).await;
    release(&lock).await;
}

/// A provider that does not declare fencing returns no token rather than inventing one.
pub(crate) async fn f1_bf4_without_fencing_there_is_no_token(subject: &Subject) {
    let lock = subject.lock(&subject.key("k"), subject.long());
    let token = grant(&lock).await;
    let declares = subject.has(Capability::Fencing);
    assert!(
        token.is_some() == declares,
        "guarantee F1: a provider should return tokens if and only if it declares fencing \
         (declared: {declares}), but got {token:?}"
    );
}
