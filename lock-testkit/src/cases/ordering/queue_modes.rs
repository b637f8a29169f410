//! Queue order across lock modes: which claims wait for which, and which are granted together (M3).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_core::backend::Signal;
use lock_core::{Capability, Fairness, LockKey};

use super::queue::{Queued, may_lapse};
use crate::base::skip::SkipKind;
use crate::cases::support::{expect_held, grant, release, renew};
use crate::subject::Subject;

/// Skips the case and returns `true` if grants by the queue could lapse while the case confirms
/// this many in sequence.
pub(in crate::cases) fn is_too_slow(subject: &Subject, grants: u32) -> bool {
    let is_too_slow = subject.latency() * (grants + 1) > Signal::CONFIRM_WINDOW / 2;
    if is_too_slow {
        subject.skip(
            SkipKind::Slow,
            "grants by the queue could lapse before the case confirms them all",
        );
    }
    is_too_slow
}

fn lacks_readers_that_queue(subject: &Subject) -> bool {
    subject.lacks(Capability::SharedLocks) || subject.lacks(Capability::Queue)
}

fn lacks_permits_that_queue(subject: &Subject) -> bool {
    subject.lacks(Capability::Semaphores) || subject.lacks(Capability::Queue)
}

/// A reader waits behind a writer that queued earlier, even though only readers hold the key.
pub(crate) async fn m3_a_reader_goes_behind_a_waiting_writer(subject: &Subject) {
    if lacks_readers_that_queue(subject) {
        return;
    }
    let key = subject.key("k");
    let early = subject.reader(&key, subject.long());
    grant(&early).await;
    let mut writer = Queued::join(subject.lock(&key, subject.long())).await;
    let mut late = Queued::join(subject.reader(&key, subject.long())).await;
    expect_held(&subject.reader(&key, subject.long())).await;
    renew(&early).await;
    release(&early).await;
    writer.await_grant(subject).await;
    expect_held(&late.lock).await;
    release(&writer.lock).await;
    late.await_grant(subject).await;
}

/// One release grants the key to all readers at the head of the queue, up to the next writer.
pub(crate) async fn m3_bm3_readers_at_the_head_enter_together(subject: &Subject) {
    if lacks_readers_that_queue(subject) || is_too_slow(subject, 4) {
        return;
    }

    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    grant(&first).await;
    let mut readers = Vec::new();
    for _ in 0..4 {
        readers.push(Queued::join(subject.reader(&key, subject.long())).await);
    }
    let mut writer = Queued::join(subject.lock(&key, subject.long())).await;
    let mut last = Queued::join(subject.reader(&key, subject.long())).await;

    release(&first).await;
    for reader in &mut readers {
        reader.await_grant(subject).await;
    }
    expect_held(&last.lock).await;

    for reader in &readers {
        expect_held(&writer.lock).await;
        release(&reader.lock).await;
    }
    writer.await_grant(subject).await;
    expect_held(&last.lock).await;

    release(&writer.lock).await;
    last.await_grant(subject).await;
}

/// When a waiting writer gives up, the readers behind it join the current readers.
pub(crate) async fn m3_bp5_readers_enter_when_the_writer_before_them_gives_up(subject: &Subject) {
    if lacks_readers_that_queue(subject) || is_too_slow(subject, 2) {
        return;
    }

    let key = subject.key("k");
    let early = subject.reader(&key, subject.long());
    grant(&early).await;
    let writer = Queued::join(subject.lock(&key, subject.long())).await;
    let mut late = [(); 2].map(|()| None);
    for reader in &mut late {
        *reader = Some(Queued::join(subject.reader(&key, subject.long())).await);
    }

    let _ = writer.lock.release().await.unwrap();
    for reader in late.iter_mut().flatten() {
        reader.await_grant(subject).await;
    }
    renew(&early).await;
}

/// A writer that died in the queue delays the readers behind it by at most one confirmation window
/// after the key is released.
pub(crate) async fn m3_bp5_a_dead_writer_keeps_readers_waiting_for_one_window(subject: &Subject) {
    if lacks_readers_that_queue(subject) {
        return;
    }
    let key = subject.key("k");
    let early = subject.reader(&key, subject.long());
    grant(&early).await;
    let _dead = Queued::join(subject.lock(&key, subject.long())).await;
    let late = Queued::join(subject.reader(&key, subject.long())).await;
    release(&early).await;
    subject.outlast(Signal::CONFIRM_WINDOW).await;
    grant(&late.lock).await;
    grant(&subject.reader(&key, subject.long())).await;
}

/// A reader that does not confirm its grant by the queue blocks others for at most one window.
pub(crate) async fn m2_bp5_a_dead_reader_holds_a_writer_up_for_one_window(subject: &Subject) {
    if lacks_readers_that_queue(subject) || is_too_slow(subject, 2) {
        return;
    }

    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    grant(&first).await;
    let _dead = Queued::join(subject.reader(&key, subject.long())).await;
    let mut alive = Queued::join(subject.reader(&key, subject.long())).await;
    let writer = Queued::join(subject.lock(&key, subject.long())).await;

    release(&first).await;
    alive.await_grant(subject).await;
    subject.outlast(Signal::CONFIRM_WINDOW).await;
    renew(&alive.lock).await;

    release(&alive.lock).await;
    subject.outlast(Signal::CONFIRM_WINDOW).await;
    grant(&writer.lock).await;
}

