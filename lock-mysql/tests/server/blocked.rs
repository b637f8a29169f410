//! Rows and tables that another session has locked.

use std::assert_matches;
use std::time::Duration;

use lock_core::LockProvider as _;
use lock_core::backend::Renewal::Lost;
use lock_core::backend::{Attempt, BatchOperation, BatchResponse, Claim, Effect};
use lock_harness::mysql::Server;
use lock_mysql::MysqlProvider;
use lock_mysql::mysql_async::Conn;
use lock_mysql::mysql_async::prelude::Queryable as _;
use tokio::time::{sleep, timeout};

use crate::support::{Connect as _, claim, grant, provider};

const LOCK_ROW: &str = "BEGIN; DELETE FROM lock_records WHERE name = 'blocked'";

/// Starts a server on which the record of the key `blocked` exists.
async fn start() -> Server {
    let server = Server::start();
    let _ = grant(&provider(server.config()).await, "blocked").await.release().await.unwrap();
    server
}

/// Abandons attempts on the key `blocked`, and returns how many sessions were busy after each.
async fn abandon_attempts(server: &Server, store: &MysqlProvider) -> Vec<usize> {
    let busy = "SELECT COUNT(*) FROM information_schema.processlist \
                WHERE user = 'app' AND command IN ('Query', 'Execute', 'Prepare')";
    let mut monitor = server.root().await;
    let mut counts = Vec::new();
    for _ in 0..20 {
        let lock = store.lock(claim("blocked"));
        let _ = timeout(Duration::from_millis(60), lock.try_acquire()).await;
        counts.extend(monitor.query_first::<usize, _>(busy).await.unwrap());
    }
    counts
}

