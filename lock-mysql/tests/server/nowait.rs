//! Waiters do not wait in the server for a locked row, unless it lacks `NOWAIT`.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use lock_core::LockProvider as _;
use lock_core::backend::{Attempt, Mode};
use lock_harness::Proxy;
use lock_harness::mysql::Server;
use lock_harness::proxy::{Action, Direction};
use lock_mysql::mysql_async::prelude::Queryable as _;
use lock_mysql::{MysqlConfig, MysqlProvider};

use crate::support::{Connect as _, claim, provider};

/// The server's response to a statement that it cannot parse: error 1064.
const SYNTAX_ERROR: &[u8] = b"\x0f\0\0\x01\xff\x28\x04#42000syntax";

/// Counts the connections and the requests with `NOWAIT`, and treats the latter with `action`.
fn proxy(server: &Server, action: fn() -> Action) -> (Proxy, Arc<[AtomicUsize; 2]>) {
    let counts = Arc::<[AtomicUsize; 2]>::default();
    let counting = Arc::clone(&counts);
    let proxy = Proxy::with_filter(Some(server.port), move |_| {
        let counts = Arc::clone(&counting);
        counts[0].fetch_add(1, SeqCst);
        move |direction, bytes: &[u8]| {
            if direction == Direction::Request && bytes.windows(6).any(|word| word == b"NOWAIT") {
                counts[1].fetch_add(1, SeqCst);
                return action();
            }
            Action::Forward
        }
    });
    (proxy, counts)
}

async fn add_reader(store: &MysqlProvider, key: &str) {
    let attempt = store.lock(claim(key).with_mode(Mode::Shared)).try_acquire().await;
    assert_matches!(attempt, Ok(Attempt::Granted(_)));
}

/// Covers M2.
#[tokio::test]
async fn reader_does_not_wait_for_a_blocked_row_and_keeps_its_connection() {
    let server = Server::start();
    let (proxy, counts) = proxy(&server, || Action::Forward);
    let [connections, tries] = &*counts;
    let store = provider(MysqlConfig::new(server.opts_via(&proxy))).await;
    add_reader(&provider(server.config()).await, "k").await;

    let mut operator = server.root().await;
    operator.query_drop("BEGIN; SELECT name FROM lock_records FOR UPDATE").await.unwrap();
    let opened = connections.load(SeqCst);

    // A statement that had waited would have failed with the server's own timeout.
    let error = store.lock(claim("k").with_mode(Mode::Shared)).try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("cannot be written"), "{error}");
    assert_ne!(tries.load(SeqCst), 0);

    operator.query_drop("ROLLBACK").await.unwrap();
    add_reader(&store, "k").await;
    assert_eq!(connections.load(SeqCst), opened);
}

#[tokio::test]
async fn server_without_nowait_is_asked_only_once() {
    let server = Server::common();
    let (proxy, counts) = proxy(&server, || Action::Reply(SYNTAX_ERROR.to_vec()));
    let store = provider(MysqlConfig::new(server.opts_via(&proxy))).await;
    // A client would wait for a row that it has just written, so each key is new to this one.
    let other = provider(server.config()).await;
    for key in ["no-nowait-1", "no-nowait-2", "no-nowait-3"] {
        add_reader(&other, key).await;
        add_reader(&store, key).await;
    }
    assert_eq!(counts[1].load(SeqCst), 1);
}
