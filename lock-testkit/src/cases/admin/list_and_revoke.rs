//! Listing locks (I2) and revoking grants (A1).

use std::collections::BTreeMap;

use lock_core::backend::{Mode, Release};
use lock_core::loss::Loss;
use lock_core::{Capability, FencingToken, LockKey, OwnerFingerprint};

use crate::base::skip::SkipKind;
use crate::cases::ordering::queue::Queued;
use crate::cases::support::{
    expect_held, expect_lost, expect_not_held, expect_same, expect_undone, grant, release, renew,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Lists the keys with this prefix, each with its owners.
async fn list(subject: &Subject, prefix: &str) -> BTreeMap<String, Vec<OwnerFingerprint>> {
    let mut listing = subject.client().list(prefix);
    let mut found = BTreeMap::new();
    while let Some(page) = listing.next_page().await.unwrap() {
        for (key, occupancy) in page {
            let mut owners: Vec<_> = occupancy.holders().iter().map(|one| one.owner()).collect();
            owners.sort_unstable_by_key(|owner| owner.as_u64());
            let before = found.insert(key.to_string(), owners);
            assert!(before.is_none(), "guarantee I2: {key} was listed more than once");
        }
    }
    found
}

/// A listing contains exactly the held keys and their holders, in every mode.
pub(crate) async fn i2_a_listing_has_every_key_that_is_held(subject: &Subject) {
    if subject.lacks(Capability::List) {
        return;
    }

    let modes = subject.modes();
    let prefix = subject.key("listed/");
    let mut expected = BTreeMap::new();
    for number in 0..40 {
        let key = LockKey::new(format!("{prefix}{number}")).unwrap();
        let mode = modes[number % modes.len()];
        let holders = if mode == Mode::Exclusive { 1 } else { 2 };
        let locks: Vec<_> =
            (0..holders).map(|_| subject.lock_in(mode, &key, subject.long())).collect();
        for lock in &locks {
            grant(lock).await;
        }

        // Every fourth key is released again, and must not be listed.
        if number % 4 == 3 {
            for lock in &locks {
                release(lock).await;
            }
            continue;
        }

        let mut owners: Vec<_> =
            locks.iter().map(|lock| lock.claim().owner_token().fingerprint()).collect();
        owners.sort_unstable_by_key(|owner| owner.as_u64());
        expected.insert(key.to_string(), owners);
    }

    // Nor must a held key outside the prefix.
    grant(&subject.lock(&subject.key("other"), subject.long())).await;

    let found = list(subject, prefix.as_str()).await;
    assert!(
        found == expected,
        "guarantee I2: the listing should contain the held keys {expected:?}, but got {found:?}"
    );
}

/// The prefix is compared byte by byte and never treated as a pattern.
pub(crate) async fn i2_k1_a_listing_compares_beginnings_byte_by_byte(subject: &Subject) {
    if subject.lacks(Capability::List) {
        return;
    }

    let names = ["a_b", "axb", "a%b", "a*b", "a[x]b", "A_b", "a\\b", "é/b", "a?b", "a=5fb", "a{b}"];
    let locks = names.map(|name| subject.lock(&subject.key(name), subject.long()));
    for lock in &locks {
        grant(lock).await;
    }

    for name in names {
        // A listing may scan the whole store, so together they can outlast a lease.
        for lock in &locks {
            renew(lock).await;
        }

        for end in name.char_indices().map(|(at, c)| at + c.len_utf8()) {
            let prefix = subject.key(&name[..end]);
            let found: Vec<_> = list(subject, prefix.as_str()).await.into_keys().collect();
            let mut expected: Vec<_> = names
                .iter()
                .filter(|other| other.starts_with(&name[..end]))
                .map(|other| subject.key(other).to_string())
                .collect();
            expected.sort();
            assert!(
                found == expected,
                "guarantee I2: listing the prefix {prefix:?} should return {expected:?}, but got \
                 {found:?}"
            );
        }
    }
}

/// An expired lease is not listed.
pub(crate) async fn i2_t1_a_listing_leaves_out_what_has_ended(subject: &Subject) {
    if subject.lacks(Capability::List) {
        return;
    }
    let key = subject.key("ended");
    let ttl = subject.ttl_until_expire();
    grant(&subject.lock(&key, ttl)).await;
    subject.expire(&key, ttl).await;
    let found = list(subject, key.as_str()).await;
    assert!(
        found.is_empty(),
        "guarantee I2: the lease on {key} has expired and should not be listed, but got {found:?}"
    );
}

async fn revoke(subject: &Subject, lock: &Handle, token: FencingToken) -> bool {
    subject.client().revoke(lock.claim().key(), token).await.unwrap()
}

/// Returns the tokens that have one digit more or less, at either end.
fn lookalikes(token: FencingToken) -> impl Iterator<Item = FencingToken> {
    let text = token.as_u64().to_string();
    let shorter = [text[1..].to_owned(), text[..text.len() - 1].to_owned()];
    let longer = [format!("1{text}"), format!("{text}0")];
    let numbers = shorter.into_iter().chain(longer).filter_map(|text| text.parse().ok());
    numbers.filter_map(FencingToken::new)
}

/// Revoking ends only the grant with the given token, never an earlier or later holder's.
pub(crate) async fn a1_a_revocation_ends_the_grant_with_its_token_alone(subject: &Subject) {
    if subject.lacks(Capability::Revoke) {
        return;
    }

    // A token needs two digits to have a prefix, and some stores count from one.
    let key = subject.key("k");
    for _ in 0..10 {
        let lock = subject.lock(&key, subject.long());
        let token = grant(&lock).await;
        release(&lock).await;
        if token.is_none_or(|token| token.as_u64() >= 10) {
            break;
        }
    }

    for mode in subject.modes() {
        let before = subject.lock_in(mode, &key, subject.long());
        let old = grant(&before)
            .await
            .expect("a provider that supports revocation should issue fencing tokens");
        release(&before).await;
        let stuck = subject.lock_in(mode, &key, subject.long());
        let token = grant(&stuck).await.unwrap();

        // Neither an earlier nor a later token ends the grant, nor one that looks like its own.
        let next = FencingToken::new(token.as_u64() + 1).unwrap();
        for wrong in [old, next].into_iter().chain(lookalikes(token)) {
            let ended = revoke(subject, &stuck, wrong).await;
            assert!(
                !ended,
                "guarantee A1: no holder of {key} has the token {wrong}, but revoking it returned \
                 `true`"
            );
        }
        expect_same(&stuck, Some(token)).await;

        let ended = revoke(subject, &stuck, token).await;
        assert!(
            ended,
            "guarantee A1: the holder of {key} has the token {token}, but revoking it returned \
             `false`"
        );
        expect_lost(&stuck).await;

        // A late revocation does not affect the next holder.
        let successor = subject.lock(&key, subject.long());
        let successor_token = grant(&successor).await;
        for late in [old, token] {
            let ended = revoke(subject, &stuck, late).await;
            assert!(
                !ended,
                "guarantee A1: {key} has a new holder, but revoking the stale token {late} \
                 returned `true`"
            );
        }
        expect_not_held(&stuck).await;
        expect_same(&successor, successor_token).await;
        release(&successor).await;
    }
}

/// A request that the revoked holder still had in flight cannot reacquire the key.
pub(crate) async fn a1_u1_a_revoked_owner_can_never_acquire(subject: &Subject) {
    if subject.lacks(Capability::Revoke) {
        return;
    }
    for mode in subject.modes() {
        let lock = subject.lock_in(mode, &subject.key("k"), subject.long());
        let token = grant(&lock).await.unwrap();
        assert!(
            revoke(subject, &lock, token).await,
            "guarantee A1: {lock} holds the key with {token}, but revoking it returned `false`"
        );
        expect_undone(&lock).await;
    }
}

/// Revoking one reader or permit does not affect the others.
pub(crate) async fn a1_m2_a_revocation_leaves_other_holders_alone(subject: &Subject) {
    if subject.lacks(Capability::Revoke) {
        return;
    }
    let shared_modes: Vec<_> =
        subject.modes().into_iter().filter(|mode| *mode != Mode::Exclusive).collect();
    if shared_modes.is_empty() {
        return subject.unsupported("no two owners can hold a key of this provider");
    }

    for mode in shared_modes {
        let key = subject.key(&mode.to_string());
        let locks = [(); 2].map(|()| subject.lock_in(mode, &key, subject.long()));
        let tokens = [grant(&locks[0]).await, grant(&locks[1]).await];
        if tokens[0] == tokens[1] {
            return subject
                .skip(SkipKind::Inconclusive, "readers on a quorum can have the same token");
        }

        assert!(
            revoke(subject, &locks[0], tokens[0].unwrap()).await,
            "guarantee A1: revoking a current holder should return `true`"
        );
        expect_lost(&locks[0]).await;
        expect_same(&locks[1], tokens[1]).await;
    }
}

/// A revoked key goes immediately to the head of the queue.
pub(crate) async fn a1_m3_a_revoked_key_goes_to_the_head_of_the_queue(subject: &Subject) {
    if subject.lacks(Capability::Revoke) || subject.lacks(Capability::Queue) {
        return;
    }
    let key = subject.key("k");
    let stuck = subject.lock(&key, subject.long());
    let token = grant(&stuck).await.unwrap();
    let mut waiter = Queued::join(subject.lock(&key, subject.long())).await;
    assert!(
        revoke(subject, &stuck, token).await,
        "guarantee A1: {stuck} holds the key, but revoking it returned `false`"
    );
    expect_held(&subject.lock(&key, subject.long())).await;
    waiter.await_grant(subject).await;
    release(&waiter.lock).await;
}

/// A holder detects the revocation at its next renewal.
pub(crate) async fn a1_g2_a_revoked_holder_learns_of_its_loss(subject: &Subject) {
    if subject.lacks(Capability::Revoke) {
        return;
    }

    let client = subject.client();
    let key = subject.key("k");
    let guard = client.lock(&key).ttl(subject.units(6)).acquire().await.unwrap();
    let token = guard.fencing_token().unwrap();

    assert!(
        client.revoke(&key, token).await.unwrap(),
        "guarantee A1: revoking the guard's token should return `true`"
    );
    let loss = guard.lost().await;
    let is_not_yours = matches!(loss, Some(Loss::NotYours));
    assert!(
        is_not_yours,
        "guarantee A1: the next renewal should report the loss as `NotYours`, but got {loss:?}"
    );

    let error = guard.release().await.unwrap_err();
    assert!(
        error.is_lost(),
        "guarantee A1: releasing a revoked lock should fail with `Lost`, but got {error:?}"
    );
}

/// A revocation that races with the holder's release and the next acquisition never hits the
/// successor.
pub(crate) async fn a1_e3_a_late_revocation_never_hits_a_successor(subject: &Subject) {
    if subject.lacks(Capability::Revoke) {
        return;
    }

    let key = subject.key("k");
    let provider = subject.provider().as_revoke().expect("the provider should support revocation");
    for _ in 0..50 {
        let first = subject.lock(&key, subject.long());
        let second = subject.lock(&key, subject.long());
        let token = grant(&first).await.unwrap();

        let succeed = async {
            let _ = first.release().await.unwrap();
            grant(&second).await
        };
        let revoke = subject.resends().send(|| provider.revoke(&key, token));
        let (revoked, token) = tokio::join!(revoke, succeed);

        let _: Release = revoked.unwrap();
        expect_same(&second, token).await;
        release(&second).await;
    }
}

/// A provider that cannot list or revoke returns `Unsupported`.
pub(crate) async fn w3_bl38_listing_and_revoking_are_refused_where_they_are_missing(
    subject: &Subject,
) {
    let client = subject.client();
    let key = subject.key("k");
    let token = FencingToken::new(1).unwrap();
    let listed = client.list(key.as_str()).next_page().await.map(drop);
    let revoked = client.revoke(&key, token).await;

    for (capability, response) in
        [(Capability::List, listed), (Capability::Revoke, revoked.map(drop))]
    {
        match response {
            Ok(()) => assert!(
                subject.has(capability),
                "guarantee W3: the provider does not declare {capability}, but the call succeeded"
            ),
            Err(error) => assert!(
                !subject.has(capability)
                    && error.is_unsupported()
                    && error.to_string().contains(&capability.to_string()),
                "guarantee W3: expected an `Unsupported` error that names `{capability}`, but got \
                 {error:?}"
            ),
        }
    }
}
