//! Sharing a lock with `etcdctl lock`, and an election with `etcdctl elect`.

use std::assert_matches;

use lock_core::backend::{Attempt, Renewal};
use lock_core::{LockClient, LockProvider as _};
use lock_harness::etcd::Cluster;
use lock_harness::{Process, Signal, directory};

use crate::support::{
    Admin, TIMEOUT, TTL, attempt, claim, grant, provider, release, unique_prefix, until,
    when_available,
};

/// A running `etcdctl`, which prints its key once it holds the lock or leads.
struct Theirs(Process, #[allow(dead_code, reason = "it holds the log")] tempfile::TempDir);

impl Theirs {
    fn start(cluster: &Cluster, name: &str) -> Self {
        Self::run(cluster, &["lock", "--ttl=3600", name])
    }

    fn run(cluster: &Cluster, args: &[&str]) -> Self {
        let files = directory();
        let mut command = cluster.etcdctl(0);
        command.args(args);
        Self(Process::server(&mut command, &files.path().join("log"), Signal::KILL), files)
    }

    fn holds(&self, name: &str) -> bool {
        self.0.log().lines().any(|line| line.starts_with(name))
    }
}

/// Covers X1.
#[tokio::test]
async fn etcdctl_and_our_locks_take_turns() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let name = format!("{prefix}job");
    let store = provider(&[port], &prefix).await;
    let admin = Admin::new(port);
    // A lock with a longer name is not in the range that `etcdctl` waits for.
    let _nested = grant(&store, "job/done/1").await;
    let (ours, granted) = grant(&store, "job").await;

    let theirs = Theirs::start(&cluster, &name);
    until("`etcdctl` waits", async || admin.keys(&format!("{name}/")).len() == 2).await;
    // Another TTL moves our key to a new lease, which must not look like a release.
    let moved = when_available(async || ours.renew((TTL * 2).try_into()?).await).await;
    assert_eq!(moved, Renewal::Renewed(granted));
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert!(!theirs.holds(&name), "`etcdctl` entered while we held the lock");

    release(&*ours).await;
    let refused = attempt(&*store.lock(claim("job"))).await;
    assert_matches!(refused, Attempt::Held(busy) if busy.foreign);
    until("`etcdctl` holds the lock", async || theirs.holds(&name)).await;

    let locks = LockClient::builder(store).request_timeout(TIMEOUT).unavailable_after(TIMEOUT);
    let acquire = locks.build().unwrap().lock("job").ttl(TTL).wait_at_most(TIMEOUT).acquire();
    let waiter = tokio::spawn(acquire);
    until("we wait", async || admin.keys(&format!("{name}/")).len() == 2).await;
    assert!(!waiter.is_finished());
    theirs.0.signal(Signal::INT);
    assert!(waiter.await.unwrap().unwrap().fencing_token() > granted.fencing);
}

/// The manual's way to share a name that has slashes.
#[tokio::test]
async fn name_with_slashes_is_shared_through_the_prefix() {
    let cluster = Cluster::common();
    let root = unique_prefix();
    let port = cluster.members[0].port;
    let name = format!("{root}apis/v0/core");
    let theirs = Theirs::start(&cluster, &name);
    until("`etcdctl` holds the lock", async || theirs.holds(&name)).await;

    let store = provider(&[port], &format!("{root}apis/v0/")).await;
    let refused = attempt(&*store.lock(claim("core"))).await;
    assert_matches!(refused, Attempt::Held(busy) if busy.foreign);

    // In the key, the slashes are escaped, so this is another lock.
    grant(&provider(&[port], &root).await, "apis/v0/core").await;
}

/// The manual's limits of a mixed election. Our candidates hold a lock with their name as metadata.
#[tokio::test]
async fn mixed_election_shares_the_lead_but_not_the_name() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let name = format!("{prefix}leader");
    let store = provider(&[cluster.members[0].port], &prefix).await;
    let locks = LockClient::builder(store).request_timeout(TIMEOUT).unavailable_after(TIMEOUT);
    let locks = locks.ttl(TTL).wait_at_most(TIMEOUT).build().unwrap();

    // We see that they lead, but neither their name nor a term.
    let theirs = Theirs::run(&cluster, &["elect", &name, "old-host"]);
    until("`etcdctl` leads", async || theirs.holds(&name)).await;
    let occupancy = when_available(async || locks.inspect("leader").await).await;
    let leader = occupancy.holder().unwrap();
    assert!(leader.metadata().is_empty() && leader.fencing().is_none(), "{leader:?}");

    // They see our name only after a line of our own.
    theirs.0.signal(Signal::INT);
    let _ours = locks.lock("leader").metadata("new-host").acquire().await.unwrap();
    let follower = Theirs::run(&cluster, &["elect", "--listen", &name]);
    until("`etcdctl` sees our name", async || follower.0.log().contains("\nnew-host")).await;
    let seen = follower.0.log();
    assert!(seen.contains("\nleasehold/1 exclusive held "), "{seen}");
}

/// A service registry leases its keys too, but never releases them.
///
/// Covers X1, W3.
#[tokio::test]
async fn leased_key_of_a_service_is_named_and_a_leased_lock_is_not_called_endless() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let store = provider(&[port], &prefix).await;
    let admin = Admin::new(port);
    let line = format!("{prefix}orders/");

    admin.replace(&line, "10.0.0.7:80", Some(TTL));
    let lock = store.lock(claim("orders"));
    let error = when_available(async || match lock.try_acquire().await {
        Err(error) if !error.is_unavailable() => Ok(error),
        response => response.map(|attempt| panic!("{attempt:?}")),
    });
    let error = error.await;
    assert!(error.is_foreign() && error.to_string().contains("orders/theirs"), "{error}");

    admin.replace(&line, "", Some(TTL));
    let queue = lock.as_queue().unwrap();
    let _subscription = queue.subscribe().await.unwrap();
    let refusal = when_available(async || queue.try_acquire_or_enqueue().await).await;
    assert_matches!(refusal, Attempt::Held(busy) if busy.foreign && busy.remaining.is_some());
}