/// Permits are granted in arrival order: up to the limit when an exclusive holder releases, and
/// then one per released permit.
pub(crate) async fn m3_p1_permits_are_granted_in_the_order_of_arrival(subject: &Subject) {
    if lacks_permits_that_queue(subject) || is_too_slow(subject, 2) {
        return;
    }

    let key = subject.key("k");
    let exclusive = subject.lock(&key, subject.long());
    grant(&exclusive).await;
    let mut waiters = Vec::new();
    for _ in 0..4 {
        waiters.push(Queued::join(subject.permit(&key, 2, subject.long())).await);
    }

    release(&exclusive).await;
    waiters[0].await_grant(subject).await;
    waiters[1].await_grant(subject).await;
    expect_held(&waiters[3].lock).await;
    expect_held(&subject.permit(&key, 2, subject.long())).await;

    release(&waiters[0].lock).await;
    waiters[2].await_grant(subject).await;
    expect_held(&waiters[3].lock).await;
    release(&waiters[1].lock).await;
    waiters[3].await_grant(subject).await;
}

/// Permit claims do not overtake an earlier exclusive claim, so it cannot be starved.
pub(crate) async fn m3_p4_a_permit_goes_behind_a_waiting_exclusive_claim(subject: &Subject) {
    if lacks_permits_that_queue(subject) {
        return;
    }
    let key = subject.key("k");
    let permit = subject.permit(&key, 3, subject.long());
    grant(&permit).await;
    let mut all = Queued::join(subject.lock(&key, subject.long())).await;
    let mut late = Queued::join(subject.permit(&key, 3, subject.long())).await;
    expect_held(&subject.permit(&key, 3, subject.long())).await;
    release(&permit).await;
    all.await_grant(subject).await;
    expect_held(&late.lock).await;
    release(&all.lock).await;
    late.await_grant(subject).await;
}

/// Once a permit expires, the next attempt by any owner grants it to the head of the queue.
pub(crate) async fn m3_p1_an_expired_permit_goes_to_the_head_of_the_queue(subject: &Subject) {
    if lacks_permits_that_queue(subject) {
        return;
    }
    let key = subject.key("k");
    let ttl = subject.units(2);
    if may_lapse(subject, ttl) {
        return;
    }
    grant(&subject.permit(&key, 2, subject.long())).await;
    grant(&subject.permit(&key, 2, ttl)).await;
    let mut first = Queued::join(subject.permit(&key, 2, subject.long())).await;
    subject.outlast(ttl).await;
    expect_held(&subject.permit(&key, 2, subject.long())).await;
    first.await_grant(subject).await;
}

/// A writer is granted the key even under a steady stream of readers.
pub(crate) async fn m3_bm4_a_writer_gets_in_under_a_stream_of_readers(subject: &Subject) {
    if lacks_readers_that_queue(subject) {
        return;
    }
    for fairness in [Fairness::Turns, Fairness::Fifo] {
        stream(subject, &subject.key(&fairness.to_string()), fairness).await;
    }
}

async fn stream(subject: &Subject, key: &LockKey, fairness: Fairness) {
    let done = Arc::new(AtomicBool::new(false));
    let hold_time = subject.units(1) / 10;

    // Stagger the readers, so that their holds overlap.
    let readers: Vec<_> = (0..6)
        .map(|number| {
            let client = subject.client();
            let key = key.clone();
            let done = Arc::clone(&done);
            tokio::spawn(async move {
                client.clock().sleep(hold_time * number / 6).await;
                while !done.load(Ordering::Relaxed) {
                    let acquire = client.lock(&key).shared().fairness(fairness).wait_forever();
                    let guard = acquire.acquire().await.unwrap();
                    client.clock().sleep(hold_time).await;
                    guard.release().await.unwrap();
                }
            })
        })
        .collect();
    subject.pass(hold_time * 2).await;

    let writer = subject.client();
    for _ in 0..3 {
        let acquire = writer.lock(key).fairness(fairness).wait_at_most(subject.units(20));
        let guard = acquire.acquire().await.unwrap();
        subject.pass(Duration::from_millis(1)).await;
        guard.release().await.unwrap();
    }

    done.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.await.unwrap();
    }
}

/// Readers in one client that are waiting for a writer are granted the key together.
pub(crate) async fn m3_bm3_the_readers_of_one_client_enter_together(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let client = subject.client();
    let writer = client.lock(&key).acquire().await.unwrap();

    let reading = Arc::new(tokio::sync::Barrier::new(8));
    let readers: Vec<_> = (0..8)
        .map(|_| {
            let acquire = client.lock(&key).shared();
            let reading = Arc::clone(&reading);
            tokio::spawn(async move {
                let guard = acquire.acquire().await.unwrap();
                reading.wait().await; // each holds the key until all of them do
                guard.release().await.unwrap();
            })
        })
        .collect();
    subject.pass(subject.units(1) / 10).await;

    writer.release().await.unwrap();
    for reader in readers {
        reader.await.unwrap();
    }
    client.lock(&key).acquire().await.unwrap().release().await.unwrap();
}
