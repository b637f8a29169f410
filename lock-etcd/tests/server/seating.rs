//! Permits of one provider that take their seats in one transaction.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lock_core::backend::{Attempt, Grant, Limit, Mode, Release, Renewal};
use lock_core::{Lock, LockKey, LockProvider as _};
use lock_etcd::EtcdProvider;
use lock_harness::Proxy;
use lock_harness::etcd::{Cluster, PREFIX};
use lock_harness::proxy::{Action, Direction};
use tokio::time::timeout;

use crate::support::{
    Admin, TIMEOUT, attempt, claim, provider, release, renew, unique_prefix, until, when_available,
};

fn permit(store: &EtcdProvider, limit: u32) -> Arc<dyn Lock> {
    store.lock(claim("k").with_mode(Mode::Permit { of: Limit::new(limit).unwrap() }))
}

fn as_grant(attempt: &Attempt) -> Option<Grant> {
    if let Attempt::Granted(grant) = attempt { Some(*grant) } else { None }
}

async fn grant(lock: &dyn Lock) -> Grant {
    as_grant(&attempt(lock).await).unwrap()
}

/// Makes all attempts at once, and returns the grants in the order of their seats.
async fn grant_together(locks: &[Arc<dyn Lock>]) -> Vec<Grant> {
    let attempts = join_all(locks.iter().map(|lock| attempt(&**lock))).await;
    let mut grants: Vec<_> = attempts.iter().filter_map(as_grant).collect();
    grants.sort_by_key(|grant| grant.seat);
    grants
}

fn seats(grants: &[Grant]) -> Vec<u32> {
    grants.iter().map(|grant| grant.seat.unwrap()).collect()
}

/// Covers F1, P1, P3, U1.
#[tokio::test]
async fn concurrent_permits_do_not_race_and_get_tokens_of_their_own() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let admin = Admin::new(port);
    let store = provider(&[port], PREFIX).await;
    let earlier = [permit(&store, 41), permit(&store, 41)];
    grant(&*earlier[0]).await;
    let before = grant(&*earlier[1]).await;
    release(&*earlier[0]).await;

    let locks: Vec<_> = (0..50).map(|_| permit(&store, 41)).collect();
    assert_eq!(when_available(async || locks[0].release().await).await, Release::NotHeld);
    let log = admin.status("raftIndex");
    let grants = grant_together(&locks).await;

    // Each needs a lease and a write. Racing for the seats would take hundreds of writes.
    let entries = admin.status("raftIndex") - log;
    assert!(entries < 200, "{entries} entries in the Raft log");
    assert_eq!(seats(&grants), [0].into_iter().chain(2..41).collect::<Vec<_>>());
    assert_eq!(attempt(&*locks[0]).await, Attempt::Undone);
    assert_eq!(grant_together(&locks).await, grants, "a repeated attempt keeps its grant");

    let tokens: BTreeSet<_> = grants.iter().map(|grant| grant.fencing.unwrap()).collect();
    let after = grant(&*permit(&store, 42)).await;
    assert_eq!(tokens.len(), grants.len());
    assert!(
        tokens.iter().all(|&token| before.fencing < Some(token) && Some(token) < after.fencing)
    );
    // The holders have one each, and the tombstone has one.
    until("no lease is left over", async || admin.leases().len() == 43).await;
}

/// Covers P3.
#[tokio::test]
async fn waiter_does_not_take_a_seat_that_another_has_taken_since_its_view() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let proxy = Proxy::to(port);
    let near = provider(&[port], &prefix).await;
    let far = provider(&[proxy.port], &prefix).await;
    let holders = [permit(&near, 2), permit(&near, 2)];
    for holder in &holders {
        grant(&**holder).await;
    }
    let first = permit(&far, 2);
    let second = permit(&near, 2);
    let mut subscriptions = Vec::new();
    for waiter in [&first, &second] {
        let queue = waiter.as_queue().unwrap();
        subscriptions.push(queue.subscribe().await.unwrap());
        let attempt = when_available(async || queue.try_acquire_or_enqueue().await).await;
        assert_matches!(attempt, Attempt::Held(_));
    }

    // The first waiter sees only seat 1 become free. The second leaves it seat 0, and takes seat 1.
    release(&*holders[1]).await;
    assert!(timeout(TIMEOUT, subscriptions[0].next()).await.unwrap().is_some());
    proxy.refuse(true);
    release(&*holders[0]).await;
    let taken = grant(&*second).await;
    proxy.refuse(false);
    assert_ne!(grant(&*first).await.seat, taken.seat);
}

/// An attempt leaves this state if it fails between its two writes.
///
/// Covers E2, F1, I1, P3.
#[tokio::test]
async fn permit_without_a_token_keeps_its_seat_but_is_not_granted_yet() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let admin = Admin::new(port);
    let store = provider(&[port], &prefix).await;
    let [gone, lock, other] = [(); 3].map(|()| permit(&store, 2));
    grant(&*gone).await;
    grant(&*lock).await;
    release(&*gone).await;
    let mut key = admin.key(&format!("{prefix}k/"));
    key.value = key.value.replace(" base=", " token=0 unknown=");
    admin.put(&key);

    let occupancy = store.as_inspect().unwrap().inspect(&LockKey::new("k").unwrap()).await.unwrap();
    assert_eq!(occupancy.holders()[0].fencing(), None);
    assert_eq!(renew(&*lock).await, Renewal::Lost);
    let earlier = grant(&*other).await;
    release(&*other).await;

    let granted = grant(&*lock).await;
    assert!(granted.seat == Some(1) && granted.fencing > earlier.fencing, "{granted:?}");
    assert_eq!(renew(&*lock).await, Renewal::Renewed(granted));
}

/// Covers P3.
#[tokio::test]
async fn permits_are_granted_if_the_server_rejects_large_transactions() {
    let cluster = Cluster::single(&["--max-txn-ops=8"]);
    let store = provider(&[cluster.members[0].port], PREFIX).await;
    let locks: Vec<_> = (0..16).map(|_| permit(&store, 16)).collect();
    assert_eq!(seats(&grant_together(&locks).await), Vec::from_iter(0..16));
}

/// Covers W2.
#[tokio::test]
async fn hanging_write_does_not_hold_up_later_permits() {
    let cluster = Cluster::common();
    let port = cluster.members[0].port;
    let hangs = Arc::new(AtomicBool::new(false));
    let has_hung = Arc::clone(&hangs);
    let proxy = Proxy::with_filter(Some(port), move |_| {
        let has_hung = Arc::clone(&has_hung);
        let mut is_dead = false;
        move |direction, bytes: &[u8]| {
            let is_write = direction == Direction::Request
                && String::from_utf8_lossy(bytes).contains("permit held");
            is_dead |= is_write && !has_hung.swap(true, Ordering::SeqCst);
            if is_dead { Action::Discard } else { Action::Forward }
        }
    });
    let store = provider(&[proxy.port], &unique_prefix()).await;
    let stuck = permit(&store, 2);
    let lock = permit(&store, 2);
    let stuck = tokio::spawn(async move { stuck.try_acquire().await });
    until("the write hangs", async || hangs.load(Ordering::SeqCst)).await;

    // The first tries may still use the dead connection.
    let limit = Duration::from_secs(3);
    let is_granted =
        async || matches!(timeout(limit, lock.try_acquire()).await, Ok(Ok(Attempt::Granted(_))));
    until("the later permit is granted", is_granted).await;
    assert!(!stuck.is_finished());
}
