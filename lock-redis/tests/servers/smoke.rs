//! Smoke tests that pass one key between clients in deployments that no conformance suite covers.

use std::time::Duration;

use lock_core::{Backoff, LockClient, LockGuard};
use lock_harness::redis::{PASSWORD, REDLOCK_ACL, Sentinels, Server};
use lock_harness::{Tls, ca};
use lock_redis::{RedisConfig, RedisProvider, RedlockConfig};

use crate::support::hooks::Servers;
use crate::support::{Connect as _, released, soon};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Connects a client that polls so slowly that only a notification wakes its waiters in time.
async fn slow_poller(config: &RedisConfig) -> LockClient {
    let provider = RedisProvider::connect(config.clone().connect_timeout(TIMEOUT)).await.unwrap();
    // A first attempt that timed out on a busy machine would sit out the whole backoff.
    let builder = LockClient::builder(provider).request_timeout(TIMEOUT);
    builder.retry(Backoff::fixed(TIMEOUT * 2)).build().unwrap()
}

/// Queues a waiter for `k`, calls `release` to free the key, and returns the waiter's guard.
async fn next_holder(locks: &LockClient, release: impl AsyncFnOnce()) -> LockGuard {
    let waiter = tokio::spawn(locks.lock("k").ttl(TIMEOUT * 2).wait_forever().acquire());
    soon(async {
        while locks.inspect("k").await.unwrap().waiting() != Some(1) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    release().await;
    let woken = tokio::time::timeout(TIMEOUT, waiter).await;
    woken.expect("the waiter was not notified").unwrap().unwrap()
}

/// Releases a key that another client is waiting for.
async fn change_hands(config: &RedisConfig) {
    let one = slow_poller(config).await;
    let other = slow_poller(config).await;
    let first = one.lock("k").ttl(TIMEOUT * 2).acquire().await.unwrap();
    let token = first.fencing_token();
    let second = next_holder(&other, async || released(first).await).await;
    assert!(second.fencing_token() > token);
    released(second).await;
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notification_wakes_a_waiter_over_tls() {
    let server = Server::tls(Tls::ANY);
    change_hands(&RedisConfig::tls("localhost", server.port).ca(ca())).await;
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notification_wakes_a_waiter_behind_sentinels() {
    let deployment = Sentinels::start(TIMEOUT * 2);
    change_hands(&deployment.config().user("locks").password(PASSWORD).prefix("app:")).await;
}

/// Covers N1, K1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbered_databases_have_separate_locks_and_notifications() {
    let server = Server::acl();
    let config = server.config().user("locks").password(PASSWORD).prefix("app:");
    let elsewhere = slow_poller(&config).await.lock("k").ttl(TIMEOUT * 2).acquire().await.unwrap();
    change_hands(&config.database(3)).await;
    released(elsewhere).await;
    // Each database has a separate fencing counter for the key, and one has the waiter's note.
    let keyspace = server.command("INFO keyspace");
    assert!(keyspace.contains("db0:keys=1") && keyspace.contains("db3:keys=2"), "{keyspace}");
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_of_five_servers_choose_the_next_holder() {
    let servers = Servers::start(5, REDLOCK_ACL);
    let connect = async || {
        let nodes = servers.all().map(|server| server.config().user("locks").password(PASSWORD));
        let config = RedlockConfig::new(nodes.map(|node| node.prefix("app:")).collect::<Vec<_>>());
        LockClient::new(config.node_timeout(TIMEOUT / 6).connect().await.unwrap())
    };
    let one = connect().await;
    let other = connect().await;
    servers.all().take(2).for_each(|mut server| server.kill());
    let first = one.lock("k").ttl(TIMEOUT).acquire().await.unwrap();
    let error = other.lock("k").no_wait().acquire().await.unwrap_err();
    assert!(error.is_contended(), "{error}");
    let waiter = tokio::spawn(other.lock("k").wait_at_most(TIMEOUT).acquire());
    let token = first.fencing_token();
    released(first).await;
    let second = waiter.await.unwrap().unwrap();
    assert!(second.fencing_token() > token);
    released(second).await;
}
