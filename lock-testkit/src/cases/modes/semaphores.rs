//! Clients that share a semaphore (P1, P3).

use std::time::Duration;

use lock_core::backend::{Limit, Mode};
use lock_core::{Capability, LockClient};

use crate::cases::support::{contend, poll_and_drop};
use crate::subject::Subject;

/// Twelve workers on four clients share three permits. At most three run concurrently, each with a
/// different seat.
pub(crate) async fn p1_p3_bm10_holds_of_a_semaphore_never_exceed_its_limit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    let clients: Vec<_> = (0..4).map(|_| subject.client()).collect();
    let mode = Mode::Permit { of: Limit::new(3).unwrap() };
    let workers = (0..12).map(|number| (clients[number % 4].clone(), mode));
    contend(subject, workers.collect(), 6).await;
}

/// Wherever an acquisition is cancelled, every permit stays available.
pub(crate) async fn p1_g5_bm11_a_dropped_acquisition_takes_no_permit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }
    let key = subject.key("k");
    let client = subject.client();
    for polls in 1..12 {
        let acquire = client.semaphore(&key, 2).acquire();
        poll_and_drop(polls, acquire).await;
        client.drain().await;
        let first = client.semaphore(&key, 2).try_acquire().await.unwrap();
        let second = client.semaphore(&key, 2).try_acquire().await.unwrap();
        first.release().await.unwrap();
        second.release().await.unwrap();
    }
}

/// A permit released by another client is granted immediately, even to a client that has just
/// received one through a hand-over.
pub(crate) async fn p1_m3_a_permit_given_back_elsewhere_is_used_at_once(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) || subject.lacks(Capability::Queue) {
        return;
    }

    let key = subject.key("k");
    let ours = subject.client();
    let theirs = subject.client();
    let acquire = |client: &LockClient| client.semaphore(&key, 2).wait_forever();
    let first = acquire(&ours).acquire().await.unwrap();
    let other = acquire(&theirs).acquire().await.unwrap();

    // The first waiter gets this client's own permit, and the second needs the other client's.
    let waiters = [(); 2].map(|()| tokio::spawn(acquire(&ours).acquire()));
    subject.pass(Duration::from_millis(100) + subject.latency() * 10).await;
    first.release().await.unwrap();
    subject.pass(Duration::from_millis(100) + subject.latency() * 10).await;

    let freed = subject.clock().now();
    other.release().await.unwrap();
    let mut guards = Vec::new();
    for waiter in waiters {
        guards.push(waiter.await.unwrap().unwrap());
    }

    let took = subject.clock().now().since(freed);
    let max = Duration::from_secs(1) + subject.latency() * 20;
    assert!(
        took < max,
        "guarantee M3: a waiter should get a free permit within {max:?}, but took {took:?}"
    );
    drop(guards);
}
