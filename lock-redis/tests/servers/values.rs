//! What is specific to fenced values on Redis. The conformance suite covers the contract.

use std::time::Duration;

use lock_core::backend::{Effect, Ttl, ValueWrite, Values};
use lock_core::{ErrorKind, LockKey, LockProvider as _};
use lock_harness::redis::{PASSWORD, Sentinels, Server, VERSION};
use lock_redis::{RedisConfig, RedisProvider};

use crate::replicas::pair;
use crate::support::{Connect as _, soon, until, value};

/// The Redis key of the value of `k`, without a prefix.
const STORED_AT: &str = "k\u{1f}value{k}";

struct Key {
    provider: RedisProvider,
    key: LockKey,
}

impl Key {
    async fn connect(config: RedisConfig) -> Self {
        let provider = RedisProvider::connect(config).await.unwrap();
        Self { provider, key: LockKey::new("k").unwrap() }
    }

    fn values(&self) -> &dyn Values {
        self.provider.as_values().unwrap()
    }

    /// Returns the nonce of the stored value.
    async fn read(&self) -> lock_core::Result<Option<u64>> {
        Ok(self.values().read_value(&self.key).await?.version().map(|version| version.nonce))
    }

    async fn swap(&self, from: Option<u64>, to: u64) -> lock_core::Result<ValueWrite> {
        let expected = from.map(|nonce| value(nonce).version);
        self.values().swap_value(&self.key, expected, &value(to), Ttl::MAX).await
    }

    async fn write(&self, from: Option<u64>, to: u64) {
        assert_eq!(self.swap(from, to).await.unwrap(), ValueWrite::Written);
    }
}

#[tokio::test]
async fn value_is_one_expiring_key_in_the_documented_format() {
    let server = Server::acl();
    let key = Key::connect(server.config().user("locks").password(PASSWORD).prefix("app:")).await;
    key.write(None, u64::MAX).await;
    let name = "app:k\u{1f}value{app:k}";
    assert_eq!(server.command("KEYS *"), format!("*1\r\n${}\r\n{name}\r\n", name.len()));
    assert!(server.send(&["GET", name]).ends_with("\n7 18446744073709551615\u{1f}secret\r\n"));
    let left: u64 = server.send(&["PTTL", name]).trim()[1..].parse().unwrap();
    assert!((Ttl::MAX.as_millis() / 2..=Ttl::MAX.as_millis()).contains(&left), "{left}");
}

/// The check for a replica is a write command, but must not cost a replicated or persisted write.
#[tokio::test]
async fn reads_and_conflicts_change_nothing() {
    let server = Server::start();
    let key = Key::connect(server.config()).await;
    let changes = || server.field("INFO persistence", "rdb_changes_since_last_save").unwrap();
    for (stored, next) in [(None, 1), (Some(1), 2)] {
        let before = changes();
        assert_eq!(key.read().await.unwrap(), stored);
        assert_eq!(key.swap(Some(8), 9).await.unwrap(), ValueWrite::Conflict);
        assert_eq!(changes(), before);
        key.write(stored, next).await;
    }
}

#[tokio::test]
async fn full_server_rejects_writes_and_keeps_the_value() {
    let server = Server::start();
    let key = Key::connect(server.config()).await;
    key.write(None, 1).await;
    server.ok(&["CONFIG", "SET", "maxmemory", "1"]);
    let error = key.swap(Some(1), 2).await.unwrap_err();
    assert!(error.is_unavailable() && error.effect() == Effect::NotApplied, "{error:#}");
    key.write(None, 1).await; // a repeat
    if VERSION.0 < 7 {
        assert!(key.read().await.unwrap_err().is_unavailable());
        server.ok(&["CONFIG", "SET", "maxmemory", "0"]);
    }
    assert_eq!(key.read().await.unwrap(), Some(1));
}

