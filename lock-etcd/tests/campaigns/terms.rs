//! The two ways in which etcd misleads a client about a lease after a leader change.

use std::time::Duration;

use futures_util::future::join_all;
use lock_core::backend::Renewal;
use lock_core::{LockClient, LockGuard, LockProvider as _};
use lock_harness::etcd::{Cluster, Options, PREFIX};
use tokio::time::sleep;

use crate::support::{Admin, claim, grant, provider, provider_on_first, renew, when_available};

const ROUNDS: usize = 20;

/// etcd revokes 16 leases at a time. With more than that, a deposed leader is likely to send some
/// revocations only after it has found its successor, which applies them.
const LOCKS: usize = 24;
const TTL: Duration = Duration::from_secs(6);

/// Longer than the TTL, so that the leader resumes with deadlines that have passed.
const PAUSE: Duration = Duration::from_secs(8);

/// Returns whether a rival gets the lock within `limit`, while the holder still relies on it.
async fn overlaps(holder: &LockGuard, rivals: &LockClient, limit: Duration) -> bool {
    let rival = rivals.lock(holder.key().as_str()).ttl(TTL).wait_at_most(limit).acquire().await;
    rival.is_ok() && holder.is_held()
}

/// Covers E1, G1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_leader_causes_no_overlap() {
    let cluster = Cluster::with(Options { fsync: true, ..Options::default() });
    let mut overlapping = 0;
    let mut survived = 0;
    for round in 0..ROUNDS {
        let leader = cluster.leader();
        let client = async |offset: usize| {
            let port = cluster.members[(leader + offset) % 3].port;
            LockClient::new(provider(&[port], PREFIX).await)
        };
        let holders = client(1).await;
        let rivals = client(2).await;
        let acquire = async |number| {
            let lock = || holders.lock(format!("{round}/{number}")).ttl(TTL);
            when_available(async || lock().acquire().await).await
        };
        let guards = join_all((0..LOCKS).map(acquire)).await;

        let pause = async {
            sleep(Duration::from_millis(fastrand::u64(..1_000))).await;
            cluster.members[leader].process().freeze();
            sleep(PAUSE).await;
            survived += usize::from(guards.iter().all(|guard| guard.is_held()));
            cluster.members[leader].process().thaw();
        };
        let rivals = join_all(guards.iter().map(|guard| overlaps(guard, &rivals, PAUSE + TTL)));
        let (overlaps, ()) = tokio::join!(rivals, pause);
        let overlaps = overlaps.into_iter().filter(|overlap| *overlap).count();
        println!("round {round}: {overlaps} of {LOCKS} locks had two holders");
        overlapping += usize::from(overlaps > 0);
    }
    println!(
        "paused leader: {overlapping} of {ROUNDS} rounds had two holders; all locks outlasted \
         {survived} pauses"
    );
    assert_eq!(overlapping, 0);
    assert!(survived >= ROUNDS / 4, "too few locks lasted until the leader resumed");
}

/// Until it applies another log entry, such a member reports an old term and rejects all writes.
///
/// Covers G1.
#[tokio::test]
async fn renewal_notices_a_new_term_on_a_member_that_caught_up_from_a_snapshot() {
    /// More than the 5,000 entries that etcd keeps for slow followers after a snapshot.
    const ENTRIES: i64 = 5_300;
    // With these, the member's return causes no election, and neither does a busy machine.
    let arguments = ["--pre-vote", "--election-timeout=5000", "--snapshot-count=100"];
    let arguments = arguments.map(String::from).to_vec();
    let cluster = Cluster::with(Options { partitions: true, arguments, ..Options::default() });
    let [ahead, behind] = [1, 2].map(|index| cluster.members[index].port);
    let (store, _proxies) = provider_on_first(&[behind, ahead]).await;
    let (lock, granted) = grant(&store, "k").await;
    let writer = provider(&[ahead], PREFIX).await.lock(claim("writer"));
    let ahead = Admin::new(ahead);
    let behind = Admin::new(behind);
    let lease = || behind.key(&format!("{PREFIX}k/")).lease;
    let old_lease = lease();

    cluster.isolate(Some(2));
    cluster.move_leader(1);
    let end = ahead.status("raftIndex") + ENTRIES;
    while ahead.status("raftIndex") < end {
        join_all((0..100).map(|_| when_available(async || writer.release().await))).await;
    }
    let term = ahead.header("raft_term");
    cluster.isolate(None);

    println!("after a snapshot: the member reports term {} in {term}", behind.header("raft_term"));
    assert_eq!(renew(&*lock).await, Renewal::Renewed(granted));
    assert_ne!(lease(), old_lease);
}
