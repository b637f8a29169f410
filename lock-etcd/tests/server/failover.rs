//! Leader changes, and members that fail.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Attempt, Renewal, limited};
use lock_core::clock::SystemClock;
use lock_core::{Lock, LockProvider as _};
use lock_etcd::EtcdProvider;
use lock_harness::etcd::{Cluster, Options, PREFIX};
use lock_harness::proxy::Action;
use lock_harness::{Port, Proxy};

use crate::support::{
    Admin, TIMEOUT, TTL, attempt, claim, config, grant, provider, provider_on_first, renew, until,
    when_available,
};

/// The paused leader itself is among the campaigns. This pins the rule that makes it harmless.
///
/// Covers G1, F1.
#[tokio::test]
async fn renewals_write_only_to_leave_a_lease_that_an_earlier_leader_knew() {
    let cluster = Cluster::start();
    let port = cluster.members[2].port;
    let store = provider(&[port], PREFIX).await;
    let admin = Admin::new(port);
    let single = claim("single");
    let batched = claim("batched");
    let lock = store.lock(single);
    let batch = store.as_renew_batch().unwrap();
    let Attempt::Granted(first) = attempt(&*lock).await else { panic!("the key is free") };
    let Attempt::Granted(second) = attempt(&*store.lock(batched.clone())).await else {
        panic!("the key is free")
    };
    let renew_both = async || {
        assert_eq!(renew(&*lock).await, Renewal::Renewed(first));
        let renew = async || batch.renew_batch(std::slice::from_ref(&batched)).await;
        until("the batch is confirmed", async || when_available(renew).await == [Some(second)])
            .await;
    };
    let leases = || ["single", "batched"].map(|key| admin.key(&format!("{PREFIX}{key}/")).lease);
    let expect_no_write = async || loop {
        let term = admin.header("raft_term");
        renew_both().await;
        let revision = admin.header("revision");
        renew_both().await;
        let revisions = admin.header("revision") - revision;
        // A stalled machine can cause an election of its own.
        if admin.header("raft_term") == term {
            return assert_eq!(revisions, 0, "a renewal within one term created a revision");
        }
    };

    expect_no_write().await;
    let before = leases();
    cluster.move_leader((cluster.leader() + 1) % 3);
    renew_both().await;
    assert!(leases().iter().all(|lease| !before.contains(lease)), "an old lease is still in use");
    expect_no_write().await;
}

/// Renews with the timeout that a client would apply, which is what reveals a silent member.
async fn renew_in_time(lock: &dyn Lock) -> Renewal {
    let timeout = Duration::from_secs(3);
    let ttl = TTL.try_into().unwrap();
    when_available(async || limited(&SystemClock, timeout, lock.renew(ttl)).await).await
}

/// Covers E1, F1.
#[tokio::test]
async fn lock_survives_a_leader_that_is_isolated_frozen_or_killed() {
    let mut cluster = Cluster::with(Options { partitions: true, ..Options::default() });
    for fault in ["isolated", "frozen", "killed"] {
        let leader = cluster.leader();
        let ports = [0, 1, 2].map(|offset| cluster.members[(leader + offset) % 3].port);
        let (store, _proxies) = provider_on_first(&ports).await;
        let (lock, granted) = grant(&store, fault).await;
        match fault {
            "isolated" => cluster.isolate(Some(leader)),
            "frozen" => cluster.members[leader].process().freeze(),
            _ => cluster.kill(leader),
        }

        assert_eq!(renew_in_time(&*lock).await, Renewal::Renewed(granted), "{fault}");
        let refused = attempt(&*store.lock(claim(fault))).await;
        assert_matches!(refused, Attempt::Held(_), "{fault}: {refused:?}");
        assert!(grant(&store, &format!("after {fault}")).await.1.fencing > granted.fencing);

        match fault {
            "isolated" => cluster.isolate(None),
            "frozen" => cluster.members[leader].process().thaw(),
            _ => continue,
        }
        // The next fault must find all three members working.
        provider(&ports[..1], PREFIX).await;
    }
}

/// A serializable read would be answered from the member's own data.
///
/// Covers I1.
#[tokio::test]
async fn isolated_member_reports_no_held_key_as_free() {
    let cluster = Cluster::with(Options { partitions: true, ..Options::default() });
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let isolated = provider(&[cluster.members[follower].port], PREFIX).await;
    assert!(isolated.info().has_current_reads());
    let store = provider(&[cluster.members[leader].port], PREFIX).await;

    cluster.isolate(Some(follower));
    grant(&store, "k").await;
    let key = claim("k").key().clone();
    let inspect = isolated.as_inspect().unwrap();
    let found = limited(&SystemClock, Duration::from_secs(1), inspect.inspect(&key)).await;
    assert!(found.as_ref().is_err_and(lock_core::Error::is_unavailable), "{found:?}");
}

#[tokio::test]
async fn connects_through_a_load_balancer_whose_first_choice_hangs() {
    let cluster = Cluster::common();
    let mut connections = 0;
    let balancer = Proxy::with_filter(Some(cluster.members[0].port), move |_| {
        connections += 1;
        let hangs = connections == 1;
        move |_, _: &[u8]| if hangs { Action::Discard } else { Action::Forward }
    });
    EtcdProvider::connect(config(&[balancer.port], PREFIX)).await.unwrap();
}

/// Covers W3.
#[tokio::test]
async fn lost_majority_is_reported_rather_than_the_last_endpoint_that_is_down() {
    let mut cluster = Cluster::start();
    let closed = Port::reserve();
    cluster.kill(1);
    cluster.kill(2);
    let config = config(&[cluster.members[0].port, closed.number(), closed.number()], PREFIX);
    let config = config.connect_timeout(Duration::from_secs(3));
    until("the error names the cause", async || {
        let error = EtcdProvider::connect(config.clone()).await.unwrap_err();
        error.to_string().contains("majority")
    })
    .await;
}

#[tokio::test]
async fn connecting_waits_for_an_election() {
    let mut cluster = Cluster::start();
    cluster.kill(1);
    cluster.kill(2);
    let member = Proxy::to(cluster.members[0].port);
    let impatient = config(&[member.port], PREFIX).connect_timeout(Duration::from_secs(1));
    until("the member has no leader", async || {
        let error = EtcdProvider::connect(impatient.clone()).await.unwrap_err();
        error.to_string().contains("majority")
    })
    .await;

    let before = member.accepted();
    let patient = impatient.connect_timeout(TIMEOUT);
    let connecting = tokio::spawn(EtcdProvider::connect(patient));
    // One round of attempts opens three connections.
    until("it tries again", async || member.accepted() > before + 3 || connecting.is_finished())
        .await;
    cluster.restart(1);
    connecting.await.unwrap().unwrap();
}
