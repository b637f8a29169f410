//! Batched renewal on a quorum of memory stores, in virtual time.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use lock_core::backend::{Claim, RenewBatch as _};
use lock_core::{ErrorKind, LockClient, LockGuard, LockProvider, OwnerToken};
use lock_memory::{Fault, Verb};
use lock_quorum::Quorum;
use lock_testkit::internals::batching::{Batching, TTL, Trouble, hold, release};
use lock_testkit::{Outcome, Pace, Subject, cases, check};
use tokio::time::sleep;

async fn holding(ttl: Duration) -> ([Arc<Batching>; 3], Vec<LockGuard>) {
    let nodes = [(); 3].map(|()| Batching::new());
    // Owner tokens seed the renewal jitter. Random ones sometimes leave a lock without a batch.
    let next = AtomicU64::new(0);
    let mint = move || Ok(OwnerToken::from_text(&next.fetch_add(1, Relaxed).to_string()));
    let quorum = Quorum::new(nodes.clone()).unwrap();
    let locks = LockClient::builder(quorum).owner_tokens(mint).build().unwrap();
    let guards = hold(&locks, "k", 300, ttl).await;
    (nodes, guards)
}

/// Covers T3, Q1, R-37.
#[tokio::test(start_paused = true)]
async fn failing_minority_causes_no_losses_or_single_renewals() {
    let slow = Trouble::Takes(Duration::from_millis(190));
    for trouble in [Trouble::Hangs, Trouble::Fails(ErrorKind::Unavailable), slow] {
        // With this TTL, the renewal timeout is shorter than the node timeout.
        let ttl = Duration::from_millis(500);
        let (nodes, guards) = holding(ttl).await;
        nodes[0].set(trouble);
        sleep(4 * ttl).await;
        assert!(nodes[1].singles() < 50, "{trouble:?}: {} single requests", nodes[1].singles());
        release(guards).await;
    }
}

/// Covers T3, Q1, B-Q8.
#[tokio::test(start_paused = true)]
async fn minority_cannot_renew() {
    let (nodes, guards) = holding(TTL).await;
    for node in &nodes[1..] {
        node.set(Trouble::Fails(ErrorKind::Unavailable));
        node.faults.always(Verb::Renew, Fault::unavailable());
    }
    sleep(TTL).await;
    assert!(guards.iter().all(|guard| !guard.is_held()));
}

/// Each node in turn loses all its keys and responds after the majority.
///
/// Covers T3, Q1.
#[tokio::test(start_paused = true)]
async fn node_that_lost_its_keys_is_repaired() {
    let (nodes, guards) = holding(TTL).await;
    for node in &nodes {
        guards.iter().for_each(|guard| node.store.expire_now(guard.key()));
        node.set(Trouble::Takes(Duration::from_millis(150)));
        sleep(TTL).await;
        node.set(None);
        let locks = LockClient::new(node.store.clone());
        for guard in &guards {
            assert!(!locks.inspect(guard.key().clone()).await.unwrap().is_free());
        }
    }
}

/// Wipes a node's keys and waits for the repair, in which the node grants them with new tokens.
async fn restart(node: &Batching, guards: &[LockGuard]) {
    guards.iter().for_each(|guard| node.store.expire_now(guard.key()));
    sleep(2 * TTL).await;
}

/// Covers T3, Q1.
#[tokio::test(start_paused = true)]
async fn batching_resumes_after_each_node_is_repaired() {
    let (nodes, guards) = holding(TTL).await;
    for node in &nodes {
        restart(node, &guards).await;
        node.faults.forget_calls();
        sleep(TTL).await;
        assert_eq!(node.singles(), 0);
    }
    release(guards).await;
}

/// The lease expires on a majority of nodes, which then receive late copies of the acquisition.
///
/// Covers T3, Q1, G2.
#[tokio::test(start_paused = true)]
async fn new_grant_is_not_mistaken_for_a_repaired_one() {
    let (nodes, mut guards) = holding(TTL).await;
    restart(&nodes[0], &guards).await;
    let lost = guards.swap_remove(150);
    let claim = Claim::new(lost.key().clone(), *lost.owner_token(), TTL.try_into().unwrap());
    for node in &nodes[1..] {
        node.store.expire_now(lost.key());
        let _ = node.store.lock(claim.clone()).try_acquire().await.unwrap();
    }
    sleep(TTL / 2).await;
    assert!(!lost.is_held());
    release(guards).await;
}

/// Covers T3, Q1.
#[tokio::test(start_paused = true)]
async fn lost_lock_does_not_affect_the_next_grant_of_its_claim() {
    let nodes = [(); 3].map(|()| Batching::new());
    let quorum = Quorum::new(nodes.clone()).unwrap();
    let claim = Claim::mint("k", TTL).unwrap();
    let lost = quorum.lock(claim.clone());
    let next = quorum.lock(claim.clone());
    let _ = lost.try_acquire().await.unwrap();
    sleep(TTL / 3).await;
    nodes[0].store.expire_now(claim.key());
    let _ = lost.renew(claim.ttl()).await.unwrap();
    sleep(2 * TTL).await;
    // Every node adopts this token.
    let floor = lock_core::FencingToken::new(1 << 52).unwrap();
    let _ = next.as_fencing_floor().unwrap().try_acquire_above(floor).await.unwrap();
    sleep(TTL / 3).await;
    let _ = next.renew(claim.ttl()).await.unwrap();
    assert!(quorum.renew_batch(&[claim]).await.unwrap()[0].is_some());
}

/// Covers T3, Q1.
#[test]
fn suite_accepts_a_node_that_missed_an_acquisition() {
    for case in cases::all().into_iter().filter(|case| case.name.starts_with("t3_")) {
        let outcome = check("missed", Pace::Paused, case, || async {
            let nodes = [(); 3].map(|()| Batching::new());
            let denied = lock_core::Error::new(ErrorKind::Denied, "injected");
            // The first three attempts measure the latency.
            nodes[0].faults.next(Verb::TryAcquire, 4, Fault::Fail(denied));
            Subject::new(Quorum::new(nodes).unwrap())
        });
        assert_matches!(outcome, Ok(Outcome::Shown), "{case:?}");
    }
}

/// Covers T3, Q1.
#[tokio::test(start_paused = true)]
async fn restart_of_a_node_costs_no_lock_on_a_slow_link() {
    let nodes = [(); 3].map(|()| Batching::new());
    let locks = LockClient::new(Quorum::new(nodes.clone()).unwrap());
    let guards = hold(&locks, "k", 1_000, Duration::from_secs(12)).await;
    let latency = Duration::from_millis(500);
    for node in &nodes {
        node.set(Trouble::Takes(latency));
        node.faults.always(Verb::Renew, Fault::DelayAnswer(latency));
        node.faults.always(Verb::TryAcquire, Fault::DelayAnswer(latency));
    }
    sleep(TTL).await;
    guards.iter().for_each(|guard| nodes[0].store.expire_now(guard.key()));
    sleep(2 * TTL).await;
    assert_eq!(guards.iter().filter(|guard| !guard.is_held()).count(), 0);
}
