//! Clients follow the primary, and never trust a read-only server.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{BatchOperation, Renewal, Ttl};
use lock_core::{ErrorKind, LockProvider as _};
use lock_harness::Proxy;
use lock_harness::mysql::Server;
use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::OptsBuilder;

use crate::support::{Connect as _, claim, configs, connect_error, grant, provider};
use crate::switchover::switch_over;

fn assert_read_only<T>(what: &str, result: lock_core::Result<T>) {
    let Err(error) = result else { panic!("{what} trusted a read-only server") };
    assert!(error.is_unavailable() && error.to_string().contains("primary"), "{what}: {error}");
}

/// Covers E1, R-28.
#[tokio::test]
async fn no_read_trusts_a_server_that_became_read_only() {
    let server = Server::start();
    server.run("GRANT ALL ON *.* TO app");
    let held = claim("held");
    let _ = provider(server.config()).await.lock(held.clone()).try_acquire().await.unwrap();
    for (demote, promote) in [
        ("SET GLOBAL read_only = ON", "SET GLOBAL read_only = OFF"),
        ("SET GLOBAL TRANSACTION READ ONLY", "SET GLOBAL TRANSACTION READ WRITE"),
    ] {
        for config in server.configs() {
            let store = provider(config).await;
            server.run(demote);
            assert_read_only("a waiter", store.lock(claim("held")).try_acquire().await);
            assert_read_only("a holder", store.lock(held.clone()).renew(held.ttl()).await);
            assert_read_only("a release", store.lock(claim("other")).release().await);
            assert_read_only("inspect", store.as_inspect().unwrap().inspect(held.key()).await);
            assert_read_only("list", store.as_list().unwrap().list("nothing", None).await);
            let batch = std::slice::from_ref(&held);
            assert_read_only("a batch", store.as_renew_batch().unwrap().renew_batch(batch).await);
            let attempts = [BatchOperation::Acquire(claim("held"))];
            assert_read_only("attempts", store.as_batch().unwrap().apply_batch(&attempts).await);
            server.run(promote);
        }
    }
}

/// Covers W3, R-28.
#[tokio::test]
async fn read_only_session_is_rejected() {
    let server = Server::common();
    provider(server.config()).await;
    let options = OptsBuilder::from_opts(server.opts());
    let options = options.setup(vec!["SET SESSION TRANSACTION READ ONLY"]);
    let (kind, message) = connect_error(MysqlConfig::new(options)).await;
    assert!(kind == ErrorKind::Unavailable && message.contains("primary"), "{message}");
}

/// This is how Aurora marks its readers.
///
/// Covers W3, R-28.
#[tokio::test]
async fn server_with_innodb_read_only_is_rejected() {
    let server = Server::start();
    provider(server.config()).await;
    let server = server.restart_with(&["--innodb-read-only=1"]);
    let (kind, message) = connect_error(MysqlConfig::new(server.opts())).await;
    assert!(kind == ErrorKind::Unavailable && message.contains("primary"), "{message}");
}

///
#[tokio::test]
async fn lagging_replica_cannot_report_a_loss() {
    let [primary, replica] = Server::replicated(&[]);
    provider(primary.config()).await;
    replica.catch_up_with(&primary);
    replica.run("STOP REPLICA");
    let ttl = Ttl::new(Duration::from_secs(600)).unwrap();
    let address = Proxy::to(primary.port);
    for (number, config) in configs(primary.opts_via(&address)).into_iter().enumerate() {
        let lock = grant(&provider(config).await, &number.to_string()).await;
        address.redirect(replica.port);
        address.cut();
        assert!(lock.renew(ttl).await.is_err());
        assert_read_only("a holder", lock.renew(ttl).await);
        address.redirect(primary.port);
        assert_matches!(lock.renew(ttl).await, Ok(Renewal::Renewed(_)));
    }
}

/// A replica would skip a write whose text checks `read_only`.
///
/// Covers E1.
#[tokio::test]
async fn writes_reach_a_read_only_replica_in_every_binlog_format() {
    let [primary, replica] = Server::replicated(&[]);
    for format in ["STATEMENT", "MIXED", "ROW"] {
        primary.run(&format!("SET GLOBAL binlog_format = {format}"));
        replica.run(&format!("STOP REPLICA; SET GLOBAL binlog_format = {format}; START REPLICA"));
        for (number, config) in primary.configs().into_iter().enumerate() {
            let store = provider(config).await;
            let _ = grant(&store, &format!("{format}/{number}")).await.release().await.unwrap();
            let batch = ["", "/new", "/newer"]
                .map(|end| BatchOperation::Acquire(claim(&format!("{format}/{number}{end}"))));
            let responses = store.as_batch().unwrap().apply_batch(&batch).await.unwrap();
            assert!(responses.iter().all(Option::is_some), "{responses:?}");
        }
        replica.catch_up_with(&primary);
        let rows = "SELECT name, version, idle_from FROM app.lock_records ORDER BY name";
        assert_eq!(replica.run(rows), primary.run(rows), "{format}");
    }
}

/// Covers E1, R-28.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_and_waiters_follow_a_planned_switchover() {
    // The long TTL keeps a slow machine from expiring the leases during the switchover.
    let ttl = Duration::from_secs(600);
    let interval = Duration::from_millis(200);
    switch_over(|lock| lock.ttl(ttl).renew_every(interval), Duration::ZERO).await;
}

/// A proxy may send them to a replica that lags, and `Once` would then repeat its work.
#[tokio::test]
async fn reads_are_not_declared_current() {
    let provider = provider(MysqlConfig::new(Server::common().opts())).await;
    assert!(provider.info().store_id().is_some());
    assert!(!provider.info().has_current_reads());
}
