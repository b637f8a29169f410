//! Members that work, but are slow or far from the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::select_all;
use lock_core::LockClient;
use lock_core::backend::Renewal;
use lock_harness::Proxy;
use lock_harness::etcd::{Cluster, Options, PREFIX};
use lock_harness::proxy::Action;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{TIMEOUT, grant, provider, provider_on_first, renew, unique_prefix, until};

/// Covers G6, F1.
#[tokio::test]
async fn lock_moves_to_a_new_lease_if_the_leader_answers_no_keep_alive() {
    let cluster = Cluster::with(Options { partitions: true, ..Options::default() });
    let store = provider(&[cluster.members[1].port], PREFIX).await;
    let (lock, granted) = grant(&store, "k").await;
    cluster.drop_keep_alives();
    for _ in 0..2 {
        let renewal = timeout(TIMEOUT / 3, renew(&*lock)).await.expect("the renewal hangs");
        assert_eq!(renewal, Renewal::Renewed(granted));
    }
}

/// No single response is slow enough to time out, but a renewal needs four.
///
/// Covers G6.
#[tokio::test]
async fn slow_member_is_left_for_a_faster_one() {
    let cluster = Cluster::common();
    let traffic = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&traffic);
    let slow = Proxy::with_filter(Some(cluster.members[0].port), move |_| {
        let counter = Arc::clone(&counter);
        move |_, bytes: &[u8]| {
            counter.fetch_add(bytes.len(), SeqCst);
            Action::Forward
        }
    });
    let (store, _others) = provider_on_first(&[slow.port, cluster.members[1].port]).await;
    let (lock, granted) = grant(&store, &unique_prefix()).await;
    slow.delay(Duration::from_millis(420));
    until("a renewal avoids the slow member", async || {
        let before = traffic.load(SeqCst);
        assert_eq!(renew(&*lock).await, Renewal::Renewed(granted));
        traffic.load(SeqCst) == before
    })
    .await;
}

/// The follower forwards the keep-alives of one stream to the leader one after another.
///
/// Covers G6, T3.
#[tokio::test]
async fn hundreds_of_locks_survive_a_follower_that_is_far_from_the_leader() {
    let peer_delay = Duration::from_millis(60);
    let ttl = Duration::from_secs(10);
    let cluster = Cluster::with(Options { partitions: true, peer_delay, ..Options::default() });
    let locks = LockClient::new(provider(&[cluster.members[1].port], PREFIX).await);
    let acquire = |number| locks.lock(format!("k{number}")).ttl(ttl).acquire();
    let guards = (0..300).map(acquire).collect::<JoinSet<_>>().join_all().await;
    let risks = guards.iter().map(|guard| Box::pin(guard.as_ref().unwrap().at_risk()));
    let first = timeout(ttl * 2, select_all(risks)).await.map(|(risk, ..)| risk);
    assert!(first.is_err(), "a renewal failed: {first:?}");
}
