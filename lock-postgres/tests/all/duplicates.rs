//! A quorum rejects the same schema twice, and never confuses two servers.

use std::sync::Arc;

use lock_core::LockProvider;
use lock_core::registry::ProviderRegistry;
use lock_harness::postgres::{Pooler, Server};
use lock_postgres::deadpool_postgres::{Manager, Pool};
use lock_postgres::tokio_postgres::NoTls;
use lock_postgres::{PostgresConfig, PostgresProvider};
use lock_quorum::Quorum;

type Provider = Arc<dyn LockProvider>;

async fn connect(user: &str, host: &str, port: u16, options: &str) -> Provider {
    let registry = ProviderRegistry::new().register(lock_postgres::factory()).unwrap();
    let url = format!("postgres://{user}@{host}:{port}/postgres?connect_timeout=60s&{options}");
    registry.provider(&url).await.unwrap()
}

async fn create(server: &Server, options: &str) -> Provider {
    connect("postgres", "127.0.0.1", server.port, &format!("migrate=on&{options}")).await
}

/// Creates the user `app`, with only the documented privileges.
fn add_user(server: &Server) {
    server.psql(
        "CREATE USER app; GRANT USAGE ON SCHEMA locks TO app; \
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA locks TO app",
    );
}

#[track_caller]
fn assert_rejected(first: &Provider, second: Provider, what: &str) {
    let error = Quorum::new([Arc::clone(first), second]).expect_err(what);
    assert!(error.to_string().contains("use the same store"), "{what}: {error}");
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_rejects_the_same_schema_twice() {
    let server = Server::start();
    let first = create(&server, "").await;
    add_user(&server);
    let pooler = Pooler::to(&server);
    let pool = Pool::builder(Manager::new(server.url().parse().unwrap(), NoTls)).build().unwrap();
    let pooled = PostgresProvider::connect(PostgresConfig::pool(pool)).await.unwrap();
    for (what, second) in [
        ("a clone", Arc::clone(&first)),
        ("another user and host name", connect("app", "localhost", server.port, "").await),
        ("a pooler", connect("postgres", "127.0.0.1", pooler.port, "").await),
        ("a pool", Arc::new(pooled)),
        ("a prefix", create(&server, "prefix=app:").await),
        ("a lazy provider", create(&server, "connect=lazy").await),
    ] {
        assert_rejected(&first, second, what);
    }
    Quorum::new([first, create(&server, "schema=other").await]).unwrap();
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_a_data_directory_are_different_stores() {
    let server = Server::start();
    let original = create(&server, "").await;
    let copy = server.standby();
    copy.psql("SELECT pg_promote()");
    let system = "SELECT system_identifier FROM pg_control_system()";
    assert_eq!(server.psql(system), copy.psql(system));
    Quorum::new([original, create(&copy, "").await]).unwrap();
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_who_may_not_identify_the_server_can_still_connect() {
    let server = Server::start();
    create(&server, "").await;
    add_user(&server);
    server.psql("REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC");
    let restricted = async || connect("app", "127.0.0.1", server.port, "").await;
    let first = restricted().await;
    assert_eq!(first.info().store_id(), None);
    assert_rejected(&first, restricted().await, "the same address");
}
