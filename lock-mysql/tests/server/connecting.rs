//! Connecting, permissions, pools and fenced transactions.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(dead_code, reason = "each test file uses different helpers")]

use std::time::Duration;

use lock_core::backend::{Attempt, Claim};
use lock_core::registry::ProviderRegistry;
use lock_core::{ErrorKind, FencingToken, LockClient, LockProvider as _};
use lock_harness::mysql::Server;
use lock_harness::{Tls, certificate};
use lock_mysql::mysql_async::prelude::Queryable as _;
use lock_mysql::mysql_async::{Conn, OptsBuilder, Pool, PoolConstraints, PoolOpts, TxOpts};
use lock_mysql::{MysqlConfig, MysqlProvider, fence, fence_reader};
use lock_testkit::{FactorySubject, factory_conformance};
use support::Connect as _;

mod support;

async fn client(server: &Server) -> LockClient {
    LockClient::new(MysqlProvider::connect(server.config()).await.unwrap())
}

async fn connect_error(config: MysqlConfig) -> (ErrorKind, String) {
    let error = MysqlProvider::connect(config).await.unwrap_err();
    (error.kind(), error.to_string())
}

factory_conformance!(urls, || async {
    let server = Server::common();
    let port = server.port;
    FactorySubject::new(lock_mysql::factory(), format!("{}?migrate=on", server.url()))
        .at(|address| format!("mysql://app:s3cret@{address}/app?connect_timeout=500ms"))
        .secret("s3cret")
        .secret("hunter2")
        .wrong_password(format!("mysql://app:hunter2@127.0.0.1:{port}/app"))
        .several_hosts(format!("mysql://app:s3cret@127.0.0.1:{port},127.0.0.1:{port}/app"))
        .option("migrate", "on")
        .option("connections", "3")
        .option("connect_timeout", "5s")
        .option("prefix", "app:")
        .guarded_by(server)
        .pin_skips("")
});

#[tokio::test]
async fn locks_work_on_an_application_pool() {
    let server = Server::common();
    let pool = Pool::new(server.opts());
    let config = MysqlConfig::pool(pool.clone()).migrate(true);
    let locks = LockClient::new(MysqlProvider::connect(config).await.unwrap());
    let guard = locks.lock("pool").acquire().await.unwrap();
    assert!(locks.lock("pool").try_acquire().await.unwrap_err().is_held_by_another());
    guard.release().await.unwrap();
    drop(locks);
    pool.disconnect().await.unwrap();
}

/// Covers F1.
#[tokio::test]
async fn fence_rejects_stale_tokens() {
    let server = Server::common();
    client(&server).await;
    let mut db = Conn::new(server.opts()).await.unwrap();
    let token = |number| FencingToken::new(number).unwrap();
    let mut admit = async |resource: &str, number, is_reader: bool| {
        let mut transaction = db.start_transaction(TxOpts::default()).await.unwrap();
        let fenced = if is_reader {
            fence_reader(&mut transaction, resource, token(number)).await
        } else {
            fence(&mut transaction, resource, token(number)).await
        };
        match fenced {
            Ok(()) => transaction.commit().await.unwrap(),
            Err(_) => transaction.rollback().await.unwrap(),
        }
        fenced.map_err(|error| error.kind())
    };
    let stale = Err(ErrorKind::Lost);
    assert_eq!(admit("page", 10, false).await, Ok(()));
    assert_eq!(admit("page", 10, false).await, Ok(()), "the same holder writes twice");
    assert_eq!(admit("page", 9, false).await, stale);
    assert_eq!(
        admit("page ", 9, false).await,
        Ok(()),
        "a trailing space makes a different resource"
    );
    assert_eq!(admit("PAGE", 9, false).await, Ok(()), "so does a capital letter");
    assert_eq!(admit("page", 12, true).await, Ok(()));
    assert_eq!(admit("page", 11, true).await, Ok(()), "readers do not make each other stale");
    assert_eq!(admit("page", 11, false).await, stale, "a writer before a reader is stale");
    assert_eq!(admit("page", 13, false).await, Ok(()));
    assert_eq!(admit("page", 12, true).await, stale, "a reader before a writer is stale");
}

/// Covers F1.
#[tokio::test]
async fn fence_rejects_an_overlong_resource_name() {
    let server = Server::common();
    client(&server).await;
    let mut db = Conn::new(server.opts()).await.unwrap();
    let mut transaction = db.start_transaction(TxOpts::default()).await.unwrap();
    let token = FencingToken::new(1).unwrap();
    let error = fence(&mut transaction, &"x".repeat(1_025), token).await.unwrap_err();
    assert!(error.is_invalid(), "{error}");
    fence(&mut transaction, &"x".repeat(1_024), token).await.unwrap();
    transaction.rollback().await.unwrap();
}

/// This pool hands out connections in whatever state the application left them.
///
/// Covers E1.
#[tokio::test]
async fn uncommitted_pool_connection_grants_nothing() {
    let server = Server::common();
    let pooled = PoolOpts::default()
        .with_reset_connection(false)
        .with_constraints(PoolConstraints::new(1, 1).unwrap());
    let pool = Pool::new(OptsBuilder::from_opts(server.opts()).pool_opts(pooled));
    let store =
        MysqlProvider::connect(MysqlConfig::pool(pool.clone()).migrate(true)).await.unwrap();
    for left in ["SET autocommit = 0", "BEGIN"] {
        pool.get_conn().await.unwrap().query_drop(left).await.unwrap();
        let lock = store.lock(Claim::mint(left, Duration::from_secs(60)).unwrap());
        let error = lock.try_acquire().await.unwrap_err();
        assert!(error.to_string().contains("committed"), "{error}");
        assert!(matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_)));
        let _ = lock.release().await.unwrap();
    }
    let _taken = pool.get_conn().await.unwrap();
    let lock = store.lock(Claim::mint("beyond the pool", Duration::from_secs(60)).unwrap());
    assert!(matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_)));
}

