//! Behaviour when connections are cut (W3, R-14, R-41).

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Attempt, Effect, Release, Renewal, Subscription, Transfer, Ttl};
use lock_core::clock::Moment;
use lock_core::{Capability, Error, Result};
use tokio::task::JoinHandle;

use crate::cases::support::{elapsed, expect_served, grant, release, served};
use crate::subject::Subject;
use crate::tracking::handle::Handle;
use crate::tracking::history::History;

/// Retries a request while the store is unavailable, and panics if it does not recover in time.
pub(in crate::cases) async fn retry_while_unavailable<T, F>(
    subject: &Subject,
    what: &str,
    mut request: impl FnMut() -> F,
) -> T
where
    F: Future<Output = Result<T>>,
{
    let clock = subject.clock();
    let deadline = clock.now().after(subject.units(20));

    loop {
        match request().await {
            Ok(response) => return response,
            Err(error) => {
                let can_retry = error.is_unavailable() && clock.now() < deadline;
                assert!(
                    can_retry,
                    "fault R-14: {what} should succeed after reconnecting, but failed with \
                     {error:?}"
                );
            }
        }
        subject.pass(Duration::from_millis(20)).await;
    }
}

/// Asserts a grant, retrying while the store is unavailable.
pub(in crate::cases) async fn grant_eventually(subject: &Subject, lock: &Handle) {
    let response = retry_while_unavailable(subject, "an attempt", || lock.try_acquire()).await;
    let granted = matches!(response, Attempt::Granted(_));
    assert!(granted, "guarantee E1: {lock} should be granted a free key, but got {response:?}");
}

/// Asserts that an error is `Unavailable` and has a source.
fn assert_unavailable(error: &Error, of: &str) {
    assert!(
        error.is_unavailable(),
        "guarantee W3: {of} on a broken connection should fail with `ErrorKind::Unavailable`, but \
         got {error:?}"
    );
    assert!(
        std::error::Error::source(error).is_some(),
        "guarantee W3: the error from {of} should have a source, but has none: {error:?}"
    );
}

/// Runs a request and cuts the connections while it is in flight.
///
/// Depending on the round, the cut comes either a few polls after the request is sent or a fraction
/// of the store's latency later, so that some responses are lost after the request has taken
/// effect. The request must not be resent, because the cases check the error of its first copy.
async fn cut_during<T: Send + 'static>(
    subject: &Subject,
    round: usize,
    request: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let cut = subject.cut().expect("the case should have checked for the hook");
    let running: JoinHandle<_> = tokio::spawn(request);

    let clock = subject.clock();
    let sent = subject.clock().now();
    let eighths = u32::try_from(round / 2 % 10).unwrap_or_default() + 1;
    let delay = subject.latency() * eighths / 8;
    if round.is_multiple_of(2) || delay.is_zero() {
        for _ in 0..round / 2 % 6 {
            tokio::task::yield_now().await;
        }
    } else if subject.is_virtual() {
        subject.pass(delay).await;
    } else {
        // Timers are too coarse for a store that responds within a millisecond.
        while elapsed(clock, sent) < delay {
            tokio::task::yield_now().await;
        }
    }

    cut.call(()).await;
    let timeout = subject.clock().sleep(subject.units(20));
    tokio::select! {
        response = running => response.unwrap(),
        () = timeout => panic!(
            "fault R-14: a request should finish soon after its connection is cut, but it was \
             still pending after {:?}",
            subject.units(20)
        ),
    }
}

/// Returns whether to run another round. It takes many, because a cut lands at an unpredictable
/// point in the request.
fn needs_another_round(subject: &Subject, round: usize, began: Moment) -> bool {
    round < 24 || round < 150 && elapsed(subject.clock(), began) < subject.units(6)
}

