//! Foreign data: anything that this library did not write is never taken over or changed (X1).

use std::time::Duration;

use lock_core::backend::{Attempt, BatchOperation, BatchResponse, Release, Renewal, Transfer, Ttl};
use lock_core::{Capability, FencingToken, LockKey, Result};

use crate::cases::support::{elapsed, enqueue, expect_undone, grant, held_key, release};
use crate::subject::{Foreign, Subject};
use crate::tracking::handle::Handle;

/// Foreign data in the location where a key's lock would be stored.
struct Planted<'a> {
    subject: &'a Subject,
    key: LockKey,
    what: Foreign,
    text: Option<String>,
}

impl<'a> Planted<'a> {
    /// Plants foreign data, or skips the case if the subject cannot.
    async fn at(subject: &'a Subject, key: LockKey, what: Foreign) -> Option<Self> {
        let plant = subject.plant()?;
        let read = subject.read()?;
        if !plant.call((key.clone(), what)).await {
            subject
                .unsupported(format!("the store cannot hold this kind of foreign data: {what:?}"));
            return None;
        }
        let text = read.call(key.clone()).await;
        assert!(
            text.is_some(),
            "`plant_with` should read back the {what:?} that it planted, but found nothing"
        );
        Some(Self { subject, key, what, text })
    }

    /// Asserts that the foreign data has not changed.
    async fn assert_intact(&self, after: &str) {
        let now = self
            .subject
            .read()
            .expect("the case should have checked for the hook")
            .call(self.key.clone())
            .await;
        let Self { what, key, text, .. } = self;
        assert_eq!(
            &now, text,
            "guarantee X1: {after} should not change the foreign {what:?} at `{key}`"
        );
    }

    /// Returns a lock on the key for a fresh owner.
    fn lock(&self) -> Handle {
        self.subject.lock(&self.key, self.subject.long())
    }

    /// Sends every acquiring operation, each with a fresh owner, and returns the responses.
    async fn attempts(&self) -> Vec<(&'static str, Result<Attempt>)> {
        let mut responses = vec![("try_acquire", self.lock().try_acquire().await)];

        if self.subject.has(Capability::Hints) {
            let waiter = self.lock();
            let _subscription = waiter.subscribe().await.unwrap();
            responses.push(("try_acquire_or_listen", waiter.listen().await));
        }

        if self.subject.has(Capability::Queue) {
            let waiter = self.lock();
            let _subscription = waiter.subscribe().await.unwrap();
            responses.push(("try_acquire_or_enqueue", waiter.enqueue().await));
            let _ = waiter.release().await;
        }

        if self.subject.has(Capability::FencingFloor) {
            let floor = FencingToken::new(1).unwrap();
            responses.push(("try_acquire_above", self.lock().try_acquire_above(floor).await));
        }

        if let Some(batches) = self.subject.provider().as_batch() {
            let batch = [BatchOperation::Acquire(self.lock().claim().clone())];
            let applying = self.subject.resends().send(|| batches.apply_batch(&batch));
            match applying.await.unwrap()[..] {
                [None] => self.assert_intact("a skipped acquisition").await,
                [Some(BatchResponse::Held(busy))] => {
                    responses.push(("apply_batch", Ok(Attempt::Held(busy))));
                }
                ref other => panic!(
                    "guarantee X1: a batch should skip a key with a foreign {:?} or report it as \
                     held, but returned {other:?}",
                    self.what
                ),
            }
        }

        responses
    }
}

/// Another library's lock blocks every acquiring operation, and the response marks it as foreign.
pub(crate) async fn x1_e1_a_lock_of_another_library_counts_as_held(subject: &Subject) {
    for (name, what) in [("lock", Foreign::Lock), ("timed", Foreign::LockFor(subject.long()))] {
        let Some(planted) = Planted::at(subject, subject.key(name), what).await else { return };
        for (operation, response) in planted.attempts().await {
            let Ok(Attempt::Held(busy)) = response else {
                panic!(
                    "guarantee X1: `{operation}` should return `Held` for a key with a foreign \
                     {what:?}, but got {response:?}"
                );
            };
            assert!(
                busy.foreign && busy.contested,
                "guarantee X1: `{operation}` should mark the {what:?} as foreign and contested, \
                 but got {busy:?}"
            );

            let max = subject.max_remaining(subject.long());
            let is_plausible = match what {
                Foreign::Lock => busy.remaining.is_none(),
                _ => busy.remaining.is_none_or(|left| left <= max),
            };
            assert!(
                is_plausible,
                "guarantee X1: `{operation}` reported the wrong remaining time, {:?}, for a \
                 foreign {what:?}",
                busy.remaining
            );

            planted.assert_intact(operation).await;
        }
    }
}

