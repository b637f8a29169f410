//! Behaviour when a store is unresponsive or down, denies access, or blocks one key (W3, R-10,
//!

use lock_core::backend::{Attempt, Renewal};

use super::connections::{grant_eventually, retry_while_unavailable};
use crate::cases::support::{elapsed, grant, release, try_renew};
use crate::subject::Subject;

/// A request to an unresponsive store fails with `Unavailable` within the client's timeout, and any
/// effect it had is undone when the store recovers.
pub(crate) async fn w3_r10_a_request_to_a_silent_store_ends_in_time(subject: &Subject) {
    let Some(mute) = subject.mute() else { return };
    let timeout = subject.units(2);
    let client = subject.client_builder().request_timeout(timeout).build().unwrap();
    let key = subject.key("k");
    client.lock(&key).acquire().await.unwrap().release().await.unwrap();

    mute.turn_on().await;
    let began = subject.clock().now();
    let error = client.lock(&key).try_acquire().await.unwrap_err();
    let waited = elapsed(subject.clock(), began);
    mute.turn_off().await;

    assert!(
        error.is_unavailable(),
        "guarantee W3: a request to an unresponsive store should fail with `Unavailable`, but got \
         {error:?}"
    );
    assert!(
        waited < timeout * 4,
        "guarantee W1: the attempt should time out after {timeout:?}, but took {waited:?}"
    );

    let guard = client
        .lock(&key)
        .acquire()
        .await
        .expect("fault R-10: acquiring should work once the store responds again");
    guard.release().await.unwrap();
}

/// A lock survives the store being unresponsive for part of its TTL, and waiters get the key
/// afterwards.
pub(crate) async fn g3_r10_a_lock_survives_a_short_silence(subject: &Subject) {
    let Some(mute) = subject.mute() else { return };
    let timeout = subject.units(1);
    let client = subject.client_builder().request_timeout(timeout).build().unwrap();
    let key = subject.key("k");
    let acquire = client.lock(&key).ttl(subject.units(24)).renew_every(subject.units(2));
    let guard = acquire.acquire().await.unwrap();

    mute.turn_on().await;
    subject.pass(subject.units(6)).await;
    mute.turn_off().await;
    subject.pass(subject.units(6)).await;
    assert!(
        guard.is_held(),
        "guarantee G3: the lock on `{key}` should survive a short outage, but was lost"
    );

    let waiting =
        tokio::spawn(subject.client().lock(&key).wait_at_most(subject.units(20)).acquire());
    subject.pass(subject.units(1)).await;
    guard.release().await.expect("fault R-10: the lock should still be held");
    let next = waiting.await.unwrap().expect("guarantee W1: the waiter should get the key");
    next.release().await.unwrap();
}

/// While a store is down, every operation fails with `Unavailable` in bounded time. Its locks are
/// still valid when it comes back.
pub(crate) async fn w3_bl40_a_store_that_is_down_is_unavailable(subject: &Subject) {
    let Some(refuse) = subject.refuse() else { return };
    let client = subject.client_builder().unavailable_after(subject.units(2)).build().unwrap();
    let key = subject.key("k");
    let held = subject.lock(&subject.key("held"), subject.long());
    grant(&held).await;
    let guard = client.lock(&key).acquire().await.unwrap();

    refuse.turn_on().await;
    let began = subject.clock().now();
    let other = subject.key("other");
    let error = client.lock(&other).wait_forever().acquire().await.unwrap_err();
    let renewal = guard.renew_to(subject.long()).await.unwrap_err();
    let failed = guard.release_or_keep().await.unwrap_err();
    let waited = elapsed(subject.clock(), began);
    refuse.turn_off().await;

    for error in [&error, &renewal, failed.error()] {
        assert!(
            error.is_unavailable(),
            "guarantee W3: a request to a store that is down should fail with `Unavailable`, but \
             got {error:?}"
        );
    }
    assert!(
        waited < subject.units(40),
        "guarantee W3: requests to a store that is down should fail promptly, but took {waited:?}"
    );

    let ttl = held.claim().ttl();
    let renewed = retry_while_unavailable(subject, "a renewal", || held.renew(ttl)).await;
    assert!(matches!(renewed, Renewal::Renewed(_)), "fault R-4: {held} should still hold its key");
    let guard =
        failed.into_guard().expect("guarantee G4: a failed release should return its guard");
    guard.release().await.expect("guarantee G4: retrying a failed release should succeed");
}

/// A user without permissions is denied immediately, and requests work again once the permissions
/// are restored.
pub(crate) async fn w3_bl19_r30_a_user_without_permissions_is_denied(subject: &Subject) {
    let Some(deny) = subject.deny() else { return };
    let client = subject.client();
    let key = subject.key("k");
    client.lock(&key).acquire().await.unwrap().release().await.unwrap();

    deny.turn_on().await;
    let began = subject.clock().now();
    let error = client.lock(&key).wait_forever().acquire().await.unwrap_err();
    let waited = elapsed(subject.clock(), began);
    deny.turn_off().await;

    assert!(
        error.is_denied(),
        "guarantee W3: a missing permission should fail with `ErrorKind::Denied`, but got \
         {error:?}"
    );
    assert!(
        waited < subject.units(20),
        "guarantee W3: a denied request should fail promptly, but took {waited:?}"
    );

    let lock = subject.lock(&subject.key("again"), subject.long());
    grant_eventually(subject, &lock).await;
    release(&lock).await;
}

/// Requests that are blocked on one key do not hold up other keys.
pub(crate) async fn w2_other_keys_are_served_while_one_hangs(subject: &Subject) {
    let Some(stall) = subject.stall() else { return };
    let stalled = subject.key("stalled");
    stall.turn_on_for(&stalled).await;
    let hanging: Vec<_> = (0..20)
        .map(|_| {
            let lock = subject.lock(&stalled, subject.long());
            tokio::spawn(async move { lock.try_acquire().await })
        })
        .collect();
    subject.pass(subject.units(1) / 4).await;

    let lock = subject.lock(&subject.key("other"), subject.long());
    let timeout = subject.clock().sleep(subject.units(6));
    let served = async {
        grant(&lock).await;
        assert!(try_renew(&lock).await, "guarantee T2: {lock} should hold its key");
        release(&lock).await;
    };
    let in_time = tokio::select! {
        () = served => true,
        () = timeout => false,
    };
    stall.turn_off_for(&stalled).await;

    assert!(
        in_time,
        "guarantee W2: {lock} should not have to wait for requests that are blocked on another \
         key, but timed out"
    );

    let mut grants = 0;
    for request in hanging {
        // A store may abort requests that have been blocked for a long time.
        grants += usize::from(matches!(request.await.unwrap(), Ok(Attempt::Granted(_))));
    }
    assert!(
        grants <= 1,
        "guarantee E1: at most one of 20 owners should be granted `{stalled}`, but {grants} were"
    );
}
