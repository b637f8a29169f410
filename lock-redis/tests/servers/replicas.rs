//! Grants that count only after replicas have acknowledged them.

use std::assert_matches;
use std::time::Duration;

use lock_core::LockClient;
use lock_core::loss::Loss;
use lock_core::registry::ProviderRegistry;
use lock_harness::redis::{ACL, PASSWORD, Server};
use lock_harness::wait_until;
use lock_redis::{RedisConfig, RedisProvider};

use crate::support::{Connect as _, soon, until};

const TIMEOUT: Duration = Duration::from_secs(30);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Starts a master and a synchronized replica.
pub(crate) fn pair() -> (Server, Server) {
    let master = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let replica = Server::with(&["--replicaof", "127.0.0.1", &master.port.to_string()]);
    wait_until(|| master.command("INFO replication").contains("state=online"));
    (master, replica)
}

/// Connects a client that reports an outage after two seconds.
async fn client(config: RedisConfig) -> LockClient {
    let provider = RedisProvider::connect(config).await.unwrap();
    let client = LockClient::builder(provider).unavailable_after(Duration::from_secs(2));
    client.request_timeout(TIMEOUT).build().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_is_replicated_before_it_is_reported() {
    let (master, replica) = pair();
    let locks = client(master.config().replicas(1, TIMEOUT / 20)).await;
    for number in 0..50 {
        let key = format!("k{number}");
        let guard = locks.lock(&key).acquire().await.unwrap();
        assert_eq!(replica.send(&["EXISTS", &key]), ":1\r\n", "the replica lacks {key}");
        guard.renew_to(Duration::from_secs(9)).await.unwrap();
        guard.release().await.unwrap();
    }
}

/// No key stays locked either.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_granted_without_replicas() {
    let (master, replica) = pair();
    let locks = client(master.config().replicas(1, ms(300))).await;
    let acquire = locks.lock("held").ttl(Duration::from_secs(5)).renew_every(ms(100));
    let held = acquire.acquire().await.unwrap();
    replica.freeze();
    let error = soon(locks.lock("k").ttl(TIMEOUT * 2).acquire()).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains("0 replicas acknowledged the grant"), "{error}");
    wait_until(|| master.send(&["EXISTS", "k"]) == ":0\r\n");
    // An unacknowledged renewal does not count.
    let loss = soon(held.lost()).await;
    assert_matches!(loss, Some(Loss::Expired { .. }));
    replica.thaw();
    let again = locks.lock("k").wait_at_most(TIMEOUT).acquire();
    soon(again).await.unwrap().release().await.unwrap();
}

/// The master rejects writes because of `min-replicas-to-write`.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_waits_for_a_master_with_too_few_replicas() {
    let (master, replica) = pair();
    assert!(master.send(&["CONFIG", "SET", "min-replicas-to-write", "1"]).starts_with("+OK"));
    let provider = RedisProvider::connect(master.config().replicas(1, TIMEOUT / 20)).await.unwrap();
    let locks = LockClient::builder(provider).unavailable_after(TIMEOUT * 2);
    let locks = locks.request_timeout(TIMEOUT).build().unwrap();
    replica.send(&["REPLICAOF", "NO", "ONE"]);
    wait_until(|| master.command("INFO replication").contains("connected_slaves:0"));
    let error = locks.lock("k").no_wait().acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error:#}");

    // The replica returns only after the master has rejected the waiter, which must then try again.
    let rejections = || master.calls("time"); // each attempt reads the clock
    let before = rejections();
    let waiter = tokio::spawn(locks.lock("k").wait_forever().acquire());
    until(|| rejections() >= before + 3).await;
    replica.send(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_more_permission_is_enough_to_wait_for_replicas() {
    let (master, _replica) = pair();
    let acl = ACL;
    master.command(&format!("ACL SETUSER locks on >{PASSWORD} {acl} +wait"));
    let config = master.config().user("locks").password(PASSWORD).prefix("app:");
    let locks = client(config.replicas(1, Duration::from_secs(1))).await;
    let guard = locks.lock("k").acquire().await.unwrap();
    guard.renew_to(Duration::from_secs(9)).await.unwrap();
    guard.release().await.unwrap();
    master.command("ACL SETUSER locks -wait");
    let result = locks.lock("k").ttl(TIMEOUT * 2).acquire().await;
    assert!(result.unwrap_err().is_denied());
    wait_until(|| master.send(&["EXISTS", "app:k"]) == ":0\r\n");
}

#[tokio::test]
async fn invalid_replica_options_are_rejected_with_a_remedy() {
    let server = Server::start();
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    for (options, expected) in [
        ("replicas=two", "`replicas` is `two`; expected a number"),
        ("replicas=0", "omit it to skip waiting for replicas"),
        ("replicas=1&replicas_timeout=1h", "expected 1ms to 2.5s"),
        ("replicas_timeout=1s", "has no effect without `replicas`"),
    ] {
        let error = registry.connect(&format!("{}?{options}", server.url())).await.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains(expected), "{error}");
    }
}
