//! Releasing (G4), leak freedom (G5) and undo (U1), as seen from the client.

use std::time::Duration;

use lock_core::backend::{Claim, Release, Ttl};
use lock_core::{ErrorKind, OwnerToken};
use lock_memory::{Fault, Verb};

use crate::cases::support::check::assert_kind;
use crate::cases::support::{elapsed, expect_not_held, expect_same, grant, poll_and_drop, release};
use crate::subject::Subject;

/// A failed release returns the guard, which no longer counts as held but can be released again.
pub(crate) async fn g4_bl15_a_failed_release_hands_the_guard_back(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let guard = client.lock(&key).acquire().await.unwrap();

    faults.next(Verb::Release, 1, Fault::unavailable());
    let failed = guard.release_or_keep().await.unwrap_err();
    assert_kind(failed.error(), ErrorKind::Unavailable, "the request was not sent");
    let names_key = failed.to_string().contains(key.as_str());
    assert!(names_key, "guarantee W3: the error should name `{key}`, but got: {failed}");

    let guard =
        failed.into_guard().expect("guarantee G4: a failed release should return its guard");
    let is_released = !guard.is_held() && guard.lost().await.is_none();
    assert!(
        is_released,
        "guarantee G4: after a failed release, the lock should be reported as neither held nor \
         lost, but got {guard:?}"
    );

    guard.release().await.unwrap();
    grant(&subject.lock(&key, subject.long())).await;
}

/// A release reaches the backend even if its caller is cancelled.
pub(crate) async fn g4_bl16_a_cancelled_release_goes_on(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    for polls in 0..4 {
        let key = subject.key(&format!("k{polls}"));
        let guard = client.lock(&key).acquire().await.unwrap();
        faults.next(Verb::Release, 1, Fault::Late(subject.units(1)));
        poll_and_drop(polls, guard.release()).await;
        faults.clear();
        subject.until_free(&key, subject.units(20)).await;
    }

    // Repeat while the release is still waiting for a renewal to stop.
    for polls in 1..4 {
        let key = subject.key(&format!("renewed {polls}"));
        let acquire = client.lock(&key).renew_every(subject.units(1) / 50);
        faults.next(Verb::Renew, 1_000, Fault::DelayAnswer(subject.units(1)));
        let guard = acquire.acquire().await.unwrap();
        let before = faults.count(Verb::Renew);
        subject.until("a renewal is in flight", || faults.count(Verb::Renew) > before).await;
        poll_and_drop(polls, guard.release()).await;
        faults.clear();
        subject.until_free(&key, subject.units(20)).await;
    }
}

/// No renewal is sent once a release has started, and one already in flight does not revive the
/// lease.
pub(crate) async fn g4_bw5_nothing_is_sent_after_a_release(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    for round in subject.rounds(50) {
        let key = subject.key(&format!("k{round}"));
        let acquire = client.lock(&key).ttl(subject.units(12));
        let guard = acquire.renew_every(subject.units(1) / 50).acquire().await.unwrap();

        if round % 2 == 0 {
            let renewals = faults.count(Verb::Renew);
            faults.next(Verb::Renew, 1, Fault::DelayAnswer(subject.units(1)));
            subject.until("a renewal is in flight", || faults.count(Verb::Renew) > renewals).await;
        } else {
            // The release races the first renewal.
            subject.pass(subject.units(1) / 50).await;
        }

        let asked = subject.clock().now();
        guard.release().await.unwrap();
        let took = elapsed(subject.clock(), asked);
        let is_immediate = !subject.is_exact() || took < subject.units(1) / 50;
        assert!(
            is_immediate,
            "guarantee G4: a release should not wait for a renewal, but took {took:?}"
        );

        faults.clear();
        subject.pass(subject.units(1) / 20).await;
        let calls = faults.calls();
        let key_calls: Vec<_> = calls.iter().filter(|call| call.key == key).collect();
        let is_last = key_calls.last().is_some_and(|call| call.verb == Verb::Release);
        assert!(
            is_last,
            "guarantee G4: the release should be the last request for the key, but got \
             {key_calls:?}"
        );
        grant(&subject.lock(&key, subject.long())).await;
    }
}

