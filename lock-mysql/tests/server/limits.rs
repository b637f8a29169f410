//! Servers whose limits are lower than the defaults, or used up by other applications.

use std::time::Duration;

use lock_core::LockClient;
use lock_harness::mysql::Server;
use lock_mysql::MysqlConfig;
use tokio::task::JoinSet;

use crate::support::{Connect as _, provider};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Acquires many new keys at once, and then releases them at once.
async fn burst(server: &Server, metadata: &str) {
    let store = provider(MysqlConfig::new(server.opts())).await;
    let locks =
        LockClient::builder(store).request_timeout(TIMEOUT).ttl(TIMEOUT * 10).build().unwrap();
    let acquire =
        |number| locks.lock(format!("k{number}")).metadata(metadata.to_owned()).try_acquire();
    let guards = (0..64).map(acquire).collect::<JoinSet<_>>().join_all().await;
    let releases = guards.into_iter().map(|guard| guard.unwrap().release());
    for result in releases.collect::<JoinSet<_>>().join_all().await {
        result.unwrap();
    }
}

#[tokio::test]
async fn locks_work_if_the_server_cannot_prepare_another_statement() {
    let server = Server::start();
    server.run("SET GLOBAL max_prepared_stmt_count = 0");
    burst(&server, "").await;
}

#[tokio::test]
async fn burst_succeeds_if_its_batches_exceed_the_largest_packet() {
    let server = Server::start();
    server.run("SET GLOBAL max_allowed_packet = 65536");
    burst(&server, &"m".repeat(4_096)).await;
}

#[tokio::test]
async fn request_that_exceeds_the_largest_packet_names_the_setting() {
    let server = Server::start();
    server.run("SET GLOBAL net_buffer_length = 1024, GLOBAL max_allowed_packet = 2048");
    let store = provider(MysqlConfig::new(server.opts())).await;
    let locks = LockClient::builder(store).request_timeout(TIMEOUT).build().unwrap();
    let error = locks.lock("k").metadata("m".repeat(4_096)).no_wait().acquire().await.unwrap_err();
    assert!(error.is_misconfigured(), "{error:#}");
    assert!(error.to_string().contains("`max_allowed_packet`; set it to"), "{error}");
}