/// Data that is not a lock and never expires is reported as an error, because waiting would be
/// pointless.
pub(crate) async fn x1_w3_data_that_is_no_lock_is_an_error(subject: &Subject) {
    let Some(planted) = Planted::at(subject, subject.key("k"), Foreign::Data).await else { return };
    for (operation, response) in planted.attempts().await {
        let is_foreign = response.as_ref().is_err_and(lock_core::Error::is_foreign);
        assert!(
            is_foreign,
            "guarantee X1: `{operation}` on a key with unrelated data should fail with \
             `ErrorKind::Foreign`, but got {response:?}"
        );
        planted.assert_intact(operation).await;
    }

    let error = subject.client().lock(&planted.key).wait_forever().acquire().await.unwrap_err();
    assert!(
        error.is_foreign(),
        "guarantee X1: the acquisition should fail with `ErrorKind::Foreign`, but got: {error}"
    );
    planted.assert_intact("a client's acquisition").await;
}

/// Renewing, releasing, handing over and raising the token neither change foreign data nor report
/// success.
pub(crate) async fn x1_e3_no_verb_changes_foreign_data(subject: &Subject) {
    let kinds = [
        ("lock", Foreign::Lock),
        ("timed", Foreign::LockFor(subject.long())),
        ("data", Foreign::Data),
    ];

    for (name, what) in kinds {
        let Some(planted) = Planted::at(subject, subject.key(name), what).await else { continue };
        let lock = planted.lock();

        let renewed = lock.renew(lock.claim().ttl()).await;
        assert!(
            !matches!(renewed, Ok(Renewal::Renewed(_))),
            "guarantee X1: {lock} should not be able to renew a foreign {what:?}, but got \
             {renewed:?}"
        );
        planted.assert_intact("`renew`").await;

        if subject.has(Capability::FencingFloor) {
            let raised = lock.raise(FencingToken::new(1_000_000).unwrap()).await;
            assert!(
                !matches!(raised, Ok(Some(_))),
                "guarantee X1: {lock} should not be able to raise the token of a foreign \
                 {what:?}, but got {raised:?}"
            );
            planted.assert_intact("`raise`").await;
        }

        if subject.has(Capability::HandOver) {
            let next = planted.lock();
            let given = planted.lock().hand_to(next.claim()).await;
            assert!(
                !matches!(given, Ok(Transfer::Granted { .. } | Transfer::Refused)),
                "guarantee X1: handing over a foreign {what:?} should fail, but got {given:?}"
            );
            planted.assert_intact("`hand_over`").await;
        }

        let response = lock.release().await;
        assert!(
            !matches!(response, Ok(Release::Released | Release::Contested)),
            "guarantee X1: {lock} should not be able to release a foreign {what:?}, but got \
             {response:?}"
        );
        planted.assert_intact("`release`").await;
        let _ = lock.release().await;
        planted.assert_intact("a second `release`").await;
    }
}

/// `inspect` marks a foreign holder as foreign, reports no fencing token for it, and changes
/// nothing.
pub(crate) async fn x1_i1_a_foreign_holder_is_marked_as_foreign(subject: &Subject) {
    if subject.lacks(Capability::Inspect) {
        return;
    }

    let key = subject.key("k");
    let before = subject.lock(&key, subject.long());
    grant(&before).await; // give the key a fencing token from this library
    release(&before).await;

    for what in [Foreign::Lock, Foreign::LockFor(subject.long())] {
        let Some(planted) = Planted::at(subject, key.clone(), what).await else { return };
        let holder = planted.lock().inspect().await.unwrap();
        let Some(holder) = holder else {
            panic!(
                "guarantee X1: `inspect` should report a holder for `{key}`, which has a foreign \
                 {what:?}, but found none"
            );
        };

        assert!(
            holder.is_foreign(),
            "guarantee I1: the {what:?} should be marked as foreign, but got {holder:?}"
        );
        assert_eq!(
            holder.fencing(),
            None,
            "guarantee I1: a foreign {what:?} should have no fencing token"
        );
        planted.assert_intact("`inspect`").await;
    }
}

