//! Batch renewal: many renewals in one request (T3).

use std::collections::BTreeMap;
use std::time::Duration;

use lock_core::LockKey;
use lock_core::backend::{Attempt, Claim, Grant, MAX_BATCH, Mode, Renewal, Ttl};

use crate::cases::support::{elapsed, expect_held, expect_lost, grant, release};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

fn lacks_batches(subject: &Subject) -> bool {
    let lacks = subject.provider().as_renew_batch().is_none();
    if lacks {
        subject.unsupported("the provider does not renew in batches");
    }
    lacks
}

/// Returns a key with a hash tag, so that Redis Cluster puts all of these keys in one group.
pub(in crate::cases) fn key(subject: &Subject, name: impl std::fmt::Display) -> LockKey {
    subject.key(&format!("{{batch}}{name}"))
}

/// Binds a claim to the provider that receives the batches, since a client also uses only one.
pub(in crate::cases) fn bind(subject: &Subject, claim: Claim) -> Handle {
    subject.bind_at(subject.provider(), claim)
}

pub(in crate::cases) fn lock(
    subject: &Subject,
    mode: Mode,
    key: &LockKey,
    ttl: Duration,
) -> Handle {
    bind(subject, subject.claim(key, ttl).with_mode(mode))
}

/// A claim in a batch, with its lock and the expected response.
#[derive(Clone)]
struct Expected {
    claim: Claim,
    lock: Handle,
    response: Option<Grant>,
}

/// Acquires the key, and returns a claim that renews it to `ttl` along with the grant.
async fn held(lock: &Handle, ttl: Duration) -> Expected {
    match lock.try_acquire().await.unwrap() {
        Attempt::Granted(grant) => Expected { response: Some(grant), ..not_held(lock, ttl) },
        other => lock.failure().of("a grant", other),
    }
}

fn not_held(lock: &Handle, ttl: Duration) -> Expected {
    let claim = lock.claim().clone().with_ttl(Ttl::new(ttl).unwrap());
    Expected { claim, lock: lock.clone(), response: None }
}

/// Sends one batch per group, and returns the responses in claim order.
async fn send(subject: &Subject, all: &[Expected]) -> Vec<Option<Grant>> {
    let batches =
        subject.provider().as_renew_batch().expect("the provider should support batch renewal");
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (index, Expected { claim, .. }) in all.iter().enumerate() {
        groups.entry(batches.group(claim.key())).or_default().push(index);
    }

    let mut responses = vec![None; all.len()];
    for indices in groups.into_values() {
        let claims: Vec<_> = indices.iter().map(|index| all[*index].claim.clone()).collect();
        let grants = subject.resends().send(|| batches.renew_batch(&claims)).await.unwrap();
        assert_eq!(
            grants.len(),
            claims.len(),
            "guarantee T3: a batch should return one result per claim"
        );
        for (index, grant) in indices.into_iter().zip(grants) {
            responses[index] = grant;
        }
    }
    responses
}

/// Sends a batch and checks the responses. A store may leave a held claim unconfirmed, as long as
/// it does not do so every time. Like `lock-core`, this then renews the claim individually, which
/// lets a quorum repair its nodes.
async fn expect_responses(subject: &Subject, all: &[Expected]) {
    for tries_left in (0..5).rev() {
        let responses = send(subject, all).await;
        let mut is_complete = true;
        for (index, (one, response)) in all.iter().zip(responses).enumerate() {
            let Expected { claim, lock, response: expected } = one;
            assert!(
                response == *expected || response.is_none() && tries_left > 0,
                "guarantee T3: claim {index} in a batch of {}, {claim:?}, should get \
                 {expected:?}, but got {response:?}",
                all.len()
            );

            if response != *expected {
                is_complete = false;
                // Use the original TTL, so that only a batch can set the new one.
                match lock.renew(lock.claim().ttl()).await.unwrap() {
                    Renewal::Renewed(grant) if Some(grant) == *expected => {}
                    other => lock.failure().of("a renewal of the existing grant", other),
                }
            }
        }

        if is_complete {
            return;
        }
        subject.pass(subject.short()).await;
    }
}

/// A full batch mixes holders in every mode with claims that were released or never granted.
pub(crate) async fn t3_each_claim_of_a_batch_has_its_own_answer(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }

    let modes = subject.modes();
    let ttl = subject.long();
    let mut all = Vec::new();
    for number in (0..MAX_BATCH).rev() {
        // A store that sends its keys as a list has to quote these characters.
        let key = key(subject, format_args!("{number}, \"é\\'"));
        let lock = lock(subject, modes[number % modes.len()], &key, ttl);
        all.push(match number % 7 {
            2 => not_held(&lock, ttl),
            3 => {
                grant(&lock).await;
                release(&lock).await;
                not_held(&lock, ttl)
            }
            _ => held(&lock, ttl).await,
        });
    }

    expect_responses(subject, &all).await;
    expect_responses(subject, &all[..1]).await;
}

