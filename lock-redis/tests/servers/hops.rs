//! A connection error names the hop that failed: a proxy, or an address that a server announced.

use std::time::Duration;

use lock_core::{Error, LockClient};
use lock_harness::proxy::{Action, Direction};
use lock_harness::redis::{Cluster, PASSWORD, Server};
use lock_harness::{Port, Proxy, Tls, allow_for_load, ca};
use lock_redis::{RedisConfig, RedisOptions, RedisProvider};

use crate::support::{Connect as _, TIMEOUT, config_of, soon, until};

async fn failure(config: RedisConfig) -> Error {
    soon(RedisProvider::connect(config)).await.unwrap_err()
}

fn assert_says(error: &Error, parts: &[&str]) {
    assert!(parts.iter().all(|part| error.to_string().contains(part)), "{parts:?}: {error:#}");
}

/// Starts a relay that closes the connection on a command, as twemproxy does if it lacks one.
fn hanging_up_on(command: &'static str, server: &Server) -> Proxy {
    Proxy::with_filter(Some(server.port), move |_| {
        move |direction, bytes: &[u8]| {
            let is_sent = String::from_utf8_lossy(bytes).contains(&format!("\n{command}\r"));
            match direction {
                Direction::Request if is_sent => Action::Reject(Vec::new()),
                _ => Action::Forward,
            }
        }
    })
}

/// Covers W3.
#[tokio::test]
async fn hang_up_during_the_handshake_points_to_proxies_and_maxclients() {
    let server = Server::start();
    let on_hello = hanging_up_on("HELLO", &server);
    let error = failure(config_of(&on_hello)).await;
    assert_says(&error, &["`rediss://`", "proxy"]);
    let seed = RedisConfig::cluster([("127.0.0.1", on_hello.port)]).connect_timeout(TIMEOUT);
    assert_says(&failure(seed).await, &["`rediss+cluster://`", "proxy", "`maxclients`"]);

    // An application's client or pool usually speaks RESP2, and so sends no `HELLO`.
    for command in ["SETINFO", "INFO"] {
        let relay = hanging_up_on(command, &server);
        let url = format!("redis://127.0.0.1:{}", relay.port);
        let pool = deadpool_redis::Config::from_url(url).create_pool(None).unwrap();
        let error = RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap_err();
        assert!(error.is_unavailable(), "{error:#}");
        assert_says(&error, &["proxy"]);
    }

    // A load balancer hangs up if it has no server.
    let balancer = Proxy::to(server.port);
    balancer.refuse(true);
    assert_says(
        &failure(config_of(&balancer).over_tls().ca(ca())).await,
        &["proxy", "`maxclients`"],
    );
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_addresses_from_a_cluster_are_named() {
    let node = Cluster::single_node();
    let closed = Port::reserve();
    let silent = Proxy::to(node.port);
    silent.mute(true);

    for (port, cause) in [(closed.number(), "refused"), (silent.port, "did not respond")] {
        node.ok(&["CONFIG", "SET", "cluster-announce-port", &port.to_string()]);
        let config = RedisConfig::cluster([("127.0.0.1", node.port)]);
        let config = allow_for_load(config, |it| it.connect_timeout(Duration::from_secs(5)));
        let error = failure(config).await;
        assert!(error.is_unavailable(), "{error:#}");
        assert_says(&error, &["announces", &format!("127.0.0.1:{port}"), cause]);
    }
}

/// Covers W3, R-31.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn announced_address_that_is_not_in_the_certificate_is_named() {
    let cluster = Cluster::tls(Tls::ANY);
    let seed = &cluster.servers[0];
    seed.ok(&["CONFIG", "SET", "cluster-preferred-endpoint-type", "ip"]);
    let config = RedisConfig::cluster([("localhost", seed.port)]).over_tls().ca(ca());
    let error = failure(config.connect_timeout(TIMEOUT)).await;
    assert_says(&error, &["announces", &format!("127.0.0.1:{}", seed.port), "another host name"]);
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_unreachable_master_is_named_by_its_requests_and_by_examine() {
    let mut cluster = Cluster::start(600_000);
    let home = cluster.home("k");
    let address = format!("127.0.0.1:{}", cluster.servers[home].port);
    cluster.servers[home].kill();
    let locks = LockClient::builder(cluster.provider().await);
    let locks = locks.request_timeout(TIMEOUT).build().unwrap();

    let findings = locks.examine().await.unwrap();
    let about_it: Vec<_> = findings.iter().filter(|one| one.what.starts_with(&address)).collect();
    assert!(about_it.len() == 1 && about_it[0].advice.is_some(), "{findings:?}");
    assert_says(&locks.inspect("k").await.unwrap_err(), &["announces", &address]);
}

fn sentinel_of(master: u16) -> Server {
    let config = format!(
        "sentinel monitor main 127.0.0.1 {master} 1\n\
         sentinel down-after-milliseconds main 600000\n"
    );
    Server::with_file(&config, &["--sentinel"])
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_sentinel_is_not_blamed_on_its_master() {
    let master = Server::start();
    let sentinel = sentinel_of(master.port);
    let slow = Proxy::to(sentinel.port);
    slow.mute(true);

    let error = failure(RedisConfig::sentinel("main", [("127.0.0.1", slow.port)])).await;
    assert!(error.is_unavailable(), "{error:#}");
    assert!(error.to_string().starts_with("the sentinels did not respond"), "{error:#}");
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_master_is_not_blamed_on_a_dead_sentinel() {
    let master = Port::reserve();
    let sentinel = sentinel_of(master.number());
    sentinel.ok(&["SENTINEL", "SET", "main", "down-after-milliseconds", "100"]);
    until(|| sentinel.command("SENTINEL MASTERS").contains("s_down")).await;
    let dead = Proxy::to(sentinel.port);
    dead.mute(true);

    let sentinels = [sentinel.port, dead.port].map(|port| ("127.0.0.1", port));
    let error = failure(RedisConfig::sentinel("main", sentinels).connect_timeout(TIMEOUT)).await;
    assert_says(&error, &["the master is down"]);
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_that_the_sentinels_announce_is_named() {
    let master = Server::start();
    master.ok(&["CONFIG", "SET", "requirepass", PASSWORD]);
    let closed = Port::reserve();
    let silent = Proxy::to(master.port);
    silent.mute(true);
    let full = Proxy::to(master.port);
    full.refuse(true);

    for (port, cause) in [
        (closed.number(), "refused"),
        (silent.port, "timed out connecting"),
        (full.port, "`maxclients`"),
        (master.port, "password"),
    ] {
        let sentinel = sentinel_of(port);
        let sentinels = [closed.number(), sentinel.port].map(|port| ("127.0.0.1", port));
        let config = RedisConfig::sentinel("main", sentinels);
        let error = failure(config.connect_timeout(Duration::from_secs(3))).await;
        assert_says(&error, &["announce", &format!("127.0.0.1:{port}"), cause]);
        assert_eq!(error.is_denied(), port == master.port, "{error:#}");
        assert!(!error.to_string().contains("sentinel_password"), "{error:#}");
    }
}
