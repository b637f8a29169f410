//! Raising fencing tokens, which lets the nodes of a quorum agree on one (F1, Q1).

use lock_core::{Capability, Error, FencingToken};

use crate::cases::support::check::assert_grows;
use crate::cases::support::{
    expect_holder, expect_not_raised, expect_same, grant, grant_above, raise, release, renew_with,
};
use crate::subject::Subject;

pub(in crate::cases) fn above(token: Option<FencingToken>, steps: u64) -> FencingToken {
    FencingToken::new(token.unwrap().as_u64() + steps).unwrap()
}

/// A new grant's token is at least the requested floor, and repeating the attempt does not change
/// it.
pub(crate) async fn f1_q1_a_grant_heeds_the_floor_of_its_claim(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    let floor = above(grant(&first).await, 100_000); // a tenth of a second ahead
    release(&first).await;

    let claim = subject.claim(&key, subject.long());
    let lock = subject.bind(claim.clone());
    let token = grant_above(&lock, floor).await;
    assert!(
        token >= Some(floor),
        "guarantee Q1: {lock} should get a token of at least {floor:?}, but got {token:?}"
    );

    let higher = above(token, 100_000);
    let again = lock.another();
    let repeated = grant_above(&again, higher).await;
    assert!(
        repeated == token,
        "guarantee Q1: a floor should apply only to new grants, but it changed {token:?} to \
         {repeated:?}"
    );

    release(&lock).await;
    let next = grant(&subject.lock(&key, subject.long())).await;
    assert_grows(token, next);
}

/// The holder can raise its token. Later responses report the raised token, and the next grant gets
/// a greater one.
pub(crate) async fn f1_q1_a_holder_raises_its_token(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    // Far enough ahead that a clock-based token cannot catch up during the case.
    let higher = above(grant(&lock).await, 60_000_000);
    for _ in 0..2 {
        raise(&lock, higher).await;
    }

    renew_with(&lock, Some(higher)).await;
    expect_same(&lock, Some(higher)).await;
    if subject.has(Capability::Inspect) {
        let shown = expect_holder(&lock).await.fencing();
        assert!(
            shown == Some(higher),
            "guarantee I1: {lock} raised its token to {higher:?}, but inspection reported \
             {shown:?}"
        );
    }

    release(&lock).await;
    let next = grant(&subject.lock(&key, subject.long())).await;
    assert_grows(Some(higher), next);
}

/// Raising neither lowers a token nor changes the remaining time.
pub(crate) async fn f1_t2_q1_raising_changes_nothing_else(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    // Use the key once, so that the next token is greater than 1.
    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    grant(&first).await;
    release(&first).await;
    let lock = subject.lock(&key, subject.units(2));
    let token = grant(&lock).await;

    let smaller = FencingToken::new(1).unwrap();
    let current = lock.raise(smaller).await.unwrap();
    assert!(
        current == token,
        "guarantee Q1: raising to {smaller:?} should keep {token:?}, but got {current:?}"
    );
    expect_same(&lock, token).await;

    // A raise halfway through the lease does not extend it.
    subject.pass(subject.units(1)).await;
    lock.raise(above(token, 7)).await.unwrap();
    // The lease may have expired even earlier if the machine stalled.
    subject.outlast(subject.units(1)).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A raise that would leave no room for the next token is rejected and changes nothing.
pub(crate) async fn f1_q1_no_token_is_raised_beyond_the_largest(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    let key = subject.key("k");
    let other = subject.key("other");
    let lock = subject.lock(&key, subject.long());
    let token = grant(&lock).await;

    for beyond in [i64::MAX.unsigned_abs(), FencingToken::MAX_RAISE.as_u64() + 1] {
        let rejected = lock.raise(FencingToken::new(beyond).unwrap()).await;
        assert!(
            rejected.as_ref().is_err_and(Error::is_invalid),
            "guarantee Q1: raising to {beyond} leaves no room for the next token and should be \
             rejected as invalid, but got {rejected:?}"
        );
    }

    expect_same(&lock, token).await;
    release(&lock).await;
    let next = grant(&subject.lock(&key, subject.long())).await;
    assert!(
        next > token && next < Some(FencingToken::MAX_RAISE),
        "guarantee F1: the token after {token:?} should be slightly greater, but got {next:?}"
    );
    grant(&subject.lock(&other, subject.long())).await;
}

/// Only the current holder can raise a token, and only until its lease expires or is released.
pub(crate) async fn e3_q1_only_a_holder_can_raise(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.units(4));
    let token = grant(&lock).await;
    let stranger = subject.lock(&key, subject.long());
    expect_not_raised(&stranger, above(token, 9)).await;
    expect_same(&lock, token).await;
    subject.expire(&key, subject.units(4)).await;
    expect_not_raised(&lock, above(token, 9)).await;
    grant(&stranger).await;
    release(&stranger).await;
    expect_not_raised(&stranger, above(token, 9)).await;
}