/// A release whose response is lost can be retried without affecting the next holder.
pub(crate) async fn g4_bl14_a_release_whose_answer_is_lost_can_be_repeated(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let guard = client.lock(&key).acquire().await.unwrap();
    faults.next(Verb::Release, 1, Fault::LoseAnswer);
    let failed = guard.release_or_keep().await.unwrap_err();
    let guard =
        failed.into_guard().expect("guarantee G4: a failed release should return its guard");
    let next = subject.lock(&key, subject.long());
    let token = grant(&next).await;
    guard
        .release()
        .await
        .expect("guarantee G4: retrying a release whose response was lost should succeed");
    expect_same(&next, token).await;
}

/// Releasing an expired lock reports the loss, returns no guard, and does not affect the next
/// holder.
pub(crate) async fn g4_releasing_a_lock_whose_lease_has_ended_says_lost(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let ttl = subject.units(2);
    let guard = client.lock(&key).ttl(ttl).no_renewal().acquire().await.unwrap();

    subject.pass(ttl).await;
    subject.until_free(&key, subject.units(20)).await;
    let next = subject.lock(&key, subject.long());
    let token = grant(&next).await;

    let failed = guard.release_or_keep().await.unwrap_err();
    let reports_loss = failed.is_lost() && failed.to_string().contains(key.as_str());
    assert!(
        reports_loss,
        "guarantee G4: the release should report that `{key}` was lost, but got: {failed}"
    );
    let guard = failed.into_guard();
    assert!(
        guard.is_none(),
        "guarantee G4: releasing a lost lock should return no guard, but got {guard:?}"
    );

    expect_same(&next, token).await;
}

/// A release reports a loss that was detected earlier, whatever the backend responds.
pub(crate) async fn g4_releasing_a_lock_whose_loss_was_noticed_says_lost(subject: &Subject) {
    for fault in [None, Some(Fault::unavailable()), Some(Fault::LoseAnswer)] {
        let (client, faults) = subject.faulty_client();
        let key = subject.key("k");
        // `max_hold` elapses long before the lease expires, so the backend still has the lock.
        let acquire = client.lock(&key).ttl(subject.long()).max_hold(subject.units(1));
        let guard = acquire.acquire().await.unwrap();
        guard.lost().await.expect("guarantee G2: reaching `max_hold` should be reported as a loss");

        if let Some(fault) = fault {
            faults.next(Verb::Release, 1, fault);
        }
        let failed = guard.release_or_keep().await.unwrap_err();
        let is_lost = failed.is_lost();
        assert!(
            is_lost,
            "guarantee G4: the release should report the earlier loss, but got: {failed}"
        );
        let guard = failed.into_guard();
        assert!(
            guard.is_none(),
            "guarantee G4: releasing a lost lock should return no guard, but got {guard:?}"
        );

        // Whatever the first request did, the key is freed in the background.
        subject.until_free(&key, subject.units(20)).await;
    }
}

/// After a release with no response, `NotHeld` on the retry counts as success only if the first
/// request was sent before the lease expired. Otherwise another owner may have held the key.
pub(crate) async fn g4_a_lost_answer_excuses_no_release_after_the_deadline(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let ttl = subject.units(2);
    let guard = client.lock(&key).ttl(ttl).no_renewal().acquire().await.unwrap();
    subject.pass(ttl).await;
    subject.until_free(&key, subject.units(20)).await;

    // `LoseAnswer` would be spent on the first copy if the connection has been closed meanwhile.
    let lost = lock_core::Error::new(ErrorKind::Unavailable, "injected: the response was lost");
    faults.next(Verb::Release, 1, Fault::Fail(lost));
    let failed = guard.release_or_keep().await.unwrap_err();
    assert_kind(failed.error(), ErrorKind::Unavailable, "the response was lost");

    let guard =
        failed.into_guard().expect("guarantee G4: a failed release should return its guard");
    let failed = guard.release().await.unwrap_err();
    let is_lost = failed.is_lost();
    assert!(
        is_lost,
        "guarantee G4: the lease expired before the first release was sent, so expected `Lost`, \
         but got: {failed}"
    );
}

