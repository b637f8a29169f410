//! Lease validity (G1) and the operations on a guard.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_core::loss::Loss;
use lock_core::{Capability, Error, ErrorKind, LockGuard, LockKey, Metadata, OwnerToken};
use lock_memory::{Fault, Verb};

use crate::cases::support::check::assert_kind;
use crate::cases::support::{elapsed, poll_and_drop};
use crate::subject::Subject;

fn assert_usable_everywhere<T: Send + Sync + 'static>(_: &T) {}

/// A guard reports the key, token and metadata that it was acquired with.
pub(crate) async fn bl5_a_guard_reports_what_it_was_asked_for(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let token = OwnerToken::mint().unwrap();
    let mut request = client.lock(&key).owner_token(token).ttl(subject.units(20));
    if subject.has(Capability::Metadata) {
        request = request.metadata("worker-7");
    }
    let guard: LockGuard = request.acquire().await.unwrap();

    assert_usable_everywhere(&guard);
    let has_own_identity = (guard.key(), guard.owner_token()) == (&key, &token);
    assert!(
        has_own_identity,
        "bug B-L5: a guard should report its own key and owner, but got {guard:?}"
    );
    let matches_capability = guard.fencing_token().is_some() == subject.has(Capability::Fencing);
    assert!(
        matches_capability,
        "guarantee F1: a guard should have a token if and only if the provider supports fencing, \
         but got {guard:?}"
    );
    if subject.has(Capability::Metadata) {
        let metadata = guard.metadata().map(Metadata::as_bytes);
        let has_own_metadata = metadata == Some(&b"worker-7"[..]);
        assert!(
            has_own_metadata,
            "bug B-L5: a guard should report its metadata `worker-7`, but got {metadata:?}"
        );
    }

    assert!(
        guard.is_held(),
        "guarantee G1: a newly acquired guard should hold its lock, but got {guard:?}"
    );
    guard.check(Duration::ZERO).unwrap();
    let error = guard.check(subject.units(30)).unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "the requested margin exceeds the TTL");
    if subject.has(Capability::Inspect) {
        let left = guard.remaining().await.unwrap();
        subject.assert_remaining(left, subject.units(20));
    }
    guard.release().await.unwrap();
}

/// An idle guard stops reporting the lock as held before the store can grant it to another owner.
pub(crate) async fn g1_a_held_lock_is_let_go_before_another_can_have_it(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let guard = client.lock(&key).ttl(subject.units(2)).no_renewal().acquire().await.unwrap();

    let probe = subject.lock(&key, subject.long());
    let deadline = subject.clock().now().after(subject.units(40) + subject.lateness());
    loop {
        let was_held = guard.is_held();
        // Probe after calling `is_held`, so that a grant while it was true is provably too early.
        let granted =
            matches!(probe.try_acquire().await.unwrap(), lock_core::backend::Attempt::Granted(_));
        if granted {
            let overlaps = guard.is_held() || was_held && subject.is_exact();
            assert!(
                !overlaps,
                "guarantee G1: {probe} was granted the key while a guard still reported it as held"
            );
            let error = guard.check(Duration::ZERO).unwrap_err();
            assert_kind(&error, ErrorKind::Lost, "the lease has expired");
            break;
        }

        assert!(
            subject.clock().now() < deadline,
            "guarantee T1: the lease on `{key}` never expired"
        );
        subject.pass(subject.units(2) / 400).await;
    }
}

/// Validity counts from before the request was sent, so a slow response to an acquisition or a
/// renewal does not extend it.
pub(crate) async fn g1_a_slow_answer_does_not_lengthen_a_lease(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    let client = builder.request_timeout(subject.units(8)).build().unwrap();
    let slow = || Fault::DelayAnswer(subject.units(4));
    // By this time the request has been sent, but the response has not arrived.
    let sent_by = || client.clock().now().after(subject.units(3));

    let latest = sent_by();
    let ttl = subject.long();
    faults.next(Verb::TryAcquire, 1, slow());
    let guard = client.lock(subject.key("k")).ttl(ttl).no_renewal().acquire().await.unwrap();
    let until = guard.held_until().unwrap();
    assert!(
        until < latest.after(ttl),
        "guarantee G1: a lease of {ttl:?} should count from its request, sent by {latest:?}, but \
         the guard relies on it until {until:?}"
    );

    let latest = sent_by();
    let ttl = subject.units(12);
    faults.next(Verb::Renew, 1, slow());
    guard.renew_to(ttl).await.unwrap();
    let until = guard.held_until().unwrap();
    assert!(
        until < latest.after(ttl),
        "guarantee G1: a lease of {ttl:?} should count from its request, sent by {latest:?}, but \
         the guard relies on it until {until:?}"
    );
    guard.release().await.unwrap();
}

