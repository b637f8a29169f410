//! Reporting the loss of a lock (G2), and surviving failed renewals (G3).

use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Ttl};
use lock_core::loss::Loss;
use lock_core::{Capability, ErrorKind, LockGuard};
use lock_memory::{Fault, Verb};

use crate::cases::support::check::{assert_grows, assert_kind};
use crate::cases::support::{elapsed, expect_same, grant, release};
use crate::subject::Subject;

/// Without renewal, the loss is reported before the deadline, which in turn comes before the TTL
/// runs out.
pub(crate) async fn g2_a_lease_that_is_not_renewed_is_reported_lost_in_time(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let ttl = subject.units(2);

    let before = subject.clock().now();
    let guard = client.lock(&key).ttl(ttl).no_renewal().acquire().await.unwrap();
    let deadline = guard.held_until().unwrap();
    let granted = subject.clock().now();
    let counts_from_request = deadline < granted.after(ttl);
    assert!(
        counts_from_request,
        "guarantee G1: a lease should count from before its request, but the guard relies on it \
         until {deadline:?}"
    );

    let loss = guard.lost().await;
    let has_expired = matches!(loss, Some(Loss::Expired { cause: None, .. }));
    assert!(
        has_expired,
        "guarantee G2: a lease that is not renewed should be lost with `Expired`, but got {loss:?}"
    );
    if subject.is_exact() {
        let reported = subject.clock().now();
        let in_time = deadline.since(reported) >= ttl / 20;
        let not_early = elapsed(subject.clock(), before) >= ttl * 4 / 5;
        assert!(
            in_time && not_early,
            "guarantee G2: the loss should be reported shortly before {deadline:?}, but was \
             reported at {reported:?}"
        );
    }

    assert!(
        !guard.is_held(),
        "guarantee G2: a lost lock should not be reported as held, but got {guard:?}"
    );
    let error = guard.check(Duration::ZERO).unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "the loss was reported");
}

/// Once a lock is lost, every later call reports it immediately.
pub(crate) async fn g2_bw9_a_late_subscriber_learns_of_the_loss(subject: &Subject) {
    let client = subject.client();
    let guard =
        client.lock(subject.key("k")).ttl(subject.units(1)).no_renewal().acquire().await.unwrap();
    subject.pass(subject.units(3)).await;

    for _ in 0..3 {
        let now = subject.clock().now();
        let loss = guard.lost().await;
        let took = elapsed(subject.clock(), now);
        let is_immediate = loss.is_some() && (!subject.is_exact() || took.is_zero());
        assert!(
            is_immediate,
            "guarantee G2: a late caller should be told of the loss immediately, but got {loss:?} \
             after {took:?}"
        );
    }

    let is_cancelled = guard.cancellation_token().is_cancelled();
    assert!(
        is_cancelled,
        "guarantee G2: the cancellation token of a lost lock should be cancelled"
    );

    let risk = guard.lease().at_risk().await;
    assert!(
        risk.is_none(),
        "guarantee G2: a lost lock should no longer be reported as at risk, but got {risk:?}"
    );
}

/// A release is not reported as a loss, and it wakes the tasks that are waiting for one.
pub(crate) async fn g2_bw7_a_release_is_no_loss(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let guard = client.lock(&key).acquire().await.unwrap();
    let lease = guard.lease();
    let token = guard.cancellation_token();

    let waiting = {
        let lease = guard.lease();
        tokio::spawn(async move { lease.lost().await })
    };
    tokio::task::yield_now().await;

    guard.release().await.unwrap();
    let reported = [waiting.await.unwrap(), lease.lost().await];
    assert!(
        reported.iter().all(Option::is_none),
        "guarantee G2: a release should not be reported as a loss, but got {reported:?}"
    );
    assert!(
        !lease.is_held(),
        "guarantee G4: a released lock should not be reported as held, but got {lease:?}"
    );

    subject.pass(subject.units(1)).await;
    assert!(
        !token.is_cancelled(),
        "guarantee G2: a release should not trigger the cancellation token"
    );
}