/// An acquisition that fails with `NotApplied` after its connection is cut has not taken effect and
/// never will.
pub(crate) async fn w3_r14_a_cut_attempt_reports_truly_what_it_did(subject: &Subject) {
    if subject.cut().is_none() {
        return;
    }

    let began = subject.clock().now();
    let modes = subject.modes();
    for round in (0..).take_while(|round| needs_another_round(subject, *round, began)) {
        let key = subject.key(&format!("k{round}"));
        let lock = subject.lock_in(modes[round % modes.len()], &key, subject.long());

        let asking = lock.without_resends();
        let response = cut_during(subject, round, async move { asking.try_acquire().await }).await;

        match response {
            Ok(Attempt::Granted(_)) => {}
            Ok(other) => {
                panic!("guarantee E1: {lock} should be granted a free key, but got {other:?}")
            }
            Err(error) => {
                assert_unavailable(&error, "`try_acquire`");
                if error.effect() == Effect::NotApplied {
                    let ttl = lock.claim().ttl();
                    let renewal =
                        retry_while_unavailable(subject, "a renewal", || lock.renew(ttl)).await;
                    assert_eq!(
                        renewal,
                        Renewal::Lost,
                        "guarantee W3: the attempt by {lock} reported `NotApplied`, but took \
                         effect"
                    );
                }
            }
        }

        let _ = retry_while_unavailable(subject, "a release", || lock.release()).await;
    }
}

/// A renewal, release or hand-over that fails with `NotApplied` after its connection is cut has
/// changed nothing.
pub(crate) async fn w3_r14_other_cut_requests_report_truly_what_they_did(subject: &Subject) {
    if subject.cut().is_none() {
        return;
    }

    let began = subject.clock().now();
    let modes = subject.modes();
    for round in (0..).take_while(|round| needs_another_round(subject, *round, began)) {
        let key = subject.key(&format!("k{round}"));
        let lock = subject.lock_in(modes[round % modes.len()], &key, subject.long() / 2);
        grant_eventually(subject, &lock).await;
        let ttl = lock.claim().ttl();

        let longer = Ttl::new(subject.long()).unwrap();
        let renewing = lock.without_resends();
        let renewal = async move { renewing.renew(longer).await };
        if let Err(error) = cut_during(subject, round, renewal).await {
            assert_unavailable(&error, "`renew`");
            if error.effect() == Effect::NotApplied && subject.has(Capability::Inspect) {
                let holder = retry_while_unavailable(subject, "`inspect`", || lock.inspect()).await;
                let left =
                    holder.expect("guarantee I1: a held key should have a holder").remaining();
                assert!(
                    subject.is_at_most(left, ttl.as_duration()),
                    "guarantee W3: the renewal by {lock} reported `NotApplied`, but took effect \
                     and left {left:?}"
                );
            }
        }

        let releasing = lock.without_resends();
        let release = async move { releasing.release().await };
        match cut_during(subject, round + 1, release).await {
            // A driver that resends requests may see the response to the second copy.
            Ok(Release::NotHeld) if subject.provider().info().may_resend() => {}
            Ok(response) => {
                assert_eq!(
                    response,
                    Release::Released,
                    "guarantee G4: {lock} held the key, so its release should succeed"
                );
            }
            Err(error) => {
                assert_unavailable(&error, "`release`");
                if error.effect() == Effect::NotApplied {
                    let renewal =
                        retry_while_unavailable(subject, "a renewal", || lock.renew(ttl)).await;
                    assert!(
                        matches!(renewal, Renewal::Renewed(_)),
                        "guarantee W3: the release by {lock} reported `NotApplied`, but took \
                         effect"
                    );
                }
            }
        }

        let _ = retry_while_unavailable(subject, "a release", || lock.release()).await;
        if subject.has(Capability::HandOver) {
            cut_hand_over(subject, round).await;
        }
    }
}

