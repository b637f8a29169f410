//! Batches of renewals on a quorum of memory stores, in virtual time.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

#[path = "../../lock-core/tests/batching/mod.rs"]
mod batching;

use std::sync::Arc;
use std::time::Duration;

use batching::{Batching, TTL, Trouble, hold, release};
use lock_core::{ErrorKind, LockClient, LockGuard};
use lock_memory::{Fault, Verb};
use lock_quorum::Quorum;
use tokio::time::sleep;

async fn holding(ttl: Duration) -> ([Arc<Batching>; 3], Vec<LockGuard>) {
    let nodes = [(); 3].map(|()| Batching::new());
    let locks = LockClient::new(Quorum::new(nodes.clone()).unwrap());
    let guards = hold(&locks, "k", 300, ttl).await;
    (nodes, guards)
}

#[tokio::test(start_paused = true)]
async fn t3_q1_r37_a_failing_minority_costs_no_lock_and_no_single_requests() {
    let slow = Trouble::Takes(Duration::from_millis(190));
    for trouble in [Trouble::Hangs, Trouble::Fails(ErrorKind::Unavailable), slow] {
        // The time limit of such a renewal is shorter than that of a node.
        let ttl = Duration::from_millis(500);
        let (nodes, guards) = holding(ttl).await;
        nodes[0].set(trouble);
        sleep(4 * ttl).await;
        assert!(nodes[1].singles() < 50, "{trouble:?}: {} single requests", nodes[1].singles());
        release(guards).await;
    }
}

#[tokio::test(start_paused = true)]
async fn t3_q1_bq8_a_minority_renews_nothing() {
    let (nodes, guards) = holding(TTL).await;
    for node in &nodes[1..] {
        node.set(Trouble::Fails(ErrorKind::Unavailable));
        node.faults.always(Verb::Renew, Fault::unavailable());
    }
    sleep(TTL).await;
    assert!(guards.iter().all(|guard| !guard.is_held()));
}

/// Each node in turn loses all keys, and answers after the majority.
#[tokio::test(start_paused = true)]
async fn t3_q1_a_node_that_has_lost_its_keys_gets_them_back() {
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
