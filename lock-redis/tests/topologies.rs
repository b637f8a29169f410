//! The conformance suite through a pool, through Sentinel, and in other modes over a Unix socket.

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
use lock_harness::redis::{ACL, PASSWORD, Sentinels, Server};
use lock_redis::{RedisConfig, RedisOptions, RedisProvider};
use lock_testkit::{Subject, conformance};
use support::hooks::{Servers, subject, with_hooks, with_losses};
use support::{Connect as _, foreign};

static SERVER: Shared<Server> = Shared::new();

/// Connects over the Unix socket of a server shared by all cases.
async fn over_a_socket() -> Subject {
    let server = SERVER.get(Server::start);
    // A handshake can be slow on a machine that runs dozens of tests concurrently.
    let config = RedisConfig::unix(server.socket()).connect_timeout(Duration::from_secs(30));
    let connect =
        async |prefix| RedisProvider::connect(config.clone().prefix(prefix)).await.unwrap();
    let providers = [connect("app:").await, connect("app:").await, connect("app:other:").await];
    with_key_hooks(subject(providers), &server, |server| server)
}

/// Adds the hooks that affect only one key, so that other cases can share the deployment.
fn with_key_hooks<D: Send + Sync + 'static>(
    subject: Subject,
    deployment: &Arc<D>,
    master: fn(&D) -> &Server,
) -> Subject {
    let [expiring, planting, reading] = std::array::from_fn(|_| Arc::clone(deployment));
    let subject = subject.guarded_by(Arc::clone(deployment)).expire_with(move |key| {
        master(&expiring).expire(&format!("app:{key}"));
        async {}
    });
    subject.plant_with(
        move |key, what| {
            let planted = foreign::plant(master(&planting), &format!("app:{key}"), what);
            async move { planted }
        },
        move |key| {
            let found = foreign::read(master(&reading), &format!("app:{key}"));
            async { found }
        },
    )
}

conformance!(redis_permits_of_one, || async {
    over_a_socket()
        .await
        .with_permits_of_one()
        .pin_skips(include_str!("skips/redis_permits_of_one.txt"))
});

conformance!(redis_one_reader, || async {
    over_a_socket().await.with_one_reader().pin_skips(include_str!("skips/redis_one_reader.txt"))
});

conformance!(sentinel_with_replicas, || async {
    static DEPLOYMENT: Shared<Sentinels> = Shared::new();
    let deployment = DEPLOYMENT.get(|| Sentinels::start(Duration::from_secs(60)));
    let config = deployment.config().user("locks").password(PASSWORD);
    let connect =
        async |prefix| RedisProvider::connect(config.clone().prefix(prefix)).await.unwrap();
    let providers = [connect("app:").await, connect("app:").await, connect("app:other:").await];
    with_key_hooks(subject(providers), &deployment, |deployment| &deployment.servers[0])
        .pin_skips(include_str!("skips/shared_server.txt"))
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
