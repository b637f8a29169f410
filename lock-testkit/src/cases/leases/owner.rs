//! Only the owner can change a lock (E3), and every acquisition has a fresh identity (E4).

use std::collections::HashSet;

use lock_core::backend::{Attempt, Claim, Release, Ttl};
use lock_core::{Capability, OwnerToken};

use super::floor::above;
use crate::base::skip::SkipKind;
use crate::cases::support::{
    expect_held, expect_holder, expect_lost, expect_not_held, expect_same, expect_undone, grant,
    hand_over, raise, release, renew, renew_with, succeed,
};
use crate::subject::Subject;

/// A non-owner's renewal or release changes nothing, not even the TTL, and reports that the key was
/// not held.
pub(crate) async fn e3_bl2_a_stranger_can_neither_renew_nor_release(subject: &Subject) {
    let key = subject.key("k");
    let holder = subject.lock(&key, subject.units(10));
    grant(&holder).await;
    let stranger = subject.lock(&key, subject.long());
    expect_lost(&stranger).await;
    expect_not_held(&stranger).await;
    if subject.has(Capability::Inspect) {
        let found = expect_holder(&holder).await;
        subject.assert_remaining(found.remaining(), subject.units(10));
    }
    let left = expect_held(&subject.lock(&key, subject.long())).await;
    subject.assert_remaining(left, subject.units(10));
    renew(&holder).await;
    release(&holder).await;
}

/// Owner tokens are distinct even if they differ only in one character, in case, or in a character
/// that some stores treat as a wildcard.
pub(crate) async fn e3_bl4_owners_that_look_alike_are_strangers(subject: &Subject) {
    let key = subject.key("k");
    let lock = |token: &str| {
        let ttl = Ttl::new(subject.long()).unwrap();
        subject.bind(Claim::new(key.clone(), token.parse::<OwnerToken>().unwrap(), ttl))
    };

    // The tokens include the key's salt, because a store may remember an undone owner on any key.
    let (left, right) = key.as_str()[..16].split_at(8);
    let holder = lock(&format!("Ab{left}K{right}tUw"));
    grant(&holder).await;

    for alike in [
        format!("Bb{left}K{right}tUw"),
        format!("Ab{left}X{right}tUw"),
        format!("Ab{left}K{right}tUg"),
        format!("aB{left}k{right}Tuw"),
        format!("A_{left}K{right}tUw"),
    ] {
        let stranger = lock(&alike);
        expect_held(&stranger).await;
        expect_lost(&stranger).await;
        expect_not_held(&stranger).await;
        renew(&holder).await;
    }
    release(&holder).await;
}

/// Pairs of owner tokens that collide under CRC-32, FNV-1a, base-33 and base-31 polynomial hashes,
/// and the XOR of their halves.
const CHECKSUM_COLLISIONS: [[&str; 2]; 5] = [
    ["eKhK_exsA85p-cVzgK-s8g", "_y_a4eXquYLd6N-sl4stjA"],
    ["R0KX5IO1b5_CKXUhcUQUMA", "oNnYj7eJ8My3SIzkG01Evg"],
    ["VqLwe36RMTaN7S_z9kHj2w", "ITvRc7zuyQZbHYVXVz2bng"],
    ["K0N_hKdpmitEdHTSdxBVRg", "YtVbs-g_77mQicg981NwzA"],
    ["AQEBAQEBAQECAgICAgICAg", "AgICAgICAgIBAQEBAQEBAQ"],
];

/// Owner tokens with the same checksum are still distinct.
pub(crate) async fn e3_bl4_owners_with_one_checksum_are_strangers(subject: &Subject) {
    for (number, pair) in CHECKSUM_COLLISIONS.iter().enumerate() {
        let key = subject.key(&format!("k{number}"));
        let [holder, stranger] = pair.map(|token| {
            let ttl = Ttl::new(subject.long()).unwrap();
            subject.bind(Claim::new(key.clone(), token.parse::<OwnerToken>().unwrap(), ttl))
        });

        if holder.try_acquire().await.unwrap() == Attempt::Undone {
            return subject.skip(
                SkipKind::Inconclusive,
                "the store remembers this owner from an earlier run",
            );
        }

        expect_lost(&stranger).await;
        expect_not_held(&stranger).await;
        renew(&holder).await;
        release(&holder).await;
    }
}

