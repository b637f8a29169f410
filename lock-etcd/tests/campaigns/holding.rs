//! Holding many locks, and waiting for longer than a place in the queue lasts.

use std::fs;
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt as _};
use lock_core::{Acquire, LockClient, LockGuard};
use lock_harness::etcd::{Cluster, Options, PREFIX};
use tokio::time::sleep;

use crate::support::{Admin, TIMEOUT, grant, provider, release, until, when_available};

const LOCKS: i64 = 10_000;

/// Returns the CPU time of a process or thread in `/proc`, in hundredths of a second.
fn cpu(entry: &str) -> i64 {
    let stat = fs::read_to_string(format!("/proc/{entry}/stat")).unwrap();
    let fields = stat.rsplit(')').next().unwrap().split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<i64>().unwrap()).sum()
}

/// Starts a cluster that flushes to disk, and returns it with a client of its first member.
async fn durable_cluster() -> (Cluster, LockClient) {
    // A busy machine must not cause an election of its own.
    let arguments = vec!["--election-timeout=10000".to_owned()];
    let cluster = Cluster::with(Options { fsync: true, arguments, ..Options::default() });
    let locks = LockClient::new(provider(&[cluster.members[0].port], PREFIX).await);
    (cluster, locks)
}

/// Acquires [`LOCKS`] locks, each with the options that `lock` returns for its key.
async fn acquire_all(lock: impl Fn(String) -> Acquire) -> Vec<LockGuard> {
    let acquire =
        async |number| when_available(async || lock(format!("k{number}")).acquire().await).await;
    stream::iter(0..LOCKS).map(acquire).buffer_unordered(16).collect().await
}

/// The work that a cluster and this thread have done.
struct Cost {
    revisions: i64,
    log_entries: i64,
    server_cpu: i64,
    client_cpu: i64,
}

impl Cost {
    fn so_far(cluster: &Cluster) -> Self {
        let admin = Admin::new(cluster.members[0].port);
        let servers = cluster.members.iter().map(|one| cpu(&one.process().id().to_string()));
        Self {
            revisions: admin.header("revision"),
            log_entries: admin.status("raftIndex"),
            server_cpu: servers.sum(),
            client_cpu: cpu("thread-self"),
        }
    }

    /// Prints what has been added to this cost, and returns the number of new revisions.
    fn report_growth(&self, cluster: &Cluster) -> i64 {
        let now = Self::so_far(cluster);
        let revisions = now.revisions - self.revisions;
        println!(
            "  {revisions} revisions, {} log entries, {} ms of CPU on all members and {} ms in the \
             client",
            now.log_entries - self.log_entries,
            (now.server_cpu - self.server_cpu) * 10,
            (now.client_cpu - self.client_cpu) * 10,
        );
        revisions
    }
}

/// Covers T3. This needs a quiet machine, because a lock moves to a new lease if its keep-alive
/// takes more than a second.
#[tokio::test]
async fn ten_thousand_held_locks_create_no_revision() {
    const TTL: Duration = Duration::from_secs(60);
    let (cluster, locks) = durable_cluster().await;
    let guards = acquire_all(|key| locks.lock(key).ttl(TTL)).await;

    // This outlasts the rollback of any attempt that timed out.
    sleep(TTL / 3).await;
    let before = Cost::so_far(&cluster);
    sleep(TTL).await;
    let bytes = Admin::new(cluster.members[0].port).status("dbSize");
    println!("{LOCKS} locks in {bytes} bytes, held for their TTL of {TTL:?}:");
    let revisions = before.report_growth(&cluster);
    assert!(guards.iter().all(|guard| guard.is_held()), "a lock was lost");
    assert_eq!(revisions, 0);
}

/// Covers T3. Renewals become due faster than a small cluster can move locks, so a backlog builds
/// up. The long TTL keeps the result independent of how fast the machine clears it.
#[tokio::test]
async fn ten_thousand_held_locks_move_after_a_leader_change() {
    const TTL: Duration = Duration::from_secs(300);
    const INTERVAL: Duration = Duration::from_secs(20);
    let (cluster, locks) = durable_cluster().await;
    let guards = acquire_all(|key| locks.lock(key).ttl(TTL).renew_every(INTERVAL)).await;

    let before = Cost::so_far(&cluster);
    cluster.move_leader(1);
    let changed = Instant::now();
    // Only a renewal that was sent after the change can leave this much of the lease.
    let is_renewed = |guard: &LockGuard| guard.check(TTL - changed.elapsed()).is_ok();
    until("every lock has been renewed", async || guards.iter().all(is_renewed)).await;
    println!("{LOCKS} locks, renewed within {:.0?} of a leader change:", changed.elapsed());
    assert!(before.report_growth(&cluster) >= LOCKS);
}

/// Covers M3.
#[tokio::test]
async fn waiter_keeps_its_place_for_as_long_as_it_waits() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let store = provider(&[port], PREFIX).await;
    let admin = Admin::new(port);
    let (holder, _) = grant(&store, "k").await;
    let locks = LockClient::builder(store).request_timeout(TIMEOUT).build().unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait_forever().acquire());
    let line = || admin.keys(&format!("{PREFIX}k/"));
    until("the waiter is queued", async || line().len() == 2).await;

    let before = line();
    sleep(Duration::from_secs(25)).await;
    assert_eq!(line(), before);
    release(&*holder).await;
    assert!(waiter.await.unwrap().unwrap().is_held());
}
