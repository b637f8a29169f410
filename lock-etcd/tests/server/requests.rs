//! Requests and watches whose connection fails at an awkward moment.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lock_core::LockProvider as _;
use lock_core::backend::{Attempt, Effect, Release, Renewal};
use lock_harness::Proxy;
use lock_harness::etcd::{Cluster, PREFIX};
use lock_harness::proxy::{Action, Direction};

use crate::support::{
    Admin, TIMEOUT, TTL, attempt, claim, grant, provider, provider_on_first, release, renew,
    unique_prefix, until, when_available,
};

/// Returns a proxy that closes the connection in place of each request that contains `text`, and
/// counts those requests.
pub(crate) fn losing(port: u16, text: &'static str) -> (Proxy, Arc<AtomicUsize>) {
    let lost = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&lost);
    let proxy = Proxy::with_filter(Some(port), move |_| {
        let count = Arc::clone(&count);
        move |direction, bytes: &[u8]| {
            if direction == Direction::Request && String::from_utf8_lossy(bytes).contains(text) {
                count.fetch_add(1, Ordering::SeqCst);
                return Action::Truncate(0);
            }
            Action::Forward
        }
    });
    (proxy, lost)
}

/// Covers U1, W3.
#[tokio::test]
async fn lost_write_is_not_resent_and_a_release_revokes_its_lease() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let admin = Admin::new(port);
    for is_repeated in [false, true] {
        let (proxy, lost) = losing(port, "exclusive held owner");
        // The second endpoint would accept a resent write.
        let (store, _proxies) = provider_on_first(&[proxy.port, port]).await;
        let lock = store.lock(claim("k"));
        let earlier = admin.leases();

        let error = lock.try_acquire().await.unwrap_err();
        assert!(error.is_unavailable() && error.effect() == Effect::Unknown, "{error:?}");
        assert_eq!(lost.load(Ordering::SeqCst), 1);
        assert_eq!(admin.keys(&format!("{PREFIX}k/")), []);

        let stray = admin.leases().into_iter().find(|lease| !earlier.contains(lease)).unwrap();
        if is_repeated {
            assert_matches!(attempt(&*lock).await, Attempt::Granted(_));
            release(&*lock).await;
        } else {
            assert_eq!(when_available(async || lock.release().await).await, Release::NotHeld);
        }
        until("the lease is revoked", async || !admin.leases().contains(&stray)).await;
    }
}

/// If the move arrived after a mere keep-alive, the key would end up on an older lease than the one
/// that the holder relies on.
///
/// Covers G1.
#[tokio::test]
async fn renewal_invalidates_a_move_that_may_still_arrive() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let (proxy, lost) = losing(port, " ttl=7200 ");
    let admin = Admin::new(port);
    let (lock, granted) = grant(&provider(&[proxy.port], &prefix).await, "k").await;
    until("the move is lost", async || {
        lock.renew((TTL * 2).try_into().unwrap()).await.unwrap_err();
        lost.load(Ordering::SeqCst) > 0
    })
    .await;

    let before = admin.key(&format!("{prefix}k/")).modified;
    assert_eq!(renew(&*lock).await, Renewal::Renewed(granted));
    assert!(admin.key(&format!("{prefix}k/")).modified > before);
}

/// Covers N1, R-41.
#[tokio::test]
async fn waiter_hears_of_a_release_that_was_compacted_while_it_was_disconnected() {
    // A compaction would make a waiting `etcdctl lock` on the common cluster fail.
    let cluster = Cluster::single(&[]);
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let proxy = Proxy::to(port);
    let direct = provider(&[port], &prefix).await;
    let (holder, _) = grant(&direct, "k").await;
    let waiter = provider(&[proxy.port], &prefix).await.lock(claim("k"));
    let queue = waiter.as_queue().unwrap();
    let enqueue = async || queue.try_acquire_or_enqueue().await;
    let mut subscription = queue.subscribe().await.unwrap();
    assert_matches!(when_available(enqueue).await, Attempt::Held(_));

    proxy.refuse(true);
    release(&*holder).await;
    grant(&direct, "later revision").await;
    Admin::new(port).compact();
    proxy.refuse(false);

    let signal = tokio::time::timeout(TIMEOUT, subscription.next()).await;
    assert_matches!(signal, Ok(Some(_)));
    assert_matches!(when_available(enqueue).await, Attempt::Granted(_));
}

/// Proxies and older versions of etcd allow 100 to 250 calls, and each awaited lock needs a watch.
///
/// Covers G3, N1.
#[tokio::test]
async fn watches_leave_room_for_requests_if_the_server_limits_concurrent_calls() {
    let cluster = Cluster::single(&["--max-concurrent-streams=4"]);
    let store = provider(&[cluster.members[0].port], PREFIX).await;
    let scenario = async {
        let mut locks = Vec::new();
        for key in ["a", "b", "c", "d", "e", "f"] {
            let (holder, granted) = grant(&store, key).await;
            let waiter = store.lock(claim(key));
            let subscription = waiter.as_hints().unwrap().subscribe().await.unwrap();
            locks.push((holder, granted, subscription));
        }
        for (holder, granted, mut subscription) in locks.into_iter().rev() {
            assert_eq!(renew(&*holder).await, Renewal::Renewed(granted));
            release(&*holder).await;
            assert!(subscription.next().await.is_some());
        }
    };
    tokio::time::timeout(TIMEOUT, scenario).await.unwrap();
}
