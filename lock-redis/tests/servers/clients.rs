//! The client suite on one server, through a pool, and on Redlock.

use std::sync::Arc;
use std::time::Duration;

use lock_core::registry::ProviderRegistry;
use lock_core::{LockClient, LockProvider, Result};
use lock_harness::redis::Server;
use lock_recipes::{Job, Once};
use lock_redis::{RedisOptions, RedisProvider, deadpool_redis};
use lock_testkit::{ClientSubject, client_conformance};

use crate::support::Connect as _;

async fn connect(url: &str) -> Result<Arc<dyn LockProvider>> {
    ProviderRegistry::new().register(lock_redis::factory())?.provider(url).await
}

fn cut(server: &Server) {
    for kind in ["normal", "pubsub"] {
        server.command(&format!("CLIENT KILL TYPE {kind}"));
    }
}

client_conformance!(
    redis,
    ClientSubject::new(async || Server::start(), async |server| Ok(server.provider().await))
        .cut_with(async |server| cut(server))
        .url_with(lock_redis::factory(), Server::url)
        .pin_skips(
            "a_blocked_key_delays_no_other_key
         calls_time_out_while_the_store_is_frozen
         distant_readers_keep_their_locks
         silent_connections_cost_no_lock"
        )
);

client_conformance!(
    redis_pool,
    ClientSubject::new(
        async || Server::start(),
        async |server| {
            let pool = deadpool_redis::Config::from_url(server.url()).create_pool(None).unwrap();
            RedisProvider::with_pool(pool, RedisOptions::new()).await
        }
    )
    .cut_with(async |server| cut(server))
    // An application's pool cannot be described by a URL.
    .pin_skips(
        "a_blocked_key_delays_no_other_key
         calls_time_out_while_the_store_is_frozen
         distant_readers_keep_their_locks
         silent_connections_cost_no_lock
         killed_and_stopped_processes_never_lead_together
         killed_and_stopped_processes_never_share_a_key
         processes_with_skewed_clocks_run_each_occurrence_once"
    )
);

fn three_servers() -> [Server; 3] {
    [(); 3].map(|()| Server::start())
}

/// On a loaded machine, a node may need longer than the default timeout.
fn redlock_url(servers: &[Server; 3]) -> String {
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port));
    format!("redlock://{}?node_timeout=10s&connect_timeout=30s", hosts.join(","))
}

client_conformance!(
    redlock,
    ClientSubject::new(
        async || three_servers(),
        async |servers| connect(&redlock_url(servers)).await
    )
    .cut_with(async |servers| servers.iter().for_each(cut))
    .url_with(lock_redis::factory(), redlock_url)
    .pin_skips(
        "a_blocked_key_delays_no_other_key
         calls_time_out_while_the_store_is_frozen
         distant_readers_keep_their_locks
         silent_connections_cost_no_lock"
    )
);

/// Covers J4.
#[tokio::test]
async fn recipes_that_outlast_the_settle_time_are_rejected_up_front() {
    let servers = three_servers();
    let locks = LockClient::new(connect(&redlock_url(&servers)).await.unwrap());
    let day = Duration::from_secs(24 * 60 * 60);
    for error in [
        Job::builder(&locks, "nightly").build().unwrap_err(),
        Once::new(&locks, "payment", day).unwrap_err(),
    ] {
        assert!(error.is_unsupported() && error.to_string().contains("`settle`"), "{error}");
    }
    assert!(Job::builder(&locks, "nightly").remember(day / 2_000).build().is_ok());
}