/// Without server checks, only the script can notice the demotion.
///
/// Covers V1, R-8.
#[tokio::test]
async fn demoted_master_serves_no_stale_value() {
    let server = Server::start();
    let master = Server::start();
    master.freeze(); // keeps the demoted server's data stale
    let key = Key::connect(server.config().server_checks(false)).await;
    for (stored, next) in [(None, 1), (Some(1), 2)] {
        server.ok(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
        let read = key.read().await.map(drop);
        let conflict = key.swap(Some(8), 9).await;
        let repeat = key.swap(None, 1).await;
        for result in [read, conflict.map(drop), repeat.map(drop)] {
            let error = result.unwrap_err();
            assert!(error.is_unavailable() && error.to_string().contains("replica"), "{error:#}");
        }
        server.ok(&["REPLICAOF", "NO", "ONE"]);
        key.write(stored, next).await;
    }
}

/// Covers I1, R-8.
#[tokio::test]
async fn demoted_master_reports_no_key_as_free() {
    let server = Server::start();
    let master = Server::start();
    master.freeze(); // keeps the demoted server's data stale
    let unchecked = Key::connect(server.config().server_checks(false)).await;
    assert!(!unchecked.provider.info().has_current_reads());
    let Key { provider, key } = Key::connect(server.config()).await;
    assert!(provider.info().has_current_reads());

    let inspect = provider.as_inspect().unwrap();
    assert!(inspect.inspect(&key).await.unwrap().is_free());
    server.ok(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    let error = inspect.inspect(&key).await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("replica"), "{error:#}");
}

/// Covers V1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_follows_a_sentinel_failover() {
    let deployment = Sentinels::start(Duration::from_secs(60));
    let config = deployment.config().user("locks").password(PASSWORD).prefix("app:");
    let old = Key::connect(config.clone()).await;
    assert!(!old.provider.info().has_current_reads());
    old.write(None, 1).await;
    deployment.wait_for_replicas();
    deployment.fail_over();
    until(|| deployment.has_replaced(0)).await;
    let new = Key::connect(config).await;
    new.write(Some(1), 2).await;

    // The old master serves its stale value until the sentinels get round to demoting it.
    soon(async {
        loop {
            match old.read().await {
                Ok(Some(2)) => break,
                Ok(stale) => assert_eq!(stale, Some(1)),
                Err(error) => assert!(error.is_unavailable(), "{error:#}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    old.write(Some(2), 3).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_and_its_repeat_wait_for_replicas() {
    let (master, replica) = pair();
    let patient = Key::connect(master.config().replicas(1, Duration::from_millis(2500))).await;
    patient.write(None, 1).await;
    assert_eq!(replica.send(&["EXISTS", STORED_AT]), ":1\r\n");

    replica.freeze();
    for _ in 0..2 {
        // The repeat arrives on a connection that has written nothing.
        let key = Key::connect(master.config().replicas(1, Duration::from_millis(50))).await;
        let changes = || master.field("INFO persistence", "rdb_changes_since_last_save");
        let before = changes();
        let error = key.swap(Some(1), 2).await.unwrap_err();
        assert!(error.to_string().contains("0 replicas acknowledged the value"), "{error:#}");
        assert_eq!(error.effect(), Effect::Unknown);
        assert_ne!(changes(), before, "since Redis 7.2, `WAIT` needs a write to wait for");
        assert_eq!(key.swap(Some(8), 9).await.unwrap(), ValueWrite::Conflict);
    }
}

#[tokio::test]
async fn unusable_data_is_reported_without_its_contents_and_left_alone() {
    let server = Server::start();
    let key = Key::connect(server.config()).await;
    for (command, stored, kind) in [
        ("RPUSH", "secret", ErrorKind::Foreign),
        ("SET", "secret", ErrorKind::Corrupt),
        ("SET", "", ErrorKind::Corrupt),
        ("SET", "7 secret\u{1f}", ErrorKind::Corrupt),
        ("SET", "0 1\u{1f}secret", ErrorKind::Corrupt),
        ("SET", "7 01\u{1f}secret", ErrorKind::Corrupt),
        ("SET", "7 18446744073709551616\u{1f}secret", ErrorKind::Corrupt),
    ] {
        server.send(&[command, STORED_AT, stored]);
        let error = key.read().await.unwrap_err();
        assert_eq!(error.kind(), kind, "{stored:?}");
        let text = format!("{error:#} {error:?}");
        assert!(text.contains("remove it") && !text.contains("secret"), "{text}");
        match key.swap(None, 1).await {
            Ok(write) => assert_eq!(write, ValueWrite::Conflict),
            Err(error) => assert_eq!(error.kind(), kind, "{stored:?}"),
        }
        assert_eq!(server.send(&["PTTL", STORED_AT]), ":-1\r\n", "{stored:?} was modified");
    }
}
