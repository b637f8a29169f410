//! The conformance suite on Redis Cluster and on Redlock.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod cluster_clients;
mod support;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use lock_harness::redis::{Cluster, PASSWORD, REDLOCK_ACL, Server};
use lock_harness::{Shared, allow_for_load};
use lock_redis::{RedisProvider, RedlockConfig};
use lock_testkit::conformance;
use support::Connect as _;
use support::frozen_master::{Outage, keeps_the_healthy_locks};
use support::hooks::{Servers, subject, with_hooks};

static CLUSTER: Shared<Cluster> = Shared::new();

conformance!(redis_cluster, || async {
    let cluster = CLUSTER.get(|| Cluster::start(60_000));
    let config = cluster.config().user("locks").password(PASSWORD);
    let connect =
        async |prefix| RedisProvider::connect(config.clone().prefix(prefix)).await.unwrap();
    let providers = [connect("app:").await, connect("app:").await, connect("app:other:").await];
    let expiring = Arc::clone(&cluster);
    subject(providers)
        .guarded_by(cluster)
        .expire_with(move |key| {
            expiring.expire(&format!("app:{key}"));
            async {}
        })
        .pin_skips(include_str!("skips/redis_cluster.txt"))
});

conformance!(redlock_of_3, || async {
    let servers = Servers::start(3, REDLOCK_ACL);
    let connect = async |prefix: &str| {
        let node = |server: MutexGuard<'_, Server>| {
            server.config().user("locks").password(PASSWORD).prefix(prefix)
        };
        let nodes: Vec<_> = servers.all().map(node).collect();
        let patient = |config: RedlockConfig| config.node_timeout(Duration::from_secs(1));
        allow_for_load(RedlockConfig::new(nodes), patient).connect().await.unwrap()
    };
    let providers = [connect("app:").await, connect("app:").await, connect("app:other:").await];
    with_hooks(subject(providers), &servers, REDLOCK_ACL)
        .pin_skips(include_str!("skips/redlock.txt"))
});

/// Covers R-13, T3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_master_costs_none_of_2000_locks_on_the_others() {
    keeps_the_healthy_locks(Outage::Frozen, 2_000, lock_core::LockClient::DEFAULT_TTL).await;
}