/// A grant that arrives after its lease may have expired is discarded and undone.
pub(crate) async fn g1_a_grant_that_comes_too_late_is_no_grant(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    let client = builder.request_timeout(subject.units(8)).build().unwrap();
    let key = subject.key("k");
    let ttl = subject.units(4);
    // Within the TTL, but past the safety margins.
    faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(ttl - ttl / 200));
    let error = client.lock(&key).ttl(ttl).try_acquire().await.unwrap_err();
    assert_kind(
        &error,
        ErrorKind::Unavailable,
        "the lease may have expired before the response arrived",
    );
    subject.until("the grant is undone", || faults.count(Verb::Release) >= 1).await;
    subject.until_free(&key, subject.units(20)).await;
}

/// A manual renewal can move the deadline and the remaining time in either direction.
pub(crate) async fn t2_bl6_a_guard_renews_by_hand(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let guard = client.lock(&key).ttl(subject.units(20)).no_renewal().acquire().await.unwrap();
    let token = guard.fencing_token();
    let first = guard.held_until().unwrap();

    guard.renew_to(subject.units(50)).await.unwrap();
    let longer = guard.held_until().unwrap();
    assert!(
        longer > first,
        "guarantee T2: a longer renewal should move the deadline past {first:?}, but it is \
         {longer:?}"
    );
    let renewed_token = guard.fencing_token();
    assert!(
        renewed_token == token,
        "guarantee F1: a renewal should keep the token {token:?}, but got {renewed_token:?}"
    );

    guard.renew_to(subject.units(20)).await.unwrap();
    let shorter = guard.held_until().unwrap();
    let is_shorter = shorter < first.after(subject.units(25));
    assert!(
        is_shorter,
        "guarantee T2: a shorter renewal should bring the deadline {longer:?} forward, but it is \
         {shorter:?}"
    );

    for bad in [Duration::ZERO, Duration::MAX, Duration::from_millis(1)] {
        let error = guard.renew_to(bad).await.unwrap_err();
        assert_kind(&error, ErrorKind::Invalid, format!("{bad:?} is not a usable TTL"));
    }
    assert!(
        guard.is_held(),
        "guarantee T2: a rejected renewal should leave the lock held, but got {guard:?}"
    );

    subject.expire(&key, subject.units(20)).await;
    let error = guard.renew_to(subject.units(20)).await.unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "the lease has expired");
    let reports_loss =
        !guard.is_held() && guard.held_until().is_none() && guard.lost().await.is_some();
    assert!(
        reports_loss,
        "guarantee G2: a guard should report the loss that its renewal discovered, but got \
         {guard:?}"
    );
}

/// A shortening renewal may have taken effect even though its response was lost, so the guard
/// adopts the shorter deadline.
pub(crate) async fn g1_a_shorter_renewal_that_is_lost_is_believed(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let guard = client.lock(&key).ttl(subject.long()).acquire().await.unwrap();
    let deadline = guard.held_until();

    faults.next(Verb::Renew, 1, Fault::unavailable());
    let error = guard.renew_to(subject.units(3)).await.unwrap_err();
    assert_kind(&error, ErrorKind::Unavailable, "the request was not sent");
    let new_deadline = guard.held_until();
    assert!(
        new_deadline == deadline,
        "guarantee G1: a request that was never sent should not move the deadline, but \
         {deadline:?} became {new_deadline:?}"
    );

    faults.next(Verb::Renew, 1, Fault::LoseAnswer);
    let error = guard.renew_to(subject.units(3)).await.unwrap_err();
    assert_kind(&error, ErrorKind::Unavailable, "the response was lost");
    let left = guard.held_until().unwrap().since(client.clock().now());
    assert!(
        left <= subject.units(3),
        "guarantee G1: a renewal to {:?} may have taken effect, but the guard still relies on \
         {left:?}",
        subject.units(3)
    );
}