/// If the first release request finds nothing to release, the lock is reported lost, unless the
/// driver may have sent that request twice.
pub(crate) async fn g4_releasing_what_another_has_released_says_lost(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let guard = client.lock(&key).acquire().await.unwrap();
    let claim = Claim::new(key, *guard.owner_token(), Ttl::new(subject.long()).unwrap());
    release(&subject.bind(claim)).await;

    let outcome = guard.release().await;
    let may_resend = subject.provider().info().may_resend();
    let is_expected = match &outcome {
        Ok(()) => may_resend,
        Err(failed) => !may_resend && failed.is_lost(),
    };
    assert!(
        is_expected,
        "guarantee G4: another process released the lock, so this release should report a loss \
         unless the driver may resend requests (`may_resend`: {may_resend}), but got {outcome:?}"
    );
}

/// `run` discards the result if its release finds that the lock was lost.
pub(crate) async fn g4_run_has_no_result_when_the_release_finds_a_loss(subject: &Subject) {
    if subject.provider().info().may_resend() {
        return subject
            .unsupported("the driver may resend a release, so its response proves nothing");
    }

    let client = subject.client();
    let key = subject.key("k");
    let running = client.lock(&key).ttl(subject.long()).run(async |lease| {
        let ttl = Ttl::new(subject.long()).unwrap();
        let claim = Claim::new(lease.key().clone(), *lease.owner_token(), ttl);
        release(&subject.bind(claim)).await;
        assert!(
            lease.is_held(),
            "guarantee G2: the lease should count as held until the store reports otherwise, but \
             got {lease:?}"
        );
    });
    let error = running.await.unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "another process released the lock");
}

/// Dropping a guard frees the key and stops its renewals.
pub(crate) async fn g5_bw10_a_dropped_guard_frees_the_key(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let acquire = client.lock(&key).renew_every(subject.units(1) / 10);
    let guard = acquire.acquire().await.unwrap();

    faults.next(Verb::Release, 1, Fault::unavailable());
    drop(guard);
    // The first release fails, so this also shows that it is retried.
    subject.until_free(&key, subject.units(20)).await;

    let renewals = faults.count(Verb::Renew);
    subject.pass(subject.units(1)).await;
    let renewals_later = faults.count(Verb::Renew);
    assert!(
        renewals_later == renewals,
        "guarantee G5: dropping a guard should stop its renewals, but the count rose from \
         {renewals} to {renewals_later}"
    );
}

/// A guard dropped on a thread without a runtime also frees the key.
pub(crate) async fn g5_a_guard_dropped_off_the_runtime_frees_the_key(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let guard = client.lock(&key).acquire().await.unwrap();
    std::thread::spawn(move || drop(guard))
        .join()
        .expect("guarantee G5: dropping a guard should not panic");
    subject.until_free(&key, subject.units(20)).await;
}

/// If an acquisition takes effect but its response is lost, the same call retries and succeeds.
pub(crate) async fn u1_bl17_an_acquisition_whose_answer_is_lost_is_repeated(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    faults.next(Verb::TryAcquire, 2, Fault::LoseAnswer);
    let guard = client.lock(&key).acquire().await.unwrap();
    assert!(
        guard.is_held(),
        "guarantee U1: a retried acquisition should hold its lock, but got {guard:?}"
    );
    guard.release().await.unwrap();
    grant(&subject.lock(&key, subject.long())).await;
}

/// An acquisition that gives up after a lost response leaves nothing locked.
pub(crate) async fn u1_bl17_giving_up_after_a_lost_answer_undoes_the_grant(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    faults.next(Verb::TryAcquire, 1, Fault::LoseAnswer);
    let error = client.lock(&key).try_acquire().await.unwrap_err();
    assert_kind(&error, ErrorKind::Unavailable, "no response arrived in time");
    subject.until_free(&key, subject.units(20)).await;
}

