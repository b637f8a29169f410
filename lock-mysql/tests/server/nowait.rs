//! Waiters do not wait in the server for a locked row, unless it lacks `NOWAIT`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use lock_core::LockProvider as _;
use lock_core::backend::{Attempt, Mode};
use lock_harness::Proxy;
use lock_harness::mysql::Server;
use lock_harness::proxy::{Action, Direction};
use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::prelude::Queryable as _;
use tokio::time::{sleep, timeout};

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

/// Covers M2.
#[tokio::test]
async fn refused_reader_backs_off_and_keeps_its_connection() {
    let server = Server::start();
    let (proxy, counts) = proxy(&server, || Action::Forward);
    let [connections, tries] = &*counts;
    let store = provider(MysqlConfig::new(server.opts_via(&proxy))).await;
    let reader = || store.lock(claim("k").with_mode(Mode::Shared));
    assert!(matches!(reader().try_acquire().await, Ok(Attempt::Granted(_))));

    let mut operator = server.root().await;
    operator.query_drop("BEGIN; SELECT name FROM lock_records FOR UPDATE").await.unwrap();
    let opened = connections.load(SeqCst);

    let second = reader();
    let unlock = async {
        while tries.load(SeqCst) < 3 {
            sleep(Duration::from_millis(1)).await;
        }
        operator.query_drop("ROLLBACK").await.unwrap();
    };
    let both =
        timeout(Duration::from_secs(60), async { tokio::join!(second.try_acquire(), unlock) });
    let (attempt, ()) = both.await.expect("the reader has waited for the row");
    assert!(matches!(attempt, Ok(Attempt::Granted(_))), "{attempt:?}");
    assert_eq!(connections.load(SeqCst), opened);
}

#[tokio::test]
async fn server_without_nowait_is_asked_only_once() {
    let server = Server::common();
    let (proxy, counts) = proxy(&server, || Action::Reply(SYNTAX_ERROR.to_vec()));
    let store = provider(MysqlConfig::new(server.opts_via(&proxy))).await;
    for _ in 0..3 {
        let attempt = store.lock(claim("no-nowait").with_mode(Mode::Shared)).try_acquire().await;
        assert!(matches!(attempt, Ok(Attempt::Granted(_))), "{attempt:?}");
    }
    assert_eq!(counts[1].load(SeqCst), 1);
}