/// A process that knows the key and the owner token can take over a lock without a gap.
pub(crate) async fn a_detached_lock_is_resumed_elsewhere(subject: &Subject) {
    let key = subject.key("k");
    let here = subject.client();
    let guard = here.lock(&key).ttl(subject.long()).acquire().await.unwrap();
    let fencing = guard.fencing_token();
    let lease = guard.lease();

    let token = guard.detach().await;
    let is_gone = !lease.is_held() && lease.held_until().is_none() && lease.lost().await.is_none();
    assert!(
        is_gone,
        "guarantee G2: a detached lock should be reported as neither held nor lost, but got \
         {lease:?}"
    );

    let carried = token.expose().parse::<OwnerToken>().unwrap();
    let elsewhere = subject.client();
    let resumed = elsewhere.resume(&key, carried).await.unwrap();
    let resumed_fencing = resumed.fencing_token();
    assert!(
        resumed_fencing == fencing,
        "guarantee F1: resuming should keep the token {fencing:?}, but got {resumed_fencing:?}"
    );
    assert!(
        resumed.is_held(),
        "guarantee E3: the resumed guard should hold `{key}`, but got {resumed:?}"
    );
    let metadata = resumed.metadata();
    assert!(
        metadata.is_none(),
        "bug B-L5: a resumed guard cannot know its metadata, but reported {metadata:?}"
    );

    let error = here.lock(&key).try_acquire().await.unwrap_err();
    assert_kind(&error, ErrorKind::Contended, "the lock was resumed elsewhere");
    resumed.release().await.unwrap();
    here.lock(&key).try_acquire().await.unwrap().release().await.unwrap();
}

/// Resuming a lock that is no longer held fails and does not affect the new holder.
pub(crate) async fn resuming_a_lost_lock_takes_nothing(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let unknown_owner = OwnerToken::mint().unwrap();
    let error = client.resume(&key, unknown_owner).await.unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "this owner never held the key");
    let ttl = subject.ttl_until_expire();
    let token = client.lock(&key).ttl(ttl).acquire().await.unwrap().detach().await;
    subject.expire(&key, ttl).await;
    let holder = client.lock(&key).acquire().await.unwrap();
    let error = client.resume(&key, token).await.unwrap_err();
    assert_lost(&error, &key);
    holder.release().await.unwrap();
}

/// A forgotten lock keeps others out until it expires.
pub(crate) async fn a_forgotten_lock_stays_until_its_ttl(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let ttl = subject.units(2);
    let before = subject.clock().now();
    client.lock(&key).ttl(ttl).acquire().await.unwrap().forget();
    let free = subject.until_free(&key, subject.units(40)).await;
    let after = free.since(before);
    let is_late = after >= ttl - ttl / 100;
    assert!(
        is_late,
        "guarantee T1: a forgotten lock should last for {ttl:?}, but was free after {after:?}"
    );
}

/// `run` returns the work's result, even an error, and frees the key.
pub(crate) async fn w3_bw14_run_returns_the_result_and_frees_the_key(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");

    let result: Result<u32, String> =
        client.lock(&key).run(|_| async { Ok::<_, String>(42) }).await.unwrap();
    assert_eq!(result, Ok(42), "guarantee W3: `run` should return the work's result");
    let result: Result<u32, String> =
        client.lock(&key).run(|_| async { Err("no".to_owned()) }).await.unwrap();
    assert_eq!(result, Err("no".to_owned()), "guarantee W3: `run` should return the work's error");

    let guard = client
        .lock(&key)
        .try_acquire()
        .await
        .expect("guarantee G5: the key should be free after `run`");
    let error = client.lock(&key).no_wait().run(|_| async {}).await.unwrap_err();
    assert_kind(&error, ErrorKind::Contended, "another guard holds the key");
    guard.release().await.unwrap();

    // A failed release does not hide the result.
    let (client, faults) = subject.faulty_client();
    faults.next(Verb::Release, 1, Fault::unavailable());
    let result = client.lock(&key).run(|_| async { 7 }).await;
    let result = result.expect("guarantee W3: a failed release should not hide the result");
    assert_eq!(result, 7, "guarantee W3: `run` should return the work's result");
    subject.until_free(&key, subject.units(10)).await;
}

/// A panic in the work propagates to the caller and frees the key.
pub(crate) async fn g5_bw14_a_panic_in_run_reaches_the_caller_and_frees_the_key(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let running = {
        let client = client.clone();
        let key = key.clone();
        tokio::spawn(async move {
            client.lock(&key).run(|_| async { panic!("deliberate panic in the work") }).await
        })
    };
    let panics = running.await.is_err_and(|error| error.is_panic());
    assert!(panics, "guarantee G5: a panic in the work should propagate to the caller of `run`");
    subject.until_free(&key, subject.units(10)).await;
}

/// When the lock is lost, `run` drops the work and reports the loss.
pub(crate) async fn g2_bw14_run_drops_the_work_when_the_lock_is_lost(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    faults.next(Verb::Renew, 100_000, Fault::unavailable());
    let dropped = AtomicBool::new(false);
    let witness = DropGuard::new((), |()| dropped.store(true, Ordering::SeqCst));

    let started = subject.clock().now();
    let running = client.lock(&key).ttl(subject.units(4)).run(|_| async move {
        let _witness = witness;
        std::future::pending::<()>().await;
    });
    let error = running.await.unwrap_err();
    assert_lost(&error, &key);

    let is_dropped = dropped.load(Ordering::SeqCst);
    let took = elapsed(subject.clock(), started);
    assert!(is_dropped, "guarantee G2: `run` should drop the work when the lock is lost");
    let max = subject.units(40);
    assert!(
        took < max,
        "guarantee G2: `run` should notice the loss within {max:?}, but took {took:?}"
    );
}

