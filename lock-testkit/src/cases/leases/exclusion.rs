//! Mutual exclusion (E1) and repeated attempts by the same owner (E2).

use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Mode, Ttl};
use lock_core::{Capability, LockKey, Metadata, OwnerToken};

use crate::cases::support::{
    contend, expect_held, expect_holder, expect_lost, expect_same, grant, release, renew_with,
};
use crate::subject::Subject;

/// The first of two owners is granted the key, and the second is told how long the lease has left.
pub(crate) async fn e1_one_of_two_owners_is_granted(subject: &Subject) {
    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    let second = subject.lock(&key, subject.long());
    grant(&first).await;
    let remaining = expect_held(&second).await;
    subject.assert_remaining(remaining, subject.long());
    expect_held(&second).await;
}

/// Exactly one of 64 concurrent owners is granted the key.
pub(crate) async fn e1_bl35_one_of_64_racing_owners_is_granted(subject: &Subject) {
    one_of_64_is_granted(subject, &subject.key("k")).await;
}

/// Exactly one of 64 concurrent owners takes over an expired lease.
pub(crate) async fn e1_bl35_one_of_64_racing_owners_takes_over_an_expired_lease(subject: &Subject) {
    let keys: Vec<_> = (0..8).map(|number| subject.key(&format!("k{number}"))).collect();
    for key in &keys {
        grant(&subject.lock(key, subject.units(1))).await;
    }
    // Let the leases expire naturally, so that the race is over whatever they leave in the store.
    subject.outlast(subject.units(1)).await;
    for key in &keys {
        one_of_64_is_granted(subject, key).await;
    }
}

async fn one_of_64_is_granted(subject: &Subject, key: &LockKey) {
    let racers: Vec<_> = (0..64)
        .map(|_| {
            let lock = subject.lock(key, subject.long());
            tokio::spawn(async move { lock.try_acquire().await.unwrap() })
        })
        .collect();
    let mut grants = 0;
    for racer in racers {
        grants += usize::from(matches!(racer.await.unwrap(), Attempt::Granted(_)));
    }
    assert!(
        grants == 1,
        "guarantee E1: exactly one of 64 racing owners should be granted `{key}`, but {grants} \
         were"
    );
}

/// A released key is granted to the next owner, ten times in a row.
pub(crate) async fn e1_a_released_key_is_granted_to_others(subject: &Subject) {
    let key = subject.key("k");
    for _ in 0..10 {
        let lock = subject.lock(&key, subject.long());
        grant(&lock).await;
        release(&lock).await;
    }
}

/// Holding one key has no effect on another.
pub(crate) async fn e1_keys_are_independent(subject: &Subject) {
    let one = subject.lock(&subject.key("one"), subject.long());
    let two = subject.lock(&subject.key("two"), subject.long());
    grant(&one).await;
    grant(&two).await;
    release(&one).await;
    expect_held(&subject.lock(&subject.key("two"), subject.long())).await;
}

/// Rejected attempts do not change the holder's identity, metadata, token or expiry.
pub(crate) async fn e1_a_refused_attempt_changes_nothing(subject: &Subject) {
    let key = subject.key("k");
    let labelled = |claim: Claim, metadata| match subject.has(Capability::Metadata) {
        true => claim.with_metadata(Metadata::new(metadata).unwrap()),
        false => claim,
    };
    let holder = subject.bind(labelled(subject.claim(&key, subject.units(20)), "holder"));
    let token = grant(&holder).await;

    for ttl in [subject.short(), subject.long()] {
        expect_held(&subject.bind(labelled(subject.claim(&key, ttl), "stranger"))).await;
    }
    subject.pass(subject.units(1) / 5).await;

    let left = expect_held(&subject.lock(&key, subject.long())).await;
    subject.assert_remaining(left, subject.units(20));
    if subject.has(Capability::Inspect) {
        let found = expect_holder(&holder).await;
        assert!(
            (found.metadata(), found.fencing()) == (holder.claim().metadata(), token),
            "guarantee E1: rejected attempts should not change the metadata of {holder} or its \
             token {token:?}, but inspection found {found:?}"
        );
    }
    renew_with(&holder, token).await;
}