/// Covers G5, R-25.
#[tokio::test]
async fn blocked_statements_time_out_on_the_server_and_do_not_pile_up() {
    let server = start().await;
    for block in [LOCK_ROW, "LOCK TABLES lock_records WRITE", "FLUSH TABLES WITH READ LOCK"] {
        for config in server.configs() {
            let store = provider(config.connections(4)).await;
            let mut operator = server.root().await;
            operator.query_drop(block).await.unwrap();
            let busy = abandon_attempts(&server, &store).await;
            assert!(busy.iter().all(|&count| count <= 4), "{block}: {busy:?}");

            // The servers' default timeouts are 50 seconds or more.
            let lock = store.lock(claim("blocked"));
            let attempt = timeout(Duration::from_secs(40), lock.try_acquire()).await;
            let error = attempt.expect(block).unwrap_err();
            assert!(error.is_unavailable() && error.effect() == Effect::NotApplied, "{error}");
            assert!(error.to_string().contains("has locked it"), "{block}: {error}");
            // Abandoned attempts must not get the key once it is unblocked.
            let waiting = "SELECT COUNT(*) FROM information_schema.processlist \
                           WHERE user = 'app' AND command <> 'Sleep'";
            let all_timed_out = async {
                while operator.query_first(waiting).await.unwrap() != Some(0) {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            timeout(Duration::from_secs(40), all_timed_out).await.expect(block);
            operator.query_drop("ROLLBACK; UNLOCK TABLES").await.unwrap();
        }
    }
}

/// Covers M2, R-25.
#[tokio::test]
async fn blocked_row_leaves_connections_for_other_keys() {
    let server = start().await;
    let store = provider(server.config()).await;
    let mut operator = server.root().await;
    operator.query_drop(LOCK_ROW).await.unwrap();
    let busy = abandon_attempts(&server, &store).await;
    // Two writers, and possibly the read of the latest attempt.
    assert!(busy.iter().all(|&count| count <= 3), "{busy:?}");
    grant(&store, "free").await;
}

/// Covers T3.
#[tokio::test]
async fn batch_renewal_skips_locked_rows() {
    let server = Server::common();
    let provider = MysqlProvider::connect(server.config()).await.unwrap();
    let claims = ["batch-0", "batch-1", "batch-2"]
        .map(|key| Claim::mint(key, Duration::from_secs(600)).unwrap());
    for claim in &claims {
        assert_matches!(provider.lock(claim.clone()).try_acquire().await, Ok(Attempt::Granted(_)));
    }
    let mut operator = Conn::new(server.opts()).await.unwrap();
    operator.query_drop("BEGIN; DELETE FROM lock_records WHERE name = 'batch-1'").await.unwrap();
    let grants = provider.as_renew_batch().unwrap().renew_batch(&claims).await.unwrap();
    operator.query_drop("ROLLBACK").await.unwrap();
    assert_matches!(grants[..], [Some(_), None, Some(_)]);
}

/// Covers T4.
#[tokio::test]
async fn coalesced_batch_skips_locked_rows_and_creates_missing_ones() {
    let server = start().await;
    for (number, config) in server.configs().into_iter().enumerate() {
        let store = provider(config).await;
        let held = claim(&format!("held-{number}"));
        let _ = store.lock(held.clone()).try_acquire().await.unwrap();
        let mut operator = Conn::new(server.opts()).await.unwrap();
        operator.query_drop(LOCK_ROW).await.unwrap();
        let batch = [
            BatchOperation::Acquire(claim("blocked")),
            BatchOperation::Acquire(claim(&format!("new-{number}"))),
            BatchOperation::Release(held),
        ];
        let responses = store.as_batch().unwrap().apply_batch(&batch).await.unwrap();
        operator.query_drop("ROLLBACK").await.unwrap();
        assert_matches!(
            responses[..],
            [None, Some(BatchResponse::Granted(_)), Some(BatchResponse::Released)]
        );
    }
}

/// Covers T4.
#[tokio::test]
async fn locked_gap_does_not_fail_the_rest_of_a_coalesced_batch() {
    let server = start().await;
    let store = provider(server.config()).await;
    let mut operator = Conn::new(server.opts()).await.unwrap();
    operator.query_drop("BEGIN; DELETE FROM lock_records WHERE name = 'missing'").await.unwrap();
    let batch = ["blocked", "new"].map(|key| BatchOperation::Acquire(claim(key)));
    let responses = store.as_batch().unwrap().apply_batch(&batch).await.unwrap();
    assert_matches!(responses[..], [Some(BatchResponse::Granted(_)), None]);
}

/// Sessions that wait to insert the same row deadlock if the one ahead of them rolls back.
///
/// Covers E1, T4.
#[tokio::test]
async fn batches_that_deadlock_on_a_new_row_report_exactly_their_grants() {
    let server = Server::start();
    let stores = [provider(server.config()).await, provider(server.config()).await];
    let mut operator = server.root().await;
    let mut monitor = server.root().await;
    // Otherwise the first batch could give up before the second one arrives.
    let wait_longer = "CREATE TRIGGER wait_longer BEFORE INSERT ON lock_records FOR EACH ROW \
                       SET SESSION innodb_lock_wait_timeout = 60";
    operator.query_drop(wait_longer).await.unwrap();
    let insert = "BEGIN; INSERT INTO lock_records (name, version, record, idle_from) \
                  VALUES ('shared', 1, '', 0)";
    operator.query_drop(insert).await.unwrap();
    let send = async |store: &MysqlProvider, own: &str| {
        let batch = [own, "shared"].map(|key| BatchOperation::Acquire(claim(key)));
        let responses = store.as_batch().unwrap().apply_batch(&batch).await.unwrap();
        for (operation, response) in batch.iter().zip(&responses) {
            let claim = operation.claim();
            let is_held = store.lock(claim.clone()).renew(claim.ttl()).await.unwrap() != Lost;
            assert_eq!(is_held, matches!(response, Some(BatchResponse::Granted(_))), "{claim:?}");
        }
        matches!(responses[1], Some(BatchResponse::Granted(_)))
    };
    let roll_back = async {
        while innodb_metric(&mut monitor, "lock_row_lock_current_waits").await < 2 {
            sleep(Duration::from_millis(20)).await;
        }
        operator.query_drop("ROLLBACK").await.unwrap();
        std::future::pending().await
    };
    let granted = tokio::select! {
        both = async { tokio::join!(send(&stores[0], "a"), send(&stores[1], "b")) } => both,
        never = roll_back => never,
    };
    assert_ne!(granted, (true, true));
    assert_ne!(innodb_metric(&mut monitor, "lock_deadlocks").await, 0);
}

async fn innodb_metric(monitor: &mut Conn, name: &str) -> u64 {
    let count = "SELECT count FROM information_schema.innodb_metrics WHERE name = ?";
    monitor.exec_first(count, (name,)).await.unwrap().unwrap()
}