/// Once the backend reports that another owner has the lock, it is lost permanently.
pub(crate) async fn g2_bw8_a_stolen_lock_is_lost_at_the_next_renewal(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let ttl = subject.units(6);
    let guard = client.lock(&key).ttl(ttl).acquire().await.unwrap();
    let guard_token = guard.fencing_token();

    // A process that knows the owner token can release without the guard.
    let claim = Claim::new(key.clone(), *guard.owner_token(), Ttl::new(ttl).unwrap());
    release(&subject.bind(claim)).await;
    let thief = subject.lock(&key, subject.long());
    let thief_token = grant(&thief).await;
    assert_grows(guard_token, thief_token);

    let loss = guard.lost().await;
    let is_expected_loss =
        matches!(loss, Some(Loss::NotYours)) || loss.is_some() && !subject.is_exact();
    assert!(
        is_expected_loss,
        "guarantee G2: the loss should be reported as `NotYours`, but got {loss:?}"
    );

    let error = guard.renew_to(subject.long()).await.unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "a lost lock stays lost");
    drop(guard);
    expect_same(&thief, thief_token).await;
}

/// A lock that was released and reacquired is a different lock, even under the same owner token, so
/// the original guard has lost it.
pub(crate) async fn g2_bw6_a_lock_that_was_taken_again_in_between_is_lost(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }

    let client = subject.client();
    let key = subject.key("k");
    let ttl = subject.units(6);
    let guard = client.lock(&key).ttl(ttl).acquire().await.unwrap();

    // Without the guard's knowledge, release the lock, let another owner hold it, and take it back
    // with the same owner token.
    let ttl = Ttl::new(subject.long()).unwrap();
    let lock = subject.bind(Claim::new(key.clone(), *guard.owner_token(), ttl));
    release(&lock).await;
    let between = subject.lock(&key, subject.long());
    grant(&between).await;
    release(&between).await;
    if lock.try_acquire().await.unwrap() == Attempt::Undone {
        return subject.unsupported("the store remembers every owner that has released");
    }

    let loss = guard.lost().await;
    let is_expected_loss =
        matches!(loss, Some(Loss::NotYours)) || loss.is_some() && !subject.is_exact();
    assert!(
        is_expected_loss,
        "guarantee G2: the loss should be reported as `NotYours`, but got {loss:?}"
    );
}

/// A loss triggers the cancellation token, for both early and late subscribers.
pub(crate) async fn g2_the_cancellation_token_fires_on_loss_alone(subject: &Subject) {
    let client = subject.client();
    let guard =
        client.lock(subject.key("k")).ttl(subject.units(1)).no_renewal().acquire().await.unwrap();
    let token = guard.cancellation_token();
    let early = token.is_cancelled() && subject.is_exact();
    assert!(!early, "guarantee G2: the cancellation token was cancelled before the lock was lost");
    token.cancelled().await;
    let loss = guard.lost().await;
    assert!(
        loss.is_some(),
        "guarantee G2: the cancellation token was cancelled, but no loss was reported"
    );
}

async fn renewed_guard(subject: &Subject, client: &lock_core::LockClient) -> LockGuard {
    let ttl = subject.units(12);
    client.lock(subject.key("k")).ttl(ttl).acquire().await.unwrap()
}

/// Temporary renewal failures are reported as a risk, and the lock survives them.
pub(crate) async fn g3_bw1_renewals_that_fail_for_a_while_are_survived(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let guard = renewed_guard(subject, &client).await;

    faults.next(Verb::Renew, 2, Fault::unavailable());
    let risk =
        guard.at_risk().await.expect("guarantee G3: failed renewals should be reported as a risk");
    let reports_failure = risk.failures >= 1 && risk.cause.is_unavailable();
    assert!(
        reports_failure,
        "guarantee G3: the risk should report an `Unavailable` failure, but got {risk:?}"
    );
    assert!(
        guard.is_held(),
        "guarantee G3: a lock at risk should still be held, but got {guard:?}"
    );

    subject.until("renewals have resumed", || faults.count(Verb::Renew) >= 4).await;
    guard
        .check(subject.units(1))
        .expect("guarantee G3: the lock should be valid after renewals resume");
    guard.release().await.unwrap();
}

