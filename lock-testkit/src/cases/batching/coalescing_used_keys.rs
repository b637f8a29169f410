//! Coalesced operations on keys with a past: expired leases and raised tokens (T4).

use lock_core::Capability;
use lock_core::backend::{BatchResponse, Mode, Ttl};

use super::batch_renewal::{key, lock};
use super::coalescing::{
    acquiring, expect_not_granted, expect_skipped, lacks_coalescing, owner, releasing, rival, send,
};
use crate::base::skip::SkipKind;
use crate::cases::leases::floor::above;
use crate::cases::ordering::queue::Queued;
use crate::cases::support::check::assert_grows;
use crate::cases::support::{grant, raise, release, renew_for, renew_with};
use crate::subject::Subject;

/// These skips are opt-in too, since the cases are newer than some stores' lists of pinned skips.
fn lacks(subject: &Subject, capability: Capability) -> bool {
    if lacks_coalescing(subject) {
        return true;
    }
    if !subject.has(capability) {
        subject.skip(SkipKind::OptIn, format!("the provider does not have {capability}"));
    }
    !subject.has(capability)
}

/// A batch that takes its tokens from the clock must not use one for a key that is ahead of it.
pub(crate) async fn t4_f1_a_batch_grants_above_a_raised_token(subject: &Subject) {
    if lacks(subject, Capability::FencingFloor) {
        return;
    }
    let holder = owner(subject, "k");
    let raised = above(grant(&holder).await, 60_000_000); // a minute ahead
    raise(&holder, raised).await;
    release(&holder).await;
    let next = rival(subject, &holder);
    let token = match send(subject, &[acquiring(&next)]).await {
        [Some(BatchResponse::Granted(grant))] => grant.fencing,
        _ => grant(&next).await,
    };
    assert_grows(Some(raised), token);
}

/// Confirming the release would hide the loss of the lock from its holder.
pub(crate) async fn t4_t1_a_batch_skips_the_release_of_an_expired_lease(subject: &Subject) {
    if lacks_coalescing(subject) {
        return;
    }
    let holder = lock(subject, Mode::Exclusive, &key(subject, "k"), subject.short());
    grant(&holder).await;
    subject.outlast(subject.short()).await;
    let [response] = send(subject, &[releasing(&holder)]).await;
    expect_skipped(&holder, response, "the lease has expired");
}

/// A key is held for as long as any of its readers' leases lasts.
pub(crate) async fn t4_m2_a_batch_sees_a_reader_behind_an_expired_one(subject: &Subject) {
    if lacks(subject, Capability::SharedLocks) {
        return;
    }
    let reader = |ttl| lock(subject, Mode::Shared, &key(subject, "k"), ttl);
    let first = reader(subject.units(4));
    let second = reader(subject.long());
    grant(&first).await;
    let token = grant(&second).await;
    subject.outlast(subject.units(4)).await;
    let writer = rival(subject, &second);
    let [response] = send(subject, &[acquiring(&writer)]).await;
    expect_not_granted(&writer, response);
    renew_with(&second, token).await;
}

/// Nothing has granted the key to the head of the queue yet, since no request saw the expiry.
pub(crate) async fn t4_m3_a_batch_leaves_an_expired_key_to_the_queue(subject: &Subject) {
    if lacks(subject, Capability::Queue) {
        return;
    }
    let holder = owner(subject, "k");
    grant(&holder).await;
    let _waiter = Queued::join(rival(subject, &holder)).await;
    let short = Ttl::new(subject.short()).unwrap();
    renew_for(&holder, short).await;
    subject.outlast(subject.short()).await;
    let newcomer = rival(subject, &holder);
    let [response] = send(subject, &[acquiring(&newcomer)]).await;
    expect_not_granted(&newcomer, response);
}
