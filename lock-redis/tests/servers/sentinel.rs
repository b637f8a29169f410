//! Redis Sentinel, including failovers while locks are held.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::loss::Loss;
use lock_core::registry::ProviderRegistry;
use lock_core::{Backoff, LockClient};
use lock_harness::redis::{PASSWORD, Sentinels, Server};
use lock_harness::{Tls, ca, wait_until};
use lock_redis::{RedisConfig, RedisProvider};

use crate::support::contest::Contest;
use crate::support::{self, Connect as _, released};

/// Longer than any failover takes on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than most failovers.
const TTL: Duration = Duration::from_secs(20);

/// How long a master may be unresponsive before it is considered failed.
const DOWN_AFTER: Duration = Duration::from_secs(1);

async fn soon<T>(event: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, event).await.expect("timed out")
}

/// Waits until every sentinel reports a new master.
async fn until_replaced(deployment: &Sentinels) {
    soon(async {
        while !deployment.has_replaced(0) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// Connects a client that waits out a failover.
async fn client(deployment: &Sentinels) -> LockClient {
    let provider = RedisProvider::connect(deployment.config()).await.unwrap();
    LockClient::builder(provider).unavailable_after(TIMEOUT).build().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn url_resolves_the_master_through_sentinels() {
    let deployment = Sentinels::start(DOWN_AFTER);
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    let locks = registry.connect(&deployment.url()).await.unwrap();
    let guard = locks.lock("k").acquire().await.unwrap();
    assert_eq!(deployment.servers[0].send(&["EXISTS", "k"]), ":1\r\n");
    guard.release().await.unwrap();
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connects_to_sentinels_and_master_over_tls() {
    let deployment = Sentinels::tls(Tls::ANY);
    let master = &deployment.servers[0];
    let sentinel = &deployment.sentinels[0];
    let config = RedisConfig::sentinel("main", [("localhost", sentinel.port)]).over_tls();
    let config = config.connect_timeout(TIMEOUT);
    assert!(
        RedisProvider::connect(config.clone()).await.is_err(),
        "the private CA should not be trusted"
    );
    let locks = LockClient::new(RedisProvider::connect(config.ca(ca())).await.unwrap());
    let guard = locks.lock("k").acquire().await.unwrap();
    assert_eq!(master.send(&["EXISTS", "k"]), ":1\r\n");
    guard.release().await.unwrap();
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotated_password_is_read_for_every_new_connection() {
    let deployment = Sentinels::start(TIMEOUT);
    let known = Arc::new(Mutex::new(PASSWORD.to_owned()));
    let source = Arc::clone(&known);
    let config = deployment.config().user("locks").prefix("app:");
    let config = config.credentials(crate::rotation::password_in(source));
    let provider = RedisProvider::connect(config).await.unwrap();
    let locks = LockClient::builder(provider).unavailable_after(TIMEOUT).build().unwrap();
    let guard = locks.lock("k").ttl(TTL).acquire().await.unwrap();
    for server in &deployment.servers {
        server.command(&format!("ACL SETUSER locks >the-new-one <{PASSWORD}"));
    }
    *known.lock().unwrap() = "the-new-one".into();
    deployment.servers[0].command("CLIENT KILL TYPE normal");
    soon(locks.lock("other").acquire()).await.unwrap().release().await.unwrap();
    guard.renew_to(TTL).await.unwrap();
    guard.release().await.unwrap();
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contenders_continue_after_a_frozen_master_is_replaced() {
    let deployment = Sentinels::start(DOWN_AFTER);
    let mut contest = Contest::new(TIMEOUT);
    for _ in 0..3 {
        contest.enter(client(&deployment).await);
    }
    contest.until_all_held(3).await;
    deployment.servers[0].freeze();
    contest.until_all_held(3).await;
    contest.end().await;
}

/// The subscription connection cannot detect by itself that its server is frozen.
///
/// Covers N1, R-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_are_woken_by_the_successor_of_a_frozen_master() {
    // A failover that a stalled machine causes would lose the holder's lock.
    let deployment = Sentinels::start(TIMEOUT);
    let provider = RedisProvider::connect(deployment.config()).await.unwrap();
    let locks = LockClient::builder(provider.clone()).unavailable_after(TIMEOUT).build().unwrap();
    // Only a notification wakes this waiter in time.
    let slow_poller = LockClient::builder(provider).retry(Backoff::fixed(TIMEOUT * 4));
    let slow_poller = slow_poller.unavailable_after(TIMEOUT).build().unwrap();
    let holder = client(&deployment).await;
    let pass_on = async |servers: &[Server]| {
        let guard = soon(holder.lock("k").ttl(TIMEOUT * 4).acquire()).await.unwrap();
        let waiting = slow_poller.clone();
        let waiter = tokio::spawn(async move { waiting.lock("k").wait_forever().acquire().await });
        let queued = |server: &Server| server.send(&["EXISTS", "k\u{1f}queue{k}"]);
        wait_until(|| servers.iter().any(|server| queued(server) == ":1\r\n"));
        released(guard).await;
        released(soon(waiter).await.unwrap().unwrap()).await;
    };
    pass_on(&deployment.servers).await;
    deployment.servers[0].freeze();
    deployment.set_down_after(DOWN_AFTER);
    until_replaced(&deployment).await;
    deployment.set_down_after(TIMEOUT);
    released(soon(locks.lock("other").acquire()).await.unwrap()).await;
    pass_on(&deployment.servers[1..]).await;
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_sentinels_and_unknown_services_are_reported() {
    let deployment = Sentinels::start(DOWN_AFTER);
    let nowhere = RedisConfig::sentinel("main", [("127.0.0.1", 1)]);
    let error = soon(RedisProvider::connect(nowhere)).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    let unknown = RedisConfig::sentinel("other", support::addresses(&deployment.sentinels))
        .connect_timeout(TIMEOUT);
    let error = soon(RedisProvider::connect(unknown)).await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("no working master"), "{error}");
    let server = ("127.0.0.1", deployment.servers[0].port);
    let error = RedisProvider::connect(RedisConfig::sentinel("main", [server])).await;
    assert!(error.is_err(), "a data server was accepted as a sentinel");
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replicated_lock_survives_the_loss_of_the_master() {
    let mut deployment = Sentinels::start(DOWN_AFTER);
    let locks = client(&deployment).await;
    let acquire = locks.lock("k").ttl(TTL).renew_every(Duration::from_millis(100));
    let guard = acquire.acquire().await.unwrap();
    deployment.wait_for_replicas();
    deployment.servers[0].kill();
    until_replaced(&deployment).await;
    let other = client(&deployment).await;
    // The lock is renewed on the new master, beyond the TTL that the old one granted.
    let wait = other.lock("k").wait_at_most(TTL + Duration::from_secs(2)).acquire();
    assert!(wait.await.unwrap_err().is_timed_out());
    assert!(guard.is_held());
    let token = guard.fencing_token();
    guard.release().await.unwrap();
    assert!(soon(other.lock("k").acquire()).await.unwrap().fencing_token() > token);
}

/// The lock is lost with the master, and its holder is notified.
///
/// Covers G2, F1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreplicated_lock_is_lost_in_a_failover() {
    let mut deployment = Sentinels::start(DOWN_AFTER);
    let locks = client(&deployment).await;
    let other = client(&deployment).await;
    deployment.servers[1..].iter().for_each(Server::freeze);
    // Disconnect the replicas, or they would find the data in their socket buffers after thawing.
    deployment.servers[0].command("CLIENT KILL TYPE replica");
    let acquire = locks.lock("k").ttl(TIMEOUT).renew_every(Duration::from_millis(100));
    let guard = acquire.acquire().await.unwrap();
    deployment.servers[0].kill();
    deployment.servers[1..].iter().for_each(Server::thaw);
    let loss = soon(guard.lost()).await;
    assert_matches!(loss, Some(Loss::NotYours));
    let next = soon(other.lock("k").wait_forever().acquire()).await.unwrap();
    assert!(next.fencing_token() > guard.fencing_token());
    drop(guard);
    next.release().await.unwrap();
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_master_is_abandoned_for_its_successor() {
    let deployment = Sentinels::start(DOWN_AFTER);
    let locks = client(&deployment).await;
    let acquire = locks.lock("k").ttl(TTL).renew_every(Duration::from_millis(100));
    let guard = acquire.acquire().await.unwrap();
    deployment.wait_for_replicas();
    deployment.fail_over();
    until_replaced(&deployment).await;
    let token = guard.fencing_token();
    released(guard).await;
    let next = soon(locks.lock("k").wait_forever().acquire()).await.unwrap();
    assert!(next.fencing_token() > token);
}

/// Covers F1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_increase_and_contenders_continue_across_a_failover() {
    let mut deployment = Sentinels::start(DOWN_AFTER);
    let mut contest = Contest::new(TIMEOUT);
    for _ in 0..4 {
        contest.enter(client(&deployment).await);
    }
    contest.until_all_held(5).await;
    deployment.servers[0].kill();
    contest.until_all_held(5).await;
    contest.end().await;
}

/// Covers F1, R-14.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contenders_continue_while_connections_are_killed() {
    let deployment = Sentinels::start(TIMEOUT);
    let mut contest = Contest::new(TIMEOUT);
    for _ in 0..3 {
        contest.enter(client(&deployment).await);
    }
    contest.until_all_held(1).await;
    contest.cut_off(&deployment.servers, 20).await;
    contest.end().await;
}
