//! The client suite through a pool and on Redlock, and the slow-link suite on every topology.

use std::sync::OnceLock;
use std::time::Duration;

use lock_core::LockClient;
use lock_harness::redis::{Cluster, Server};
use lock_harness::{allow_for_load, loopback, wait_until};
use lock_recipes::{Job, Once};
use lock_redis::deadpool_redis::{Manager, Pool};
use lock_redis::redis::AsyncConnectionConfig;
use lock_redis::{RedisOptions, RedisProvider};
use lock_testkit::{ClientSubject, client_conformance, slow_link_conformance};

use crate::support::proxied::{connect, subject, url};

client_conformance!(
    redis_pool,
    subject(async |[port]| {
        // Match the provider's own response timeout. The driver's 500 ms is too short under load.
        let config = allow_for_load(AsyncConnectionConfig::new(), |config| {
            config
                .set_response_timeout(Some(Duration::from_secs(5)))
                .set_connection_timeout(Some(Duration::from_secs(30)))
        });
        let manager = Manager::new_with_config(format!("redis://127.0.0.1:{port}"), config);
        let pool = Pool::builder(manager.unwrap()).build().unwrap();
        RedisProvider::with_pool(pool, RedisOptions::new()).await
    })
    // An application's pool cannot be described by a URL.
    .pin_skips(
        "a_blocked_key_delays_no_other_key
         killed_and_stopped_processes_never_lead_together
         killed_and_stopped_processes_never_share_a_key
         processes_with_skewed_clocks_run_each_occurrence_once"
    )
);

fn redlock_url(ports: [u16; 3]) -> String {
    let hosts = ports.map(|port| format!("127.0.0.1:{port}"));
    let url = format!("redlock://{}", hosts.join(","));
    allow_for_load(url, |url| url + "?node_timeout=10s&connect_timeout=30s")
}

client_conformance!(
    redlock,
    subject(async |ports| connect(&redlock_url(ports)).await)
        .url_with(lock_redis::factory(), |all| redlock_url(
            all.each_ref().map(|one| one.server.port)
        ))
        .pin_skips("a_blocked_key_delays_no_other_key")
);

slow_link_conformance!(
    redis_links,
    subject(async |[port]| connect(&url(port)).await).pin_skips("")
);

// The node timeout stays at its default, because the suite is about nodes that exceed it.
slow_link_conformance!(
    redlock_links,
    subject(async |ports| connect(&redlock_url(ports).replace("node_timeout=10s&", "")).await)
        .pin_skips("")
);

slow_link_conformance!(
    cluster_links,
    ClientSubject::new(async || Cluster::start(600_000), async |it| connect(&it.url()).await)
        .relayed_with(
            |it| it.servers.iter().map(|server| loopback(server.port)).collect(),
            async |it, relays| {
                let ports: Vec<_> = relays.iter().map(|relay| relay.port().to_string()).collect();
                for (server, port) in it.servers.iter().zip(&ports) {
                    server.ok(&["CONFIG", "SET", "cluster-announce-port", port]);
                }
                for server in &it.servers {
                    let knows =
                        |port| server.command("CLUSTER NODES").contains(&format!(":{port}@"));
                    wait_until(|| ports.iter().all(knows));
                }
                connect(&format!("redis+cluster://{}", relays[0])).await
            },
        )
        .renewal_round_trips(2)
        .pin_skips("")
);

// The sentinel knows the master by the relay's address.
slow_link_conformance!(
    sentinel_links,
    ClientSubject::new(
        async || (Server::start(), OnceLock::new()),
        async |(master, _)| connect(&url(master.port)).await
    )
    .relayed_with(
        |(master, _)| vec![loopback(master.port)],
        async |(_, sentinel), relays| {
            let config = format!("sentinel monitor main 127.0.0.1 {} 1\n", relays[0].port());
            let sentinel = sentinel.get_or_init(|| Server::with_file(&config, &["--sentinel"]));
            connect(&format!("redis+sentinel://127.0.0.1:{}/main", sentinel.port)).await
        },
    )
    .renewal_round_trips(2)
    .pin_skips("")
);

/// Covers J4.
#[tokio::test]
async fn recipes_that_outlast_the_settle_time_are_rejected_up_front() {
    let servers = [(); 3].map(|()| Server::start());
    let url = redlock_url(servers.each_ref().map(|server| server.port));
    let locks = LockClient::new(connect(&url).await.unwrap());
    let day = Duration::from_hours(24);
    for error in [
        Job::builder(&locks, "nightly").build().unwrap_err(),
        Once::new(&locks, "payment", day).unwrap_err(),
    ] {
        assert!(error.is_unsupported() && error.to_string().contains("`settle`"), "{error}");
    }
    assert!(Job::builder(&locks, "nightly").remember(day / 2_000).build().is_ok());
}