/// A single batch extends one lease and shortens another, in every mode.
pub(crate) async fn t3_t2_each_lease_of_a_batch_gets_its_own_ttl(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }

    let short = subject.units(4);
    let long = subject.long();
    let mut all = Vec::new();
    for (number, mode) in subject.modes().into_iter().enumerate() {
        for (name, from, to) in [("shorter", long, short), ("longer", short, long)] {
            let key = key(subject, format_args!("{name}{number}"));
            all.push(held(&lock(subject, mode, &key, from), to).await);
        }
    }

    let before = subject.clock().now();
    expect_responses(subject, &all).await;

    // The claims alternate between shortened and extended leases.
    for Expected { claim: shorter, .. } in all.iter().step_by(2) {
        let free_after = subject.until_free(shorter.key(), subject.units(20)).await.since(before);
        let min = short - short / 100;
        assert!(
            free_after >= min,
            "guarantee T3: {shorter:?} should last for its renewed TTL, but the key was free \
             after {free_after:?}"
        );
    }

    // The extended leases outlive their original TTL.
    subject.outlast(subject.short()).await;
    for Expected { claim: longer, .. } in all.iter().skip(1).step_by(2) {
        expect_held(&subject.lock(longer.key(), long)).await;
    }
}

/// A batch renews nothing for a non-owner, for the holder in a different mode, or for the holder of
/// a different key.
pub(crate) async fn t3_e3_m4_a_batch_renews_only_for_the_holder(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }

    let ours = key(subject, "ours");
    let theirs = key(subject, "theirs");
    let long = subject.long();
    let holder = lock(subject, Mode::Exclusive, &theirs, subject.units(4));
    let elsewhere = held(&lock(subject, Mode::Exclusive, &ours, long), long).await;
    let holder_claim = held(&holder, long).await.claim;

    let rejected = |claim| not_held(&bind(subject, claim), long);
    let stranger = subject.claim(&theirs, long);
    let other_key_claim = elsewhere.claim.clone().with_key(theirs.clone());
    let mut all = vec![rejected(other_key_claim), elsewhere, rejected(stranger)];
    let other_modes = subject.modes().into_iter().filter(|mode| *mode != Mode::Exclusive);
    all.extend(other_modes.map(|mode| rejected(holder_claim.clone().with_mode(mode))));

    expect_responses(subject, &all).await;
    subject.until_free(&theirs, subject.units(20)).await;
}

/// Holders of the same key can be renewed together, without affecting a holder that is not in the
/// batch.
pub(crate) async fn t3_m2_holders_of_one_key_can_share_a_batch(subject: &Subject) {
    if lacks_batches(subject) || subject.lacks(lock_core::Capability::SharedLocks) {
        return;
    }
    let key = key(subject, "k");
    let short = subject.units(4);
    let long = subject.long();
    let [one, two, ending, lasting] =
        [short, short, short, long].map(|ttl| lock(subject, Mode::Shared, &key, ttl));
    let lasting = held(&lasting, long).await;
    grant(&ending).await;
    let mut all = vec![held(&one, long).await, held(&two, long).await];
    expect_responses(subject, &all).await;
    subject.outlast(short).await;
    all.extend([not_held(&ending, long), lasting]);
    expect_responses(subject, &all).await;
}

/// Duplicates of a batch that arrive after it committed neither accumulate time nor revive a
/// released or expired lease.
pub(crate) async fn t3_t2_a_repeated_batch_adds_nothing_and_brings_nothing_back(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }

    let ttl = subject.units(4);
    let [kept, released] =
        ["kept", "released"].map(|name| lock(subject, Mode::Exclusive, &key(subject, name), ttl));
    let mut all = [held(&kept, ttl).await, held(&released, ttl).await];
    for _ in 0..5 {
        expect_responses(subject, &all).await;
    }

    // A duplicate does not revive the released lease.
    release(&released).await;
    all[1].response = None;
    expect_responses(subject, &all).await;

    // The other lease ends after one TTL, however many duplicates have renewed it.
    subject.outlast(ttl).await;
    all[0].response = None;
    expect_responses(subject, &all).await;
    for Expected { claim, .. } in &all {
        grant(&subject.lock(claim.key(), ttl)).await;
    }
}

/// The key ends up free, whichever request arrives first.
pub(crate) async fn t3_bw5_a_batch_that_races_a_release_changes_nothing(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }
    let long = subject.long();
    let other = held(&lock(subject, Mode::Exclusive, &key(subject, "other"), long), long).await;
    for round in subject.rounds(20) {
        let lock = lock(subject, Mode::Exclusive, &key(subject, round), long);
        let all = [other.clone(), held(&lock, long).await];
        tokio::join!(send(subject, &all), release(&lock));
        expect_lost(&lock).await;
    }
}

/// When a client renews many locks in the background and loses one, that guard reports the loss and
/// the others outlive their TTL.
pub(crate) async fn t3_g2_one_loss_among_many_renewed_locks_is_reported(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }

    let locks = subject.client();
    let ttl = subject.units(6);
    let mut guards = Vec::new();
    for number in 0..24 {
        let request = locks.lock(key(subject, number)).ttl(ttl);
        guards.push(request.acquire().await.unwrap());
    }

    // Release one of the locks without its guard's knowledge.
    let evicted = guards.swap_remove(11);
    let began = subject.clock().now();
    let claim = Claim::new(evicted.key().clone(), *evicted.owner_token(), Ttl::new(ttl).unwrap());
    release(&subject.bind(claim)).await;

    subject.until("the holder detects the loss", || !evicted.is_held()).await;
    subject.outlast(ttl.saturating_sub(elapsed(subject.clock(), began))).await;
    for guard in guards {
        guard.release().await.unwrap();
    }
}