/// Covers F1.
#[tokio::test]
async fn fence_waits_for_an_earlier_holders_transaction() {
    let server = Server::common();
    client(&server).await;
    let (one, other) = (FencingToken::new(1).unwrap(), FencingToken::new(2).unwrap());
    let mut first = Conn::new(server.opts()).await.unwrap();
    let mut second = Conn::new(server.opts()).await.unwrap();
    let mut writes = first.start_transaction(TxOpts::default()).await.unwrap();
    fence(&mut writes, "waits", one).await.unwrap();
    let mut later = second.start_transaction(TxOpts::default()).await.unwrap();
    {
        let mut fenced = std::pin::pin!(fence(&mut later, "waits", other));
        let early = tokio::time::timeout(Duration::from_millis(300), &mut fenced).await;
        assert!(early.is_err(), "the row is locked");
        writes.commit().await.unwrap();
        fenced.await.unwrap();
    }
    later.commit().await.unwrap();
}

/// Covers W3.
#[tokio::test]
async fn unusable_server_is_rejected_with_advice() {
    let server = Server::start();
    let without_tables = MysqlConfig::new(server.opts());
    let (kind, message) = connect_error(without_tables.clone()).await;
    assert!(kind == ErrorKind::Misconfigured && message.contains("migrate=on"), "{message}");

    server.run("REVOKE CREATE ON app.* FROM app");
    let (kind, message) = connect_error(server.config()).await;
    assert!(kind == ErrorKind::Denied && message.contains("needs CREATE"), "{message}");

    server.run("GRANT CREATE ON app.* TO app");
    let locks = client(&server).await;
    let guard = locks.lock("k").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    server.run("SET GLOBAL read_only = ON");
    let (kind, message) = connect_error(server.config()).await;
    assert!(kind == ErrorKind::Unavailable && message.contains("primary"), "{message}");
    let error = locks.lock("other").try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("primary"), "{error}");
    server.run("SET GLOBAL read_only = OFF");
    guard.release().await.unwrap();

    let settings = OptsBuilder::from_opts(server.opts()).setup(vec!["SET autocommit = 0"]);
    let (kind, message) = connect_error(MysqlConfig::new(settings)).await;
    assert!(kind == ErrorKind::Misconfigured && message.contains("`autocommit`"), "{message}");
}

/// Local time would be ambiguous, since an hour repeats when daylight saving time ends.
///
/// Covers T1.
#[tokio::test]
async fn leases_do_not_depend_on_time_zones() {
    let server = Server::common();
    let in_zone = |zone: &str| {
        let set = format!("SET time_zone = '{zone}'");
        MysqlConfig::new(OptsBuilder::from_opts(server.opts()).setup(vec![set])).migrate(true)
    };
    let east = LockClient::new(MysqlProvider::connect(in_zone("+13:00")).await.unwrap());
    let west = LockClient::new(MysqlProvider::connect(in_zone("-12:00")).await.unwrap());
    let guard = west.lock("zones").acquire().await.unwrap();
    assert!(east.lock("zones").try_acquire().await.unwrap_err().is_held_by_another());
    guard.release().await.unwrap();
    let next = east.lock("zones").acquire().await.unwrap();
    assert!(west.lock("zones").try_acquire().await.unwrap_err().is_held_by_another());
    next.release().await.unwrap();
}

/// Covers B-L36.
#[tokio::test]
async fn tls_verifies_the_server() {
    let file = |name: &str| certificate(name).display().to_string();
    let server = Server::tls(Tls::ANY);
    let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
    let connect = async |host: &str, options: &str| {
        let port = server.port;
        let url = format!("mysql://app:s3cret@{host}:{port}/app?migrate=on{options}");
        registry.connect(&url).await.map_err(|error| error.to_string())
    };
    let ca = file("ca.crt");
    let locks = connect("localhost", &format!("&ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}")).await;
    locks.unwrap().lock("k").acquire().await.unwrap().release().await.unwrap();
    let client = format!("&cert={}&key={}", file("server.crt"), file("server.key"));
    connect("localhost", &format!("&sslmode=require&ca={ca}{client}")).await.unwrap();
    for (host, options, expected) in [
        ("127.0.0.1", format!("&sslmode=require&ca={ca}"), "for another host name"),
        ("localhost", "&sslmode=require".to_owned(), "set `ca`"),
        ("localhost", "&sslmode=require&ca=/no/such.pem".to_owned(), "cannot be read"),
        ("localhost", String::new(), "`sslmode=require`"),
    ] {
        let error = connect(host, &options).await.unwrap_err();
        assert!(error.contains(expected), "{options}: {error}");
    }
}

/// Covers T3.
#[tokio::test]
async fn batch_renewal_skips_locked_rows() {
    let server = Server::common();
    let provider = MysqlProvider::connect(server.config()).await.unwrap();
    let claims = ["batch-0", "batch-1", "batch-2"]
        .map(|key| Claim::mint(key, Duration::from_secs(600)).unwrap());
    for claim in &claims {
        assert!(matches!(
            provider.lock(claim.clone()).try_acquire().await,
            Ok(Attempt::Granted(_))
        ));
    }
    let mut operator = Conn::new(server.opts()).await.unwrap();
    operator.query_drop("BEGIN; DELETE FROM lock_records WHERE name = 'batch-1'").await.unwrap();
    let grants = provider.as_renew_batch().unwrap().renew_batch(&claims).await.unwrap();
    operator.query_drop("ROLLBACK").await.unwrap();
    assert!(matches!(grants[..], [Some(_), None, Some(_)]), "{grants:?}");
}