/// Asserts that an error reports a loss and names the key.
fn assert_lost(error: &Error, key: &LockKey) {
    assert_kind(error, ErrorKind::Lost, "this owner no longer holds the key");
    let is_mentioned = error.to_string().contains(key.as_str());
    assert!(is_mentioned, "guarantee W3: the error should name `{key}`, but got: {error}");
}

/// Work that outlives its lease without yielding cannot be cancelled. Its result is discarded,
/// because another owner may have held the lock in the meantime.
pub(crate) async fn g4_bw14_work_that_outlives_its_lease_has_no_result(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let ttl = subject.units(1);
    let running =
        client.lock(&key).ttl(ttl).no_renewal().run(async |_| match subject.is_virtual() {
            // The first poll advances the clock.
            true => _ = poll_and_drop(1, tokio::time::advance(ttl * 2)).await,
            false => std::thread::sleep(ttl * 2),
        });
    let error = running.await.unwrap_err();
    assert_kind(&error, ErrorKind::Lost, "the work continued after the lease expired");
    subject.until_free(&key, subject.units(10)).await;
}

/// `max_hold` ends a lock that would otherwise be renewed forever.
pub(crate) async fn g2_bw12_max_hold_ends_a_hold_that_is_renewed(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let limit = subject.units(6);
    let started = subject.clock().now();
    let acquire = client.lock(&key).ttl(subject.units(4)).max_hold(limit);
    let guard = acquire.acquire().await.unwrap();

    let loss = guard.lost().await;
    let held = elapsed(subject.clock(), started);
    let ended_at_limit = matches!(loss, Some(Loss::MaxHold)) && held >= limit;
    assert!(
        ended_at_limit,
        "guarantee G2: the lock should be lost with `MaxHold` after {limit:?}, but got {loss:?} \
         after {held:?}"
    );
    assert!(
        !guard.is_held(),
        "guarantee G2: the lock should not be held past `max_hold`, but got {guard:?}"
    );

    let renewals = faults.count(Verb::Renew);
    // One renewal every third of a TTL until the lease covers the limit, with no burst at the end.
    assert!(
        renewals <= 6,
        "guarantee W2: one and a half TTLs should take at most 6 renewals, but took {renewals}"
    );

    subject.pass(subject.units(4)).await;
    let renewals_later = faults.count(Verb::Renew);
    assert!(
        renewals_later == renewals,
        "guarantee G4: renewals should stop at `max_hold`, but the count rose from {renewals} to \
         {renewals_later}"
    );

    drop(guard);
    subject.until_free(&key, subject.units(10)).await;
}

/// A TTL within the safety margins is rejected. A longer one either works or fails with a clear
/// reason.
pub(crate) async fn g1_bw13_tiny_ttls_are_refused_or_work(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");

    for millis in [1, 2] {
        let acquire = client.lock(&key).ttl(Duration::from_millis(millis));
        let error = acquire.acquire().await.unwrap_err();
        let mentions_minimum = error.to_string().contains("at least 3ms");
        let is_out_of_range = subject.ttls()[0] > Duration::from_millis(millis);
        assert!(
            error.is_invalid() && (mentions_minimum || is_out_of_range),
            "guarantee G1: a TTL of {millis} ms is within the safety margin and should be \
             rejected with an error that states the minimum, but got {error:?}"
        );
    }

    let ttls = [3, 5, 10, 50, 1_000].map(Duration::from_millis);
    for ttl in ttls.into_iter().filter(|ttl| *ttl >= subject.ttls()[0]) {
        let acquire = client.lock(&key).ttl(ttl);
        match acquire.acquire().await {
            Ok(guard) => drop(guard.release().await),
            // A backend cannot grant a TTL shorter than its own latency.
            Err(error) => assert_kind(&error, ErrorKind::Unavailable, "the store was too slow"),
        }
        subject.until_free(&key, subject.units(20)).await;
    }

    let late = client.lock(&key).ttl(subject.units(2)).renew_every(subject.units(2));
    let error = late.acquire().await.unwrap_err();
    assert!(
        error.is_invalid() && error.to_string().contains("is too late"),
        "guarantee G1: a renewal interval as long as the TTL should be rejected as too late, but \
         got {error:?}"
    );
}