/// Returns a unit of at most a tenth of a tombstone's lifetime, beyond which a late request could
/// take effect.
fn within_a_tombstone(subject: &Subject) -> Duration {
    subject.units(1).min(Release::TOMBSTONE / 10)
}

/// A request that arrives after its caller timed out and undid it does not acquire the key.
pub(crate) async fn u1_bl18_a_late_request_after_a_time_out_takes_nothing(subject: &Subject) {
    let unit = within_a_tombstone(subject);
    let (builder, faults) = subject.faulty_builder();
    let client = builder.request_timeout(unit).build().unwrap();
    let key = subject.key("k");
    faults.next(Verb::TryAcquire, 1, Fault::Late(unit * 4));
    let error = client.lock(&key).try_acquire().await.unwrap_err();
    assert_kind(&error, ErrorKind::Unavailable, "no response arrived in time");
    subject.until("the undo was sent", || faults.count(Verb::Release) >= 1).await;
    // The late request arrives during these steps, and must not disturb the current holder.
    let holder = client.lock(&key).ttl(subject.long()).acquire().await.unwrap();
    holder.release().await.unwrap();
    subject.pass(unit * 6).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A delayed request that arrives after its retry has acquired and released the lock does not
/// acquire it again.
pub(crate) async fn u1_bl18_a_late_copy_of_a_finished_acquisition_takes_nothing(subject: &Subject) {
    let unit = within_a_tombstone(subject);
    let (builder, faults) = subject.faulty_builder();
    let client = builder.request_timeout(unit * 2).build().unwrap();
    let key = subject.key("k");
    faults.next(Verb::TryAcquire, 1, Fault::Late(unit * 5));
    let guard = client.lock(&key).ttl(subject.long()).acquire().await.unwrap();
    guard.release().await.unwrap();
    // The delayed request arrives during this sleep.
    subject.pass(unit * 8).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// An owner token that was released without being held is rejected immediately rather than retried.
pub(crate) async fn u1_an_owner_token_that_was_undone_is_refused(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let token = OwnerToken::mint().unwrap();
    let claim = Claim::new(key.clone(), token, Ttl::new(subject.long()).unwrap());
    expect_not_held(&subject.bind(claim)).await;
    let error = client.lock(&key).owner_token(token).acquire().await.unwrap_err();
    assert_kind(&error, ErrorKind::Invalid, "this owner token was undone");
    let tries = faults.count(Verb::TryAcquire);
    assert!(
        tries == 1,
        "guarantee U1: an undone owner should fail on the first attempt, but made {tries}"
    );
}

/// Wherever an acquisition is cancelled, the key is free soon afterwards, long before its TTL.
pub(crate) async fn g5_bl18_an_acquisition_dropped_at_any_point_frees_the_key(subject: &Subject) {
    let client = subject.client();
    for polls in 0..6 {
        for round in 0..10 {
            let key = subject.key(&format!("k{polls}.{round}"));
            poll_and_drop(polls, client.lock(&key).ttl(subject.long()).acquire()).await;
            subject.until_free(&key, subject.units(20)).await;
        }
    }

    // Repeat when the request has taken effect and its response is in flight.
    let (slow, faults) = subject.faulty_client();
    for eighths in 1..4 {
        let key = subject.key(&format!("slow {eighths}"));
        faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(subject.units(1)));
        tokio::select! {
            biased;
            guard = slow.lock(&key).ttl(subject.long()).acquire() => drop(guard),
            () = subject.pass(subject.units(eighths) / 8) => {}
        }
        subject.until_free(&key, subject.units(20)).await;
    }

    // Repeat while waiting for another holder.
    for polls in 0..10 {
        let key = subject.key(&format!("waiting {polls}"));
        let holder = client.lock(&key).ttl(subject.long()).acquire().await.unwrap();
        poll_and_drop(polls, client.lock(&key).ttl(subject.long()).acquire()).await;
        holder.release().await.unwrap();
        subject.until_free(&key, subject.units(20)).await;
    }
}
