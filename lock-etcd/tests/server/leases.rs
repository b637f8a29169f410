//! Leases that are no longer needed.

use std::assert_matches;
use std::time::{Duration, Instant};

use lock_core::LockProvider as _;
use lock_core::backend::{Attempt, Claim};
use lock_harness::etcd::{Cluster, PREFIX};

use crate::support::{Admin, TTL, attempt, claim, grant, provider, release, until, when_available};

#[tokio::test]
async fn short_lease_is_revoked_long_before_it_would_expire() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let store = provider(&[port], PREFIX).await;
    let admin = Admin::new(port);
    let ttl = Duration::from_secs(60);
    let start = Instant::now();
    let lock = store.lock(Claim::mint("k", ttl).unwrap());
    assert_matches!(attempt(&*lock).await, Attempt::Granted(_));
    let lease = admin.key(&format!("{PREFIX}k/")).lease;
    release(&*lock).await;
    until("the lease is gone", async || !admin.leases().contains(&lease)).await;
    assert!(start.elapsed() < ttl);
}

/// `Admin` blocks the runtime, so that no background request is sent, as if the process had exited.
#[tokio::test]
async fn long_leases_are_revoked_before_a_request_returns() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let admin = Admin::new(port);
    let mut round = 0;
    // A revocation that takes longer than 200 ms is not awaited.
    until("a round is fast enough", async || {
        round += 1;
        let store = provider(&[port], PREFIX).await;
        let key = format!("k{round}");
        let (holder, _) = grant(&store, &key).await;
        let held = admin.key(&format!("{PREFIX}{key}/")).lease;
        let mut expected = admin.leases();

        let mut is_fast = true;
        let mut check = |start: Instant, expected: &[i64]| {
            is_fast &= start.elapsed() < Duration::from_millis(200);
            let left = admin.leases().into_iter().filter(|lease| !expected.contains(lease)).count();
            assert!(!is_fast || left == 0, "{left} leases were left behind");
        };
        let start = Instant::now();
        assert_matches!(attempt(&*store.lock(claim(&key))).await, Attempt::Held(_));
        check(start, &expected);

        let start = Instant::now();
        let _ = when_available(async || holder.renew((TTL * 2).try_into()?).await).await;
        release(&*holder).await;
        expected.retain(|lease| *lease != held);
        check(start, &expected);
        is_fast
    })
    .await;
}
