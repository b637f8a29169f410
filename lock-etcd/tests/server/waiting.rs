//! Waiters that lose their place, do not respond, or run on another runtime.

use std::assert_matches;

use lock_core::LockProvider as _;
use lock_core::backend::Attempt;
use lock_harness::etcd::Cluster;
use tokio::time::timeout;

use crate::support::{
    Admin, TIMEOUT, attempt, claim, grant, provider, release, unique_prefix, until, when_available,
};

/// Covers M3, G5.
#[tokio::test]
async fn waiter_that_never_confirms_its_grant_does_not_block_the_lock_for_ever() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let store = provider(&[cluster.members[0].port], &prefix).await;
    let (holder, _) = grant(&store, "k").await;
    let waiter = store.lock(claim("k"));
    let queue = waiter.as_queue().unwrap();
    let _unread = queue.subscribe().await.unwrap();
    when_available(async || queue.try_acquire_or_enqueue().await.map(drop)).await;
    release(&*holder).await;

    let other = store.lock(claim("k"));
    until("the lock is free", async || matches!(attempt(&*other).await, Attempt::Granted(_))).await;
}

/// etcd's own recipe has granted locks to such waiters.
///
/// Covers E1, M3.
#[tokio::test]
async fn waiter_that_lost_its_place_joins_again_and_is_not_granted() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let store = provider(&[port], &prefix).await;
    let admin = Admin::new(port);
    let _holder = grant(&store, "k").await;
    let waiter = store.lock(claim("k"));
    let queue = waiter.as_queue().unwrap();
    let _subscription = queue.subscribe().await.unwrap();
    for _ in 0..2 {
        let mut place = None;
        until("the waiter has a place", async || {
            let attempt = when_available(async || queue.try_acquire_or_enqueue().await).await;
            assert_matches!(attempt, Attempt::Held(_));
            place = admin.keys(&prefix).into_iter().find(|key| key.value.contains(" waiting "));
            place.is_some()
        })
        .await;
        admin.delete(&place.unwrap().name);
    }
}

/// Covers N1.
#[test]
fn waiter_is_notified_although_an_earlier_waiters_runtime_is_idle() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let idle = runtime();
    let busy = runtime();
    let store = idle.block_on(provider(&[cluster.members[0].port], &prefix));
    let subscribe = async || store.lock(claim("k")).as_hints().unwrap().subscribe().await.unwrap();
    let (holder, _) = idle.block_on(grant(&store, "k"));
    drop(idle.block_on(subscribe()));

    busy.block_on(async {
        let mut subscription = subscribe().await;
        release(&*holder).await;
        assert!(timeout(TIMEOUT, subscription.next()).await.unwrap().is_some());
    });
}