/// The key becomes free when a foreign lock expires and no sooner, and tokens continue to increase.
pub(crate) async fn x1_t1_f1_a_foreign_lock_that_expires_leaves_the_key_free(subject: &Subject) {
    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    let last = grant(&first).await;
    release(&first).await;

    let ttl = subject.units(2);
    let before = subject.clock().now();
    let planted = Planted::at(subject, key.clone(), Foreign::LockFor(ttl)).await;
    if planted.is_none() {
        return;
    }

    let freed_at = subject.until_free(&key, subject.units(20)).await;
    let free_after = freed_at.since(before);
    assert!(
        free_after >= ttl - ttl / 50,
        "guarantee X1: a foreign lock should last for its TTL of {ttl:?}, but the key was free \
         after {free_after:?}"
    );

    let next = grant(&subject.lock(&key, subject.long())).await;
    let grows = !subject.has(Capability::Fencing) || next > last;
    assert!(
        grows,
        "guarantee F1: the next token should be greater than {last:?}, but got {next:?}"
    );
}

/// An owner whose key another library has overwritten no longer holds it, and cannot change the
/// foreign lock.
pub(crate) async fn x1_e3_a_key_that_another_library_took_is_lost(subject: &Subject) {
    let key = subject.key("k");
    let ours = subject.lock(&key, subject.long());
    grant(&ours).await;
    let Some(planted) = Planted::at(subject, key, Foreign::Lock).await else { return };
    let renewed = ours.renew(ours.claim().ttl()).await.unwrap();
    assert_eq!(renewed, Renewal::Lost, "guarantee E3: {ours} should no longer hold the key");
    planted.assert_intact("a renewal").await;
    let again = ours.try_acquire().await.unwrap();
    let rejected = matches!(again, Attempt::Held(_) | Attempt::Undone);
    assert!(rejected, "guarantee E1: the attempt by {ours} should be rejected, but got {again:?}");
    planted.assert_intact("an attempt").await;
    let response = ours.release().await.unwrap();
    assert_eq!(response, Release::NotHeld, "guarantee E3: {ours} should no longer hold the key");
    planted.assert_intact("a release").await;
}

/// The queue grants nothing while a foreign lock exists. Once it is gone, waiters get the key when
/// they retry.
pub(crate) async fn x1_m3_the_queue_grants_nothing_while_a_foreign_lock_is_there(
    subject: &Subject,
) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let waiter = subject.lock(&key, subject.long());
    let _subscription = waiter.subscribe().await.unwrap();
    enqueue(&waiter).await;

    // Replace the holder's lock with a foreign one.
    let ttl = subject.units(3);
    let what = Foreign::LockFor(ttl);
    let Some(planted) = Planted::at(subject, key.clone(), what).await else { return };
    let began = subject.clock().now();
    for lock in [&holder, &waiter] {
        let response = lock.renew(Ttl::new(subject.long()).unwrap()).await.unwrap();
        assert_eq!(
            response,
            Renewal::Lost,
            "guarantee E3: {lock} should not hold a key that has a foreign {what:?}"
        );
    }

    let _ = subject.lock(&key, subject.long()).try_acquire().await.unwrap();
    let _ = waiter.try_acquire().await.unwrap();
    if elapsed(subject.clock(), began) < ttl / 2 {
        planted.assert_intact("an attempt on a key with a queue").await;
    }

    // The waiter retries until the foreign lock expires.
    let deadline = subject.clock().now().after(subject.units(20) + subject.lateness());
    loop {
        match waiter.enqueue().await.unwrap() {
            Attempt::Granted(_) => return release(&waiter).await,
            response => assert!(
                subject.clock().now() < deadline,
                "guarantee M3: {waiter} should be granted the key once the foreign {what:?} \
                 expires, but got {response:?}"
            ),
        }
        subject.pass(Duration::from_millis(20)).await;
    }
}

/// An undo is remembered even while a foreign lock exists.
pub(crate) async fn x1_u1_an_undo_beside_a_foreign_lock_is_remembered(subject: &Subject) {
    let key = subject.key("k");
    let ttl = subject.units(2).min(Release::TOMBSTONE / 4);
    let planted = Planted::at(subject, key.clone(), Foreign::LockFor(ttl)).await;
    let Some(planted) = planted else { return };
    let late = planted.lock();
    let response = late.release().await.unwrap();
    assert_eq!(response, Release::NotHeld, "guarantee U1: {late} should not hold the key");
    subject.until_free(&key, subject.units(20)).await;
    expect_undone(&late).await;
}