async fn cut_hand_over(subject: &Subject, round: usize) {
    let key = subject.key(&format!("handed {round}"));
    let lock = subject.lock(&key, subject.long());
    let next = subject.lock(&key, subject.long());
    grant_eventually(subject, &lock).await;

    let giving = lock.without_resends();
    let to = next.claim().clone();
    let transfer = async move { giving.hand_to(&to).await };
    match cut_during(subject, round, transfer).await {
        Ok(Transfer::Granted { .. }) => {}
        Ok(other) => {
            panic!("guarantee E1: {lock} should be able to hand over its key, but got {other:?}")
        }
        Err(error) => {
            assert_unavailable(&error, "`hand_over`");

            // Find out who holds the key by renewing for both owners.
            let ttl = lock.claim().ttl();
            let mut first = retry_while_unavailable(subject, "a renewal", || lock.renew(ttl)).await;
            let second = retry_while_unavailable(subject, "a renewal", || next.renew(ttl)).await;
            // The hand-over may still have been in flight, and taken effect between the renewals.
            // The two owners overlap only if the first holds the key after the second was seen to.
            if matches!(second, Renewal::Renewed(_)) {
                first = retry_while_unavailable(subject, "a renewal", || lock.renew(ttl)).await;
            }

            let holds = [first, second].map(|renewal| matches!(renewal, Renewal::Renewed(_)));
            let [first_holds, second_holds] = holds;
            let matches_effect =
                error.effect() != Effect::NotApplied || (first_holds && !second_holds);
            assert!(
                matches_effect && first_holds != second_holds,
                "guarantee E1: after an interrupted hand-over, exactly one owner should hold \
                 `{key}`, and it should be the first if the error is `NotApplied`; got {holds:?} \
                 after {error:?}"
            );
        }
    }

    let _ = retry_while_unavailable(subject, "a release", || next.release()).await;
    let _ = retry_while_unavailable(subject, "a release", || lock.release()).await;
}

/// A provider recovers every time its connections are cut, and its locks stay held.
pub(crate) async fn t1_w3_r14_a_provider_works_again_after_a_cut(subject: &Subject) {
    let Some(cut) = subject.cut() else { return };
    let mut held = Vec::new();
    for mode in subject.modes() {
        let lock = subject.lock_in(mode, &subject.key(&format!("held {mode}")), subject.long());
        let token = grant(&lock).await;
        held.push((lock, token));
    }

    for round in 0..5 {
        cut.call(()).await;
        let lock = subject.lock(&subject.key(&format!("k{round}")), subject.long());
        grant_eventually(subject, &lock).await;
        let _ = retry_while_unavailable(subject, "a release", || lock.release()).await;

        for (lock, token) in &held {
            let ttl = lock.claim().ttl();
            let renewed = retry_while_unavailable(subject, "a renewal", || lock.renew(ttl)).await;
            let keeps_token = matches!(renewed, Renewal::Renewed(grant) if grant.fencing == *token);
            assert!(
                keeps_token,
                "fault R-14: {lock} should still hold its key with {token:?}, but renewing \
                 returned {renewed:?}"
            );
        }
    }

    for (lock, _) in &held {
        release(lock).await;
    }
}

/// A subscription whose connection is cut either closes or reports the release, and a new
/// subscription reports it.
pub(crate) async fn n1_r41_a_waiter_hears_again_after_a_cut(subject: &Subject) {
    if subject.lacks(Capability::Hints) {
        return;
    }
    let Some(cut) = subject.cut() else { return };

    let key = subject.key("k");
    for is_cut in [true, false] {
        let holder = subject.lock(&key, subject.long());
        grant_eventually(subject, &holder).await;

        let waiter = subject.lock(&key, subject.long());
        let mut subscription =
            retry_while_unavailable(subject, "a subscription", || waiter.subscribe()).await;
        // A pool may still contain a connection that was cut in the previous round.
        let response = retry_while_unavailable(subject, "an attempt", || waiter.listen()).await;
        assert!(
            matches!(response, Attempt::Held(_)),
            "guarantee E1: the attempt should be rejected because {holder} holds the key, but got \
             {response:?}"
        );

        if is_cut {
            cut.call(()).await;
        }
        let _ = retry_while_unavailable(subject, "a release", || holder.release()).await;

        let timeout = subject.signal_timeout();
        tokio::select! {
            signal = subscription.next() => assert!(
                is_cut || signal.is_some(),
                "guarantee N1: the subscription of {waiter} closed although no connection was cut"
            ),
            () = timeout => panic!(
                "guarantee N1: the subscription of {waiter} should close or report the release, \
                 but it did neither after {} was cut",
                if is_cut { "its connection" } else { "an earlier connection" }
            ),
        }

        let _ = retry_while_unavailable(subject, "a release", || waiter.release()).await;
    }
}