/// Sixteen competing workers never hold the key concurrently, and each grant has a greater token.
pub(crate) async fn e1_f1_holds_of_16_workers_never_overlap_and_tokens_grow(subject: &Subject) {
    // Use one client each, because waiters that share a client queue locally.
    let workers = (0..16).map(|_| (subject.client(), Mode::Exclusive));
    contend(subject, workers.collect(), 8).await;
}

/// An owner that repeats its attempt gets the same grant, which makes retries safe.
pub(crate) async fn e2_the_same_owner_is_granted_again_with_the_same_token(subject: &Subject) {
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    let first = grant(&lock).await;
    expect_same(&lock, first).await;
    let same_owner = subject.bind(lock.claim().clone());
    expect_same(&same_owner, first).await;
    release(&lock).await;
}

/// Concurrent duplicates of an attempt, as drivers and proxies can produce, all return the same
/// grant.
pub(crate) async fn e2_bl17_copies_of_an_attempt_are_one_grant(subject: &Subject) {
    for round in subject.rounds(20) {
        let lock = subject.lock(&subject.key(&format!("k{round}")), subject.long());
        let copies: Vec<_> = (0..8)
            .map(|_| {
                let lock = lock.clone();
                tokio::spawn(async move { lock.try_acquire().await.unwrap() })
            })
            .collect();
        let mut responses = Vec::new();
        for copy in copies {
            responses.push(copy.await.unwrap());
        }

        let fencing = grant(&lock).await;
        let same = Attempt::granted(fencing);
        assert!(
            responses.iter().all(|response| *response == same),
            "guarantee E2: every copy of the attempt by {lock} should return {same:?}, but got \
             {responses:?}"
        );
        release(&lock).await;
    }
}

/// Repeating an attempt restores the full TTL without accumulating time. It never shortens a longer
/// lease, because it may be a delayed request that arrives after a renewal.
pub(crate) async fn e2_granting_again_gives_the_whole_ttl_and_cuts_nothing(subject: &Subject) {
    let key = subject.key("k");
    let owner = OwnerToken::mint().unwrap();
    let claim = |ttl: Duration| Claim::new(key.clone(), owner, Ttl::new(ttl).unwrap());
    grant(&subject.bind(claim(subject.units(1)))).await;
    let longer = subject.bind(claim(subject.long()));
    grant(&longer).await;
    subject.pass(subject.units(2)).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    grant(&subject.bind(claim(subject.units(1)))).await;
    subject.pass(subject.units(2)).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    release(&longer).await;

    let key = subject.key("often");
    let lock = subject.lock(&key, subject.units(1));
    for _ in 0..30 {
        grant(&lock).await;
    }
    subject.until_free(&key, subject.units(20)).await;
}

/// Metadata cannot be used to impersonate another owner.
pub(crate) async fn e3_bl4_metadata_cannot_pass_for_an_owner(subject: &Subject) {
    if subject.lacks(Capability::Metadata) {
        return;
    }

    for (use_holder_token, has_metadata) in
        [(true, false), (true, true), (false, false), (false, true)]
    {
        let key = subject.key("k");
        let holder = subject.claim(&key, subject.long());
        let impostor = subject.claim(&key, subject.long());
        let owner = if use_holder_token { holder.owner_token() } else { impostor.owner_token() };
        let metadata = Metadata::new(owner.expose()).unwrap();
        let lock = subject.bind(holder.clone().with_metadata(metadata.clone()));
        grant(&lock).await;

        let impostor = if has_metadata { impostor.with_metadata(metadata) } else { impostor };
        let impostor_lock = subject.bind(impostor);
        expect_held(&impostor_lock).await;
        expect_lost(&impostor_lock).await;

        // The owner token identifies the holder, with or without metadata.
        grant(&subject.bind(holder)).await;
        release(&lock).await;
    }
}