/// If the backend stays unreachable, the lock is reported lost at the safety margin: after it was
/// at risk and before its deadline.
pub(crate) async fn g2_bw2_an_unreachable_backend_is_a_loss_at_the_margin(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let guard = renewed_guard(subject, &client).await;

    faults.next(Verb::Renew, 100_000, Fault::unavailable());
    let deadline = guard.held_until().unwrap();
    guard.at_risk().await.expect("guarantee G2: a risk should be reported before the loss");
    let loss = guard.lost().await;
    let expired_with_cause =
        matches!(&loss, Some(Loss::Expired { cause: Some(cause), .. }) if cause.is_unavailable());
    assert!(
        expired_with_cause,
        "guarantee G2: the loss should be `Expired` with the renewal failure as its cause, but \
         got {loss:?}"
    );

    if subject.is_exact() {
        let reported = subject.clock().now();
        let in_time = reported < deadline && reported > deadline.before(subject.units(3));
        assert!(
            in_time,
            "guarantee G2: the loss should be reported shortly before {deadline:?}, but was \
             reported at {reported:?}"
        );
    }

    let tries = faults.count(Verb::Renew);
    assert!(
        tries >= 3,
        "guarantee G3: a failing renewal should be retried, but was tried only {tries} times"
    );

    let error = guard.check(Duration::ZERO).unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "the loss was reported");
    let has_cause = std::error::Error::source(&error).is_some();
    assert!(has_cause, "guarantee W3: the error should have a source, but has none: {error:?}");
}

/// A single lost response does not lose the lock.
pub(crate) async fn g3_bw3_one_lost_answer_is_no_loss(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let guard = renewed_guard(subject, &client).await;
    faults.next(Verb::Renew, 1, Fault::LoseAnswer);
    subject.until("renewals have resumed", || faults.count(Verb::Renew) >= 3).await;
    assert!(
        guard.is_held(),
        "guarantee G3: the lock should survive one failed renewal, but got {guard:?}"
    );
    guard.release().await.unwrap();
}

/// A renewal that panics counts as failed. The process survives, and the next renewal still runs.
pub(crate) async fn g3_bw4_a_panicking_renewal_is_a_failure_not_the_end(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    // The lease is long, because a panic that prints a backtrace can take many seconds.
    let acquire = client.lock(subject.key("k")).ttl(subject.long()).renew_every(subject.units(4));
    let guard = acquire.acquire().await.unwrap();

    faults.next(Verb::Renew, 1, Fault::Panic);
    let risk = guard.at_risk().await.expect("guarantee G3: a panic should be reported as a risk");
    let mentions_panic = risk.cause.to_string().contains("panicked");
    assert!(
        mentions_panic,
        "guarantee G3: the risk should mention the panic, but got: {}",
        risk.cause
    );

    subject.until("renewals have resumed", || faults.count(Verb::Renew) >= 3).await;
    assert!(
        guard.is_held(),
        "guarantee G3: the lock should survive one failed renewal, but got {guard:?}"
    );
    guard.release().await.unwrap();
}

/// Renewing manually does not start a second renewal task.
pub(crate) async fn bw16_a_lock_has_one_renewal_task(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let ttl = subject.units(12);
    let acquire = client.lock(subject.key("k")).ttl(ttl).renew_every(subject.units(2));
    let guard = acquire.acquire().await.unwrap();

    for _ in 0..5 {
        guard.renew_to(ttl).await.unwrap();
    }
    let by_hand = faults.count(Verb::Renew);

    let started = subject.clock().now();
    subject.pass(subject.units(9)).await;
    let intervals =
        elapsed(subject.clock(), started).as_secs_f64() / subject.units(2).as_secs_f64();
    let renewals = (faults.count(Verb::Renew) - by_hand) as f64;

    assert!(
        (1.0..=intervals / 0.9 + 1.0).contains(&renewals),
        "guarantee W2: a lock should be renewed about once per interval, but got {renewals} \
         renewals in {intervals} intervals"
    );
    guard.release().await.unwrap();
}