/// A waiter that resubscribes and rejoins the queue after a cut is granted the key and notified.
pub(crate) async fn m3_r14_a_waiter_that_queues_again_after_a_cut_is_served(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let Some(cut) = subject.cut() else { return };

    let key = subject.key("k");
    for is_cut in [true, false] {
        let [holder, waiter] = [(); 2].map(|()| subject.lock(&key, subject.long()));
        grant_eventually(subject, &holder).await;
        let mut subscription = queue(subject, &waiter).await;

        if is_cut {
            cut.call(()).await;
            subscription = queue(subject, &waiter).await;
        }

        let _ = retry_while_unavailable(subject, "a release", || holder.release()).await;
        if !is_cut {
            expect_served(subject.signal_timeout(), &waiter, &mut subscription).await;
        } else if served(subject.signal_timeout(), &waiter, &mut subscription).await.is_err() {
            // The provider had not yet noticed the cut when it resubscribed.
            grant_eventually(subject, &waiter).await;
            release(&waiter).await;
            continue;
        }
        return release(&waiter).await;
    }
}

/// Subscribes and joins the queue for a key that another owner holds.
async fn queue(subject: &Subject, waiter: &Handle) -> Subscription {
    let subscription =
        retry_while_unavailable(subject, "a subscription", || waiter.subscribe()).await;
    let response = retry_while_unavailable(subject, "an attempt", || waiter.enqueue()).await;
    assert!(
        matches!(response, Attempt::Held(_)),
        "guarantee E1: the attempt should be rejected because another owner holds the key, but \
         got {response:?}"
    );
    subscription
}

/// Clients keep working while their connections are cut repeatedly. Holds never overlap, and
/// fencing tokens increase.
pub(crate) async fn e1_f1_r14_holds_never_overlap_while_connections_are_cut(subject: &Subject) {
    let Some(cut) = subject.cut() else { return };
    let key = subject.key("k");
    let history = Arc::new(History::new());

    let workers: Vec<_> = (0..4)
        .map(|_| {
            let builder = subject.client_builder().unavailable_after(subject.units(40));
            let client = builder.build().unwrap();
            let history = Arc::clone(&history);
            let key = key.clone();
            tokio::spawn(async move {
                for _ in 0..5 {
                    let guard = client.lock(&key).wait_forever().acquire().await.unwrap();
                    let from = client.clock().now();
                    client.clock().sleep(Duration::from_millis(2)).await;
                    history.held(&key, from, client.clock().now(), guard.fencing_token());
                    // A failed release is retried in the background.
                    drop(guard.release().await);
                }
            })
        })
        .collect();

    let mut served_at_last_cut = None;
    while !workers.iter().all(JoinHandle::is_finished) {
        // Reconnecting may take longer than the pause, so wait for progress before cutting again.
        let served = Some(history.len());
        if served != served_at_last_cut {
            served_at_last_cut = served;
            cut.call(()).await;
        }
        subject.pass(subject.units(1) / 4).await;
    }

    for worker in workers {
        worker.await.unwrap();
    }

    subject.assert_consistent(&history);
    assert_eq!(
        history.len(),
        4 * 5,
        "fault R-14: every worker should complete all of its acquisitions"
    );
}

/// No request takes effect late enough for its undo's tombstone to have expired, even if the driver
/// resends it.
pub(crate) async fn u1_r14_a_cut_request_does_not_outlive_its_tombstone(subject: &Subject) {
    if subject.cut().is_none() || subject.takes_minutes() {
        return;
    }

    let locks: Vec<_> = (0..12)
        .map(|round| subject.lock(&subject.key(&format!("k{round}")), subject.long()))
        .collect();
    for (round, lock) in locks.iter().enumerate() {
        let asking = lock.without_resends();
        let _ = cut_during(subject, round, async move { asking.try_acquire().await }).await;
        let _ = retry_while_unavailable(subject, "a release", || lock.release()).await;
    }

    // A lease that began after its tombstone expired would still be held at this point.
    subject.pass(Release::TOMBSTONE + subject.long() / 2).await;
    for lock in &locks {
        // A pool may still contain connections that were cut.
        let renewal =
            retry_while_unavailable(subject, "a renewal", || lock.renew(lock.claim().ttl())).await;
        assert_eq!(
            renewal,
            Renewal::Lost,
            "guarantee U1: the request by {lock} took effect after it was undone"
        );
    }
}
