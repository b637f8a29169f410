//! T3: many renewals in one request.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Grant, MAX_BATCH, Mode, Ttl};
use lock_core::{LockKey, OwnerToken};

use super::{elapsed, expect_held, expect_lost, grant, release};
use crate::Subject;
use crate::handle::Handle;

fn lacks_batches(subject: &Subject) -> bool {
    let lacks = subject.provider().as_renew_batch().is_none();
    if lacks {
        subject.not_shown("the provider does not renew in batches");
    }
    lacks
}

/// Names a key. The braces bring all of them into one group of a Redis Cluster.
fn key(subject: &Subject, name: impl std::fmt::Display) -> LockKey {
    subject.key(&format!("{{batch}}{name}"))
}

/// A claim of a batch, and the answer that it should get.
type Expected = (Claim, Option<Grant>);

/// Acquires the key. Returns the claim that renews it to `ttl`, with its grant.
async fn held(lock: &Handle, ttl: Duration) -> Expected {
    match lock.try_acquire().await.unwrap() {
        Attempt::Granted(grant) => (not_held(lock, ttl).0, Some(grant)),
        other => lock.failure().of("a grant", other),
    }
}

fn not_held(lock: &Handle, ttl: Duration) -> Expected {
    (lock.claim().clone().with_ttl(Ttl::new(ttl).unwrap()), None)
}

/// Sends one batch for each group, and returns the answers in the order of the claims.
async fn send(subject: &Subject, all: &[Expected]) -> Vec<Option<Grant>> {
    let batches = subject.provider().as_renew_batch().expect("the provider renews in batches");
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (place, (claim, _)) in all.iter().enumerate() {
        groups.entry(batches.group(claim.key())).or_default().push(place);
    }
    let mut answers = vec![None; all.len()];
    for places in groups.into_values() {
        let claims: Vec<_> = places.iter().map(|place| all[*place].0.clone()).collect();
        let grants = batches.renew_batch(&claims).await.unwrap();
        assert_eq!(grants.len(), claims.len(), "law T3: each claim should have one answer");
        places.into_iter().zip(grants).for_each(|(place, grant)| answers[place] = grant);
    }
    answers
}

/// Sends a batch, and checks its answers. A store may leave a held claim unconfirmed while earlier
/// requests are still at work, but not every time.
async fn expect_answers(subject: &Subject, all: &[Expected]) {
    for tries_left in (0..5).rev() {
        let (answers, mut is_complete) = (send(subject, all).await, true);
        for (place, ((claim, expected), answer)) in all.iter().zip(answers).enumerate() {
            is_complete &= answer == *expected;
            assert!(
                answer == *expected || answer.is_none() && tries_left > 0,
                "law T3: claim {place} of a batch of {}, {claim:?}, should get {expected:?}, but got {answer:?}",
                all.len()
            );
        }
        if is_complete {
            return;
        }
        subject.pass(subject.short()).await;
    }
}

/// A full batch has holders of every mode, claims that have released, and claims that never held.
pub async fn t3_each_claim_of_a_batch_has_its_own_answer(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }
    let (modes, ttl, mut all) = (subject.modes(), subject.long(), Vec::new());
    for number in (0..MAX_BATCH).rev() {
        // A store that writes its keys as a list has to quote these characters.
        let key = key(subject, format_args!("{number}, \"é\\'"));
        let lock = subject.lock_in(modes[number % modes.len()], &key, ttl);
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
    expect_answers(subject, &all).await;
    expect_answers(subject, &all[..1]).await;
}

/// One batch makes a lease longer and another one shorter, in every mode.
pub async fn t3_t2_each_lease_of_a_batch_gets_its_own_ttl(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }
    let (short, long, mut all) = (subject.units(4), subject.long(), Vec::new());
    for (number, mode) in subject.modes().into_iter().enumerate() {
        for (name, from, to) in [("shorter", long, short), ("longer", short, long)] {
            let key = key(subject, format_args!("{name}{number}"));
            all.push(held(&subject.lock_in(mode, &key, from), to).await);
        }
    }
    let before = subject.clock().now();
    expect_answers(subject, &all).await;
    for (shorter, _) in all.iter().step_by(2) {
        let free = subject.until_free(shorter.key(), subject.units(20)).await.since(before);
        let least = short - short / 100;
        assert!(free >= least, "law T3: {shorter:?} was renewed, but free after {free:?}");
    }
    subject.outlast(subject.short()).await;
    for (longer, _) in all.iter().skip(1).step_by(2) {
        expect_held(&subject.lock(longer.key(), long)).await;
    }
}