/// Binding a claim does no I/O, so it works on a thread without a runtime.
pub(crate) async fn e2_a_lock_can_be_bound_on_any_thread(subject: &Subject) {
    let provider = subject.provider();
    let claim = subject.claim(&subject.key("k"), subject.long());
    let lock = std::thread::scope(|scope| scope.spawn(|| provider.lock(claim)).join());
    let lock = lock.expect("guarantee E2: `LockProvider::lock` should not need a runtime");
    let response = subject.resends().send(|| lock.try_acquire()).await;
    assert!(
        matches!(response, Ok(Attempt::Granted(_))),
        "guarantee E2: a lock bound on another thread should be granted a free key, but got \
         {response:?}"
    );
    let _ = subject.resends().send(|| lock.release()).await.unwrap();
}

/// Exactly one of many copies of a release frees the key, and none takes it from the next holder.
pub(crate) async fn e3_bl14_copies_of_a_release_free_the_key_once(subject: &Subject) {
    for round in subject.rounds(20) {
        let key = subject.key(&format!("k{round}"));
        let first = subject.lock(&key, subject.long());
        grant(&first).await;

        let strays = subject.resends().strays();
        let copies: Vec<_> = (0..8)
            .map(|_| {
                let first = first.clone();
                tokio::spawn(async move { first.release().await.unwrap() })
            })
            .collect();
        let next = succeed(subject, &key, &copies).await;

        let mut frees = 0;
        for copy in copies {
            frees += usize::from(copy.await.unwrap() == Release::Released);
        }
        // The copy that freed the key may have lost its response.
        assert!(
            frees == 1 || frees == 0 && subject.resends().strays() > strays,
            "guarantee E3: exactly one of 8 copies of a release should free `{key}`, but {frees} \
             did"
        );
        release(&next).await;
    }
}

/// An owner whose lease has expired cannot renew or release its successor's.
pub(crate) async fn e4_bl3_a_stale_owner_cannot_touch_its_successor(subject: &Subject) {
    let key = subject.key("k");
    let stale = subject.lock(&key, subject.units(1));
    grant(&stale).await;
    subject.expire(&key, subject.units(1)).await;
    let successor = subject.lock(&key, subject.long());
    grant(&successor).await;
    expect_lost(&stale).await;
    expect_not_held(&stale).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    release(&successor).await;
    expect_undone(&stale).await;
}

/// Releasing an expired lease returns `NotHeld` rather than an error, and acts as an undo.
pub(crate) async fn e3_bl12_a_release_after_expiry_says_not_held(subject: &Subject) {
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.units(1));
    grant(&lock).await;
    // Let the lease expire naturally, so that the store may not have cleaned it up yet.
    subject.outlast(subject.units(1)).await;
    expect_not_held(&lock).await;
    expect_undone(&lock).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A second release returns `NotHeld` and does not affect the next holder.
pub(crate) async fn e3_bl13_a_second_release_touches_nobody(subject: &Subject) {
    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    grant(&first).await;
    release(&first).await;
    let second = subject.lock(&key, subject.long());
    grant(&second).await;
    expect_not_held(&first).await;
    expect_held(&subject.lock(&key, subject.long())).await;
}

/// Releasing a free key returns `NotHeld`.
pub(crate) async fn e3_bl39_releasing_what_was_never_acquired_says_not_held(subject: &Subject) {
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    expect_not_held(&lock).await;
    expect_lost(&lock).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A client generates a new owner token for every acquisition, even of the same key.
pub(crate) async fn e4_every_acquisition_of_a_client_has_its_own_owner_token(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let mut seen = HashSet::new();
    for _ in 0..20 {
        let guard = client.lock(&key).acquire().await.unwrap();
        let is_fresh = seen.insert(*guard.owner_token());
        assert!(is_fresh, "guarantee E4: two acquisitions of `{key}` had the same owner token");
        guard.release().await.unwrap();
    }
}

/// Two locks for the same claim act as one owner: either can renew, repeat or undo what the other
/// did.
pub(crate) async fn e2_locks_of_one_claim_are_interchangeable(subject: &Subject) {
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    let token = grant(&lock).await;

    renew_with(&lock.another(), token).await;
    expect_same(&lock.another(), token).await;
    if subject.has(Capability::FencingFloor) {
        let higher = above(token, 5);
        raise(&lock.another(), higher).await;
        renew_with(&lock, Some(higher)).await;
    }

    drop(lock.another());
    renew(&lock).await; // dropping a lock releases nothing

    if subject.has(Capability::HandOver) {
        let next = subject.lock(&key, subject.long());
        hand_over(&lock.another(), &next).await;
        expect_lost(&lock).await;
        renew(&next.another()).await;
        release(&next.another()).await;
        expect_lost(&next).await;
    } else {
        release(&lock.another()).await;
        expect_lost(&lock).await;
    }

    let undone = subject.lock(&key, subject.long());
    expect_not_held(&undone).await;
    expect_undone(&undone.another()).await;
    grant(&subject.lock(&key, subject.long())).await;
}
