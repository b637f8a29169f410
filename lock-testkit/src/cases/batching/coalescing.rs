//! Coalescing: many acquisitions and releases in one request (T4).

use std::collections::BTreeMap;

use lock_core::backend::{BatchOperation, BatchResponse, MAX_BATCH, Mode, Ttl};
use lock_core::{Capability, FencingToken, Metadata};

use super::batch_renewal::{bind, key, lock};
use crate::base::skip::SkipKind;
use crate::cases::ordering::queue::Queued;
use crate::cases::support::check::assert_grows;
use crate::cases::support::{
    expect_held, expect_holder, expect_lost, expect_not_held, grant, release, renew_for, renew_with,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// The skip is opt-in, so that stores without the trait need not list these cases in their pins.
pub(in crate::cases) fn lacks_coalescing(subject: &Subject) -> bool {
    let lacks = subject.provider().as_batch().is_none();
    if lacks {
        subject.skip(SkipKind::OptIn, "the provider does not acquire and release in batches");
    }
    lacks
}

pub(in crate::cases) fn owner(subject: &Subject, name: impl std::fmt::Display) -> Handle {
    lock(subject, Mode::Exclusive, &key(subject, name), subject.long())
}

/// Returns a fresh owner for the same key.
pub(in crate::cases) fn rival(subject: &Subject, of: &Handle) -> Handle {
    subject.lock(of.claim().key(), subject.long())
}

pub(in crate::cases) fn acquiring(lock: &Handle) -> BatchOperation {
    BatchOperation::Acquire(lock.claim().clone())
}

pub(in crate::cases) fn releasing(lock: &Handle) -> BatchOperation {
    BatchOperation::Release(lock.claim().clone())
}

/// Sends one batch per group, and returns the responses in the order of the operations.
pub(in crate::cases) async fn send<const N: usize>(
    subject: &Subject,
    all: &[BatchOperation; N],
) -> [Option<BatchResponse>; N] {
    let batches = subject.provider().as_batch().expect("the provider should support batches");
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (index, operation) in all.iter().enumerate() {
        groups.entry(batches.group(operation.claim().key())).or_default().push(index);
    }

    let mut responses = [None; N];
    for indices in groups.into_values() {
        let batch: Vec<_> = indices.iter().map(|index| all[*index].clone()).collect();
        let results = subject.resends().send(|| batches.apply_batch(&batch)).await.unwrap();
        assert_eq!(
            results.len(),
            batch.len(),
            "guarantee T4: a batch should return one result per operation"
        );
        for (index, result) in indices.into_iter().zip(results) {
            responses[index] = result;
        }
    }
    responses
}

#[track_caller]
fn expect_granted(lock: &Handle, response: Option<BatchResponse>) -> Option<FencingToken> {
    match response {
        Some(BatchResponse::Granted(grant)) => grant.fencing,
        other => lock.failure().of("a grant in the batch, because the key is free", other),
    }
}

#[track_caller]
fn expect_released(lock: &Handle, response: Option<BatchResponse>) {
    if response != Some(BatchResponse::Released) {
        lock.failure().of("`Released` in the batch, because this owner holds the key", response);
    }
}

#[track_caller]
pub(in crate::cases) fn expect_skipped(lock: &Handle, response: Option<BatchResponse>, why: &str) {
    if response.is_some() {
        lock.failure().of(&format!("the batch to skip the operation, because {why}"), response);
    }
}

#[track_caller]
pub(in crate::cases) fn expect_not_granted(lock: &Handle, response: Option<BatchResponse>) {
    if !matches!(response, None | Some(BatchResponse::Held(_))) {
        lock.failure().of("`Held` or a skip, because another owner holds the key", response);
    }
}

/// An operation in a full batch, with the token of the key's earlier grant, if it had one.
enum Member {
    AcquiresFree(Option<FencingToken>),
    AcquiresHeld(Handle, Option<FencingToken>),
    ReleasesOwn(Option<FencingToken>),
    ReleasesAnothers(Handle, Option<FencingToken>),
}

/// A full batch mixes acquisitions of new, released and held keys with releases by holders and
/// strangers. Each result must match what then is in the store.
pub(crate) async fn t4_e1_e3_f1_each_operation_of_a_batch_has_its_own_result(subject: &Subject) {
    if lacks_coalescing(subject) {
        return;
    }

    let modes = subject.modes();
    let mut members = Vec::new();
    for number in (0..MAX_BATCH).rev() {
        // A store that sends its keys as a list has to quote these characters.
        let own = owner(subject, format_args!("{number}, \"é\\'"));
        let other = lock(subject, modes[number % modes.len()], own.claim().key(), subject.long());
        let member = match number % 7 {
            0 | 4 => Member::AcquiresFree(None),
            1 => {
                let before = grant(&other).await;
                release(&other).await;
                Member::AcquiresFree(before)
            }
            2 => Member::AcquiresHeld(other.clone(), grant(&other).await),
            3 => Member::ReleasesAnothers(other.clone(), grant(&other).await),
            _ => Member::ReleasesOwn(grant(&own).await),
        };
        members.push((own, member));
    }

    let batch: [_; MAX_BATCH] = std::array::from_fn(|index| match &members[index] {
        (own, Member::AcquiresFree(_) | Member::AcquiresHeld(..)) => acquiring(own),
        (own, _) => releasing(own),
    });

    for ((own, member), response) in members.into_iter().zip(send(subject, &batch).await) {
        match member {
            Member::AcquiresFree(before) => {
                let token = expect_granted(&own, response);
                assert_grows(before, token);
                expect_held(&rival(subject, &own)).await;
                renew_with(&own, token).await;
                release(&own).await;
                assert_grows(token, grant(&rival(subject, &own)).await);
            }
            Member::AcquiresHeld(holder, token) => {
                expect_not_granted(&own, response);
                if let Some(BatchResponse::Held(busy)) = response {
                    subject.assert_remaining(busy.remaining, subject.long());
                }
                renew_with(&holder, token).await;
            }
            Member::ReleasesOwn(token) => {
                expect_released(&own, response);
                assert_grows(token, grant(&rival(subject, &own)).await);
            }
            Member::ReleasesAnothers(holder, token) => {
                expect_skipped(&own, response, "this owner does not hold the key");
                renew_with(&holder, token).await;
            }
        }
    }
}

/// Each grant gets its own TTL and metadata, and a copy of the batch shortens no renewed lease.
pub(crate) async fn t4_t1_each_grant_of_a_batch_gets_its_own_lease(subject: &Subject) {
    if lacks_coalescing(subject) {
        return;
    }

    let short = subject.units(4);
    let long = subject.long();
    let locks = [("renewed", short), ("long", long), ("short", short)].map(|(name, ttl)| {
        let text = if subject.has(Capability::Metadata) { name } else { "" };
        let claim = subject.claim(&key(subject, name), ttl);
        bind(subject, claim.with_metadata(Metadata::try_from(text).unwrap()))
    });

    let batch = locks.each_ref().map(acquiring);
    let before = subject.clock().now();
    for (lock, response) in locks.iter().zip(send(subject, &batch).await) {
        expect_granted(lock, response);
        if subject.has(Capability::Inspect) {
            assert_eq!(
                expect_holder(lock).await.metadata(),
                lock.claim().metadata(),
                "guarantee T4: a grant in a batch should store the metadata of its own claim"
            );
        }
    }

    // Extend one lease, and then repeat the batch that granted it with the short TTL.
    let [renewed, lasting, ending] = &locks;
    renew_for(renewed, Ttl::new(long).unwrap()).await;
    send(subject, &batch).await;

    let free_after =
        subject.until_free(ending.claim().key(), subject.units(20)).await.since(before);
    assert!(
        free_after >= short - short / 100,
        "guarantee T1: a lease granted for {short:?} in a batch was free after {free_after:?}"
    );
    subject.outlast(subject.short()).await;
    expect_held(&rival(subject, renewed)).await;
    expect_held(&rival(subject, lasting)).await;
}

/// A copy of a batch that arrives after its commit issues no new token and frees no later holder.
pub(crate) async fn t4_e2_e3_a_repeated_batch_changes_nothing(subject: &Subject) {
    if lacks_coalescing(subject) {
        return;
    }
    let [acquired, released] = ["acquired", "released"].map(|name| owner(subject, name));
    grant(&released).await;
    let batch = [acquiring(&acquired), releasing(&released)];
    let [first, second] = send(subject, &batch).await;
    let token = expect_granted(&acquired, first);
    expect_released(&released, second);
    let successor = rival(subject, &released);
    let successors_token = grant(&successor).await;

    let [again, second] = send(subject, &batch).await;
    if again.is_some() && again != first {
        acquired.failure().of("the same grant or a skip, because the batch is a copy", again);
    }
    expect_skipped(&released, second, "this owner has already released the key");
    renew_with(&acquired, token).await;
    renew_with(&successor, successors_token).await;
}

/// A batch that arrives after one of its members was undone grants only the others.
pub(crate) async fn t4_u1_a_late_batch_does_not_grant_an_undone_member(subject: &Subject) {
    if lacks_coalescing(subject) || subject.is_too_slow_for_tombstones() {
        return;
    }

    let [before, new, used, after] = ["a", "new", "used", "z"].map(|name| owner(subject, name));
    grant(&used).await;
    release(&used).await;
    let _ = used.release().await.unwrap();
    expect_not_held(&new).await;

    let [first, second, third, last] =
        send(subject, &[&before, &new, &used, &after].map(acquiring)).await;
    expect_granted(&before, first);
    expect_granted(&after, last);
    for (undone, response) in [(new, second), (used, third)] {
        expect_skipped(&undone, response, "this owner was undone");
        grant(&rival(subject, &undone)).await;
    }
}

/// Operations on one key behave as if they ran in order. The store may skip all but the first.
pub(crate) async fn t4_e1_a_key_can_appear_twice_in_a_batch(subject: &Subject) {
    if lacks_coalescing(subject) {
        return;
    }

    let [winner, twice, brief, leaving, slow] =
        ["a", "b", "c", "d", "e"].map(|name| owner(subject, name));
    let loser = rival(subject, &winner);
    let next = rival(subject, &leaving);
    let early = rival(subject, &slow);
    grant(&twice).await;
    grant(&slow).await;
    let before = grant(&leaving).await;

    let batch = [
        acquiring(&winner),
        releasing(&twice),
        acquiring(&brief),
        releasing(&leaving),
        acquiring(&early),
        acquiring(&loser),
        releasing(&twice),
        releasing(&brief),
        acquiring(&next),
        releasing(&slow),
    ];

    // Each response is named after its key and its position among that key's operations.
    let [a1, b1, c1, d1, e1, a2, b2, c2, d2, _] = send(subject, &batch).await;

    expect_not_granted(&early, e1);
    expect_not_granted(&loser, a2);
    renew_with(&winner, expect_granted(&winner, a1)).await;

    expect_released(&twice, b1);
    expect_skipped(&twice, b2, "this owner has already released the key");

    let token = expect_granted(&brief, c1);
    if c2.is_none() {
        renew_with(&brief, token).await;
    } else {
        expect_released(&brief, c2);
        expect_lost(&brief).await;
    }

    expect_released(&leaving, d1);
    if d2.is_none() {
        grant(&rival(subject, &next)).await;
    } else {
        let token = expect_granted(&next, d2);
        assert_grows(before, token);
        renew_with(&next, token).await;
    }
}

/// A release in a batch either serves the queue or is skipped, and no acquisition jumps the queue.
pub(crate) async fn t4_m3_a_batch_respects_the_queue(subject: &Subject) {
    if lacks_coalescing(subject) || subject.lacks(Capability::Queue) {
        return;
    }
    let holder = owner(subject, "k");
    grant(&holder).await;
    let mut waiter = Queued::join(rival(subject, &holder)).await;
    match send(subject, &[releasing(&holder)]).await {
        [None] => release(&holder).await,
        [response] => expect_released(&holder, response),
    }
    let newcomer = rival(subject, &holder);
    let [response] = send(subject, &[acquiring(&newcomer)]).await;
    expect_not_granted(&newcomer, response);
    waiter.await_grant(subject).await;
}