/// A stranger, the holder in another mode, and the holder of another key renew nothing.
pub async fn t3_e3_m4_a_batch_renews_only_for_the_holder(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }
    let (ours, theirs, long) = (key(subject, "ours"), key(subject, "theirs"), subject.long());
    let holder = subject.lock(&theirs, subject.units(4));
    let elsewhere = held(&subject.lock(&ours, long), long).await;
    let of_holder = held(&holder, long).await.0;
    let stranger = Claim::new(theirs.clone(), OwnerToken::mint().unwrap(), of_holder.ttl());
    let mut all =
        vec![(elsewhere.0.clone().with_key(theirs.clone()), None), elsewhere, (stranger, None)];
    let other_modes = subject.modes().into_iter().filter(|mode| *mode != Mode::Exclusive);
    all.extend(other_modes.map(|mode| (of_holder.clone().with_mode(mode), None)));
    expect_answers(subject, &all).await;
    subject.until_free(&theirs, subject.units(20)).await;
}

/// Holders of one key are renewed together. One that is not in the batch keeps its own lease.
pub async fn t3_m2_holders_of_one_key_can_share_a_batch(subject: &Subject) {
    if lacks_batches(subject) || subject.lacks(lock_core::Capability::SharedLocks) {
        return;
    }
    let (key, short, long) = (key(subject, "k"), subject.units(4), subject.long());
    let [one, two, ending, lasting] =
        [short, short, short, long].map(|ttl| subject.reader(&key, ttl));
    let lasting = held(&lasting, long).await;
    grant(&ending).await;
    let mut all = vec![held(&one, long).await, held(&two, long).await];
    expect_answers(subject, &all).await;
    subject.outlast(short).await;
    all.extend([not_held(&ending, long), lasting]);
    expect_answers(subject, &all).await;
}

/// Copies of a batch arrive after its commit. They add no time, and they bring back no lease that was
/// released or has ended.
pub async fn t3_t2_a_repeated_batch_adds_nothing_and_brings_nothing_back(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }
    let ttl = subject.units(4);
    let [kept, released] = ["kept", "released"].map(|name| subject.lock(&key(subject, name), ttl));
    let mut all = [held(&kept, ttl).await, held(&released, ttl).await];
    for _ in 0..5 {
        expect_answers(subject, &all).await;
    }
    release(&released).await;
    all[1].1 = None;
    expect_answers(subject, &all).await;
    subject.outlast(ttl).await;
    all[0].1 = None;
    expect_answers(subject, &all).await;
    for (claim, _) in &all {
        grant(&subject.lock(claim.key(), ttl)).await;
    }
}

/// Whichever comes first, the key is free afterwards.
pub async fn t3_bw5_a_batch_that_races_a_release_changes_nothing(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }
    let long = subject.long();
    let other = held(&subject.lock(&key(subject, "other"), long), long).await;
    for round in subject.rounds(20) {
        let lock = subject.lock(&key(subject, round), long);
        let all = [other.clone(), held(&lock, long).await];
        tokio::join!(send(subject, &all), release(&lock));
        expect_lost(&lock).await;
    }
}

/// A client renews many locks in the background. The one that has lost its key learns of it, and the
/// others outlive their ttl.
pub async fn t3_g2_one_loss_among_many_renewed_locks_is_reported(subject: &Subject) {
    if lacks_batches(subject) {
        return;
    }
    let (locks, ttl, mut guards) = (subject.client(), subject.units(6), Vec::new());
    for number in 0..24 {
        guards
            .push(locks.lock(key(subject, number)).ttl(ttl).auto_renew().acquire().await.unwrap());
    }
    let (robbed, began) = (guards.swap_remove(11), subject.clock().now());
    let claim = Claim::new(robbed.key().clone(), *robbed.owner_token(), Ttl::new(ttl).unwrap());
    release(&subject.bind(claim)).await;
    subject.until("the holder learns of its loss", || !robbed.is_held()).await;
    subject.outlast(ttl.saturating_sub(elapsed(subject.clock(), began))).await;
    for guard in guards {
        guard.release().await.unwrap();
    }
}
