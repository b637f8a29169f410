//! Rotations that the test kit's case leaves out: subscriptions, sentinels and certificates.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::LockClient;
use lock_core::connection::{CredentialSource, Credentials};
use lock_harness::redis::{ACL, CLUSTER_ACL, Cluster, PASSWORD, Sentinels, Server};
use lock_harness::{Proxy, Tls, ca, certificate};
use lock_redis::{RedisConfig, RedisProvider};
use lock_testkit::internals::logins;
use tokio::task::JoinSet;

use crate::support::{Connect as _, released, soon, until};

async fn client(config: RedisConfig) -> LockClient {
    LockClient::new(RedisProvider::connect(config).await.unwrap())
}

async fn waiter_resubscribes(config: RedisConfig, servers: &[Server], channels: &str) {
    let known = Arc::new(Mutex::new(PASSWORD.to_owned()));
    let source = Arc::clone(&known);
    let config = config.prefix("app:");
    let holder = client(config.clone()).await;
    let guard = holder.lock("k").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    let config = config.user("locks").credentials(crate::rotation::password_in(source));
    let waiter = tokio::spawn(client(config).await.lock("k").wait_forever().acquire());
    let is_subscribed = || servers.iter().any(|server| server.command(channels).contains("app:"));
    until(is_subscribed).await;
    for server in servers {
        server.command("ACL SETUSER locks resetpass >new");
        server.command("CLIENT KILL USER locks");
    }
    assert!(!is_subscribed());
    *known.lock().unwrap() = "new".into();
    until(is_subscribed).await;
    released(guard).await;
    released(soon(waiter).await.unwrap().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_resubscribes_with_the_new_password() {
    let server = Server::acl();
    waiter_resubscribes(server.config(), &[server], "PUBSUB CHANNELS").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_waiter_resubscribes_with_the_new_password() {
    let cluster = Cluster::start(60_000);
    waiter_resubscribes(cluster.config(), &cluster.servers, "PUBSUB SHARDCHANNELS").await;
}

/// The runtime has one thread, so the driver reads the confirmation and the end of the stream
/// before the waiter sees either.
#[tokio::test]
async fn waiter_resubscribes_if_its_connection_closes_at_once() {
    let server = Server::acl();
    let config = server.config().prefix("app:");
    let holder = client(config.clone()).await;
    let guard = holder.lock("k").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    let waiter = tokio::spawn(client(config).await.lock("k").wait_forever().acquire());
    let is_subscribed = || server.command("PUBSUB CHANNELS").contains("app:");
    soon(async {
        while !is_subscribed() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    server.command("CLIENT KILL TYPE pubsub");
    assert!(!is_subscribed());
    until(is_subscribed).await;
    released(guard).await;
    released(soon(waiter).await.unwrap().unwrap()).await;
}

/// A driver that cannot refresh its slot map keeps trying, and fails one queued request after every
/// six rounds of logins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burst_does_not_wait_for_a_cluster_driver_with_the_old_password() {
    const LOCKS: usize = 200;
    let cluster = Cluster::start(60_000);
    let known = Arc::new(Mutex::new(PASSWORD.to_owned()));
    let source = Arc::clone(&known);
    let config = cluster.config().prefix("app:").user("locks");
    let locks = client(config.credentials(crate::rotation::password_in(source))).await;
    let mut guards = Vec::new();
    for n in 0..LOCKS {
        let lock = locks.lock(format!("k{n}")).ttl(Duration::from_secs(600));
        guards.push(lock.acquire().await.unwrap());
    }
    let on_all = |command| cluster.servers.iter().for_each(|server| drop(server.command(command)));
    let rejected = || {
        let count = |server: &Server| server.field("INFO errorstats", "errorstat_WRONGPASS");
        let parse = |count: String| count.trim_start_matches("count=").parse::<usize>().unwrap();
        cluster.servers.iter().filter_map(count).map(parse).sum::<usize>()
    };

    // Another node redirects the renewal, which starts a refresh. In production, the refresh fails
    // if the other connections close at that moment.
    on_all("ACL SETUSER locks resetpass >new -cluster|slots");
    cluster.servers[cluster.home("app:k0")].command("CLIENT KILL USER locks");
    guards[0].renew().await.unwrap_err();
    on_all("CLIENT KILL USER locks");
    on_all("ACL SETUSER locks +cluster|slots");

    // The client logs in at most four times a second, and the driver keeps trying in between.
    tokio::time::sleep(Duration::from_millis(250)).await;
    let before = rejected();
    *known.lock().unwrap() = "new".into();
    let releases: JoinSet<_> = guards.into_iter().map(|guard| guard.release()).collect();
    let failures: Vec<_> = releases.join_all().await.into_iter().filter_map(Result::err).collect();
    let rejected = rejected() - before;
    assert!(failures.is_empty(), "{failures:?}");
    assert!(rejected < 3 * LOCKS, "{rejected} logins were rejected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_password_can_be_rotated() {
    let deployment = Sentinels::start(Duration::from_secs(60));
    let known = Arc::new(Mutex::new(String::new()));
    let rotate = |password: &str| {
        for sentinel in &deployment.sentinels {
            sentinel.command(&format!("ACL SETUSER observer on resetpass >{password} +@all"));
        }
        *known.lock().unwrap() = password.into();
    };
    let source = |user: &'static str, password: Arc<Mutex<String>>| {
        CredentialSource::from_fn(move |_| {
            std::future::ready(Ok::<_, ()>(Credentials::new(user, &*password.lock().unwrap())))
        })
    };
    rotate("old");
    let data = source("locks", Arc::new(Mutex::new(PASSWORD.into())));
    let both = data.with_sentinel(source("observer", Arc::clone(&known)));
    // The sentinels would also accept a client that sends no password, but not this one.
    let config = deployment.config().sentinel_password("x").sentinel_user("nobody");
    let locks = client(config.prefix("app:").credentials(both)).await;
    rotate("new");
    deployment.servers[0].command("CLIENT KILL USER locks");
    released(soon(locks.lock("k").acquire()).await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_certificate_is_reread_after_a_rejection() {
    let server = Server::tls(Tls::ANY);
    let directory = tempfile::tempdir().unwrap();
    let [cert, key] = ["crt", "key"].map(|name| directory.path().join(name));
    let install = |name: &str| {
        std::fs::copy(certificate(&format!("{name}.crt")), &cert).unwrap();
        std::fs::copy(certificate(&format!("{name}.key")), &key).unwrap();
    };
    install("self");
    let config =
        RedisConfig::tls("localhost", server.port).ca(ca()).client_certificate(&cert, &key);
    let locks = client(config.connect_timeout(Duration::from_secs(30))).await;
    server.ok(&["CONFIG", "SET", "tls-auth-clients", "yes"]);
    server.command("CLIENT KILL TYPE normal");
    assert!(locks.inspect("k").await.is_err(), "the self-signed certificate was accepted");
    install("server");
    released(soon(locks.lock("k").acquire()).await.unwrap()).await;
}

/// Adds a user with the permissions of `locks`, and the password `old`.
fn add_old_user(server: &Server, changes: &str) {
    let rules = ACL
        .split_whitespace()
        .chain(changes.split_whitespace().filter(|rule| rule.starts_with('+')));
    server
        .ok(&["ACL", "SETUSER", "old", "on", ">old"].into_iter().chain(rules).collect::<Vec<_>>());
}

#[tokio::test]
async fn locks_survive_a_retired_user_and_a_hanging_source() {
    let server = Server::acl();
    add_old_user(&server, "");
    let connect = async |source| {
        let proxy = Proxy::to(server.port);
        let config =
            RedisConfig::tcp("127.0.0.1", proxy.port).connect_timeout(Duration::from_secs(30));
        (client(config.prefix("app:").credentials(source)).await, move |on| proxy.refuse(on))
    };
    let users = [Credentials::new("old", "old"), Credentials::new("locks", PASSWORD)];
    logins::check(connect, users, async || server.ok(&["ACL", "SETUSER", "old", "reset"])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_client_replaces_a_retired_user() {
    let cluster = Cluster::start(60_000);
    let user = Arc::new(Mutex::new(("old", "old")));
    cluster.servers.iter().for_each(|server| add_old_user(server, CLUSTER_ACL));
    let current = Arc::clone(&user);
    let source = CredentialSource::from_fn(move |_| {
        let (user, password) = *current.lock().unwrap();
        std::future::ready(Ok::<_, ()>(Credentials::new(user, password)))
    });
    let locks = client(cluster.config().prefix("app:").credentials(source)).await;
    let guard = locks.lock("k").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    *user.lock().unwrap() = ("locks", PASSWORD);
    cluster.servers.iter().for_each(|server| server.ok(&["ACL", "SETUSER", "old", "reset"]));
    soon(released(guard)).await;
}

/// Returns a source that reads the password anew for each connection.
pub(crate) fn password_in(known: Arc<Mutex<String>>) -> lock_core::connection::CredentialSource {
    lock_core::connection::CredentialSource::from_fn(move |_| {
        let password = known.lock().unwrap().clone();
        std::future::ready(std::io::Result::Ok(lock_core::connection::Credentials::from_password(
            password,
        )))
    })
}
