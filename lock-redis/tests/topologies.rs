//! The conformance suite on one server: over a Unix socket, through a pool, and in other modes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod support;

use std::sync::Arc;
use std::time::Duration;

use lock_harness::Shared;
use lock_harness::redis::{ACL, PASSWORD, Server};
use lock_redis::{RedisConfig, RedisOptions, RedisProvider};
use lock_testkit::{Subject, conformance};
use support::foreign;
use support::hooks::{Servers, subject, with_hooks, with_losses};

static SERVER: Shared<Server> = Shared::new();

/// Connects over the Unix socket of a server shared by all cases.
async fn over_a_socket() -> Subject {
    let server = SERVER.get(Server::start);
    // A handshake can be slow on a machine that runs dozens of tests concurrently.
    let config = RedisConfig::unix(server.socket()).connect_timeout(Duration::from_secs(30));
    let connect =
        async |prefix| RedisProvider::connect(config.clone().prefix(prefix)).await.unwrap();
    let providers = [connect("app:").await, connect("app:").await, connect("app:other:").await];
    let (expiring, planting, reading) =
        (Arc::clone(&server), Arc::clone(&server), Arc::clone(&server));
    let subject = subject(providers).guarded_by(server).expire_with(move |key| {
        expiring.expire(&format!("app:{key}"));
        async {}
    });
    subject.plant_with(
        move |key, what| {
            let planted = foreign::plant(&planting, &format!("app:{key}"), what);
            async move { planted }
        },
        move |key| {
            let found = foreign::read(&reading, &format!("app:{key}"));
            async { found }
        },
    )
}

conformance!(redis_unix, || async {
    over_a_socket().await.pin_skips(include_str!("skips/redis_unix.txt"))
});

conformance!(redis_permits_of_one, || async {
    over_a_socket()
        .await
        .with_permits_of_one()
        .pin_skips(include_str!("skips/redis_permits_of_one.txt"))
});

conformance!(redis_one_reader, || async {
    over_a_socket().await.with_one_reader().pin_skips(include_str!("skips/redis_one_reader.txt"))
});

conformance!(redis_pool, || async {
    let servers = Servers::start(1, ACL);
    let url = format!("redis://locks:{PASSWORD}@127.0.0.1:{}", servers.first().port);
    let pools = [(); 3].map(|()| deadpool_redis::Config::from_url(&url).create_pool(None).unwrap());
    let connect = async |pool: usize, prefix| {
        let options = RedisOptions::new().prefix(prefix);
        RedisProvider::with_pool(pools[pool].clone(), options).await.unwrap()
    };
    let providers =
        [connect(0, "app:").await, connect(1, "app:").await, connect(2, "app:other:").await];
    let subject = with_losses(with_hooks(subject(providers), &servers, ACL), &servers);
    // A pool's idle connections do not count as in use.
    subject
        .count_with(move || {
            let used =
                pools.iter().map(|pool| pool.status()).map(|now| now.size - now.available).sum();
            async move { used }
        })
        .pin_skips(include_str!("skips/redis_pool.txt"))
});
