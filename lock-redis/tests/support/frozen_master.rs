//! A cluster in which one master freezes or dies while a client renews locks on all of them.

use std::time::Duration;

use lock_core::registry::ProviderRegistry;
use lock_harness::redis::Cluster;

use super::soon;

/// How the master fails.
#[derive(Clone, Copy)]
pub(crate) enum Outage {
    Frozen,
    Killed,
}

/// Checks that a client with default settings keeps every lock on the healthy masters.
pub(crate) async fn keeps_the_healthy_locks(outage: Outage, count: usize, ttl: Duration) {
    // The node timeout is so long that no replica takes over.
    let mut cluster = Cluster::start(600_000);
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    let locks = registry.connect(&cluster.url()).await.unwrap();
    let keys: Vec<_> = (0..count).map(|number| format!("k{number}")).collect();
    let is_frozen: Vec<_> = keys.iter().map(|key| cluster.home(key) == 0).collect();
    let free = |frozen| {
        let mut keys = (0..).map(|number| format!("free{number}"));
        keys.find(|key| (cluster.home(key) == 0) == frozen).unwrap()
    };
    let free_healthy = free(false);
    let free_frozen = free(true);
    // One at a time, since a burst of thousands can time out on a loaded machine.
    let mut guards = Vec::new();
    for (key, is_frozen) in keys.iter().zip(is_frozen) {
        guards.push((locks.lock(key).ttl(ttl).acquire().await.unwrap(), is_frozen));
    }
    let (frozen, healthy): (Vec<_>, Vec<_>) = guards.into_iter().partition(|(_, frozen)| *frozen);

    match outage {
        Outage::Frozen => cluster.servers[0].freeze(),
        Outage::Killed => cluster.servers[0].kill(),
    }
    tokio::time::sleep(ttl * 3 / 4).await;
    let acquired = locks.lock(&free_healthy).wait_at_most(ttl / 2).acquire().await;
    tokio::time::sleep(ttl / 2).await;
    let lost = healthy.iter().filter(|(guard, _)| !guard.is_held()).count();
    assert_eq!(lost, 0, "lost {lost} of {} locks on healthy masters", healthy.len());
    drop(acquired.expect("a healthy master should grant locks"));
    assert!(frozen.iter().all(|(guard, _)| !guard.is_held()));

    if let Outage::Frozen = outage {
        cluster.servers[0].thaw();
        drop(soon(locks.lock(&free_frozen).wait_forever().acquire()).await.unwrap());
    }
}
