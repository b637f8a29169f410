//! Tests of the register against a real server.

use std::assert_matches;
use std::sync::{Barrier, LazyLock, mpsc};

use lock_harness::mysql::Server;
use lock_testkit::register_conformance;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Opts, OptsBuilder, Pool};

use super::*;
use crate::config::MysqlConfig;
use crate::provider::MysqlProvider;

const DAY: Duration = Duration::from_hours(24);

/// Stops when the test process exits.
static SERVER: LazyLock<Server> = LazyLock::new(Server::start);

fn options(server: &Server) -> Opts {
    Opts::from_url(&format!("{}?prefer_socket=false", server.url())).unwrap()
}

async fn connect(config: MysqlConfig) -> Table {
    MysqlProvider::connect(config.clone().migrate(true)).await.unwrap();
    Table::new(Connections::new(&config).unwrap())
}

async fn table() -> Table {
    connect(MysqlConfig::new(options(&SERVER))).await
}

fn record(keep: Duration) -> NewRecord {
    NewRecord::new(b"{}".to_vec(), fastrand::u64(..), keep)
}

async fn create(table: &Table, name: &str, keep: Duration) -> u64 {
    let new = record(keep);
    assert!(table.swap(name, None, new.as_write()).await.unwrap());
    new.as_write().nonce
}

async fn version(table: &Table, name: &str) -> Option<u64> {
    table.read(name).await.unwrap().record.map(|(version, _)| version)
}

register_conformance!(mariadb, || table(), pin_skips = "");

// Borrowed connections send text instead of prepared statements.
register_conformance!(
    mariadb_pool,
    || connect(MysqlConfig::pool(Pool::new(options(&SERVER)))),
    pin_skips = ""
);

/// Covers G5.
#[tokio::test]
async fn sweep_deletes_only_idle_unchanged_records() {
    let server = Server::start();
    let table = connect(MysqlConfig::new(options(&server))).await;
    let zero = Duration::ZERO;
    for (name, keep) in [("a", zero), ("b", DAY), ("c", zero), ("d", DAY), ("e", zero)] {
        create(&table, name, keep).await;
    }
    let names = |scan: &Scanned<u64>| scan.idle.iter().map(|row| &*row.0).collect::<String>();
    let first = table.scan("", 4).await.unwrap();
    let rest = table.scan("d", 4).await.unwrap();
    assert_eq!((&*names(&first), first.next.as_deref()), ("ac", Some("d")));
    assert_eq!((&*names(&rest), rest.next.as_deref()), ("e", None));

    assert!(table.swap("c", Some(&first.idle[1].1), record(DAY).as_write()).await.unwrap());
    // A locked row that is not being deleted must not get in the way.
    let mut operator = Conn::new(options(&server)).await.unwrap();
    operator.query_drop("BEGIN; DELETE FROM lock_records WHERE name = 'b'").await.unwrap();
    let idle = first.idle.into_iter().chain(rest.idle).map(|(name, version, _)| (name, version));
    table.delete(idle.collect()).await.unwrap();
    assert_eq!(
        server.run("SELECT GROUP_CONCAT(name ORDER BY name) FROM app.lock_records"),
        "b,c,d"
    );
}

/// The server is demoted between the read and the write of a user whom `read_only` does not stop.
///
/// Covers E1, R-28.
#[tokio::test]
async fn privileged_writes_do_not_reach_a_demoted_server() {
    let server = Server::start();
    server.run("GRANT ALL ON *.* TO app");
    let dedicated = connect(MysqlConfig::new(options(&server))).await;
    let borrowed = connect(MysqlConfig::pool(Pool::new(options(&server)))).await;
    let original = create(&dedicated, "old", Duration::ZERO).await;

    server.run("SET GLOBAL read_only = ON");
    for table in [&dedicated, &borrowed] {
        assert!(!table.swap("new", None, record(DAY).as_write()).await.unwrap());
        assert!(!table.swap("old", Some(&original), record(DAY).as_write()).await.unwrap());
        let batch = vec![Replacement::new("old", original, record(DAY))];
        assert!(!table.swap_all(batch).await.unwrap());
        assert!(!table.create_all(vec![("new".to_owned(), record(DAY))]).await.unwrap());
        table.delete(vec![("old".to_owned(), original)]).await.unwrap();
    }

    assert_eq!(
        server.run("SELECT name, version FROM app.lock_records"),
        format!("old\t{original}")
    );
}

/// The other writer is a plain compare-and-swap, as released versions send it.
///
/// Covers M2.
#[tokio::test]
async fn client_stalled_in_an_exclusive_update_loses_the_row_lock() {
    let original = create(&table().await, "stalled", DAY).await;
    let (locked, is_locked) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let stalled = std::thread::spawn(move || {
        let change = Change::new(move |_| {
            locked.send(()).unwrap();
            let _ = resumed.recv();
            Some(record(DAY))
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { table().await.update_exclusive("stalled", change).await })
    });
    is_locked.recv().unwrap();

    // Fails after the default lock wait of 50 seconds unless the server ends the stalled session.
    let mut other = Conn::new(options(&SERVER)).await.unwrap();
    let swap = "UPDATE lock_records SET version = 7 WHERE name = 'stalled' AND version = ?";
    other.exec_drop(swap, (original,)).await.unwrap();
    drop(resume);
    assert!(stalled.join().unwrap().unwrap_err().is_disconnected());
    assert_eq!(version(&table().await, "stalled").await, Some(7));
}

/// Both clients lock the gap for their missing row before either of them inserts.
#[test]
fn exclusive_updates_of_different_keys_do_not_conflict() {
    let both_have_read = Arc::new(Barrier::new(2));
    let update_twice = |name| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let table = runtime.block_on(table());
        // The first update creates the row, and the second replaces it.
        [(); 2].map(|()| {
            // Waiting for a slow start inside the transaction would count as a stall.
            both_have_read.wait();
            let barrier = Arc::clone(&both_have_read);
            let change = Change::new(move |_| {
                barrier.wait();
                Some(record(DAY))
            });
            runtime.block_on(table.update_exclusive(name, change))
        })
    };

    std::thread::scope(|scope| {
        for client in ["gap-1", "gap-2"].map(|name| scope.spawn(move || update_twice(name))) {
            let outcomes = client.join().unwrap();
            assert_matches!(outcomes, [Ok(true), Ok(true)]);
        }
    });
}

/// Covers M2.
#[tokio::test]
async fn exclusive_update_locks_the_row_and_restores_the_session() {
    let chained = OptsBuilder::from_opts(options(&SERVER)).init(vec!["SET completion_type = 1"]);
    let table = connect(MysqlConfig::new(chained)).await;
    let timeouts = async || {
        let sql = "SELECT @@wait_timeout, @@net_read_timeout, @@net_write_timeout";
        let response = table.connections.execute(Statement::new(sql, vec![])).await.unwrap();
        response.decode::<(u64, u64, u64)>().unwrap()
    };
    let before = timeouts().await;
    // The first update creates the row, and the second replaces it.
    for new in [record(DAY), record(DAY)] {
        let nonce = new.as_write().nonce;
        assert!(table.update_exclusive("exclusive", Change::new(|_| Some(new))).await.unwrap());
        assert_eq!(version(&self::table().await, "exclusive").await, Some(nonce));
    }
    assert!(table.update_exclusive("exclusive", Change::new(|_| None)).await.unwrap());
    assert_eq!(timeouts().await, before);

    let mut other = Conn::new(options(&SERVER)).await.unwrap();
    let lock = "BEGIN; SELECT 1 FROM lock_records WHERE name = 'exclusive' FOR UPDATE";
    other.query_drop(lock).await.unwrap();
    let change = Change::new(|_| panic!("read a row that another transaction has locked"));
    let error = table.update_exclusive("exclusive", change).await.unwrap_err();
    assert!(error.is_unavailable() && error.effect() == Effect::NotApplied, "{error}");
}

#[tokio::test]
async fn listing_leaves_out_the_contents_of_values() {
    let table = table().await;
    for name in ["listed", "listed=1fvalue"] {
        let new = Write::new(b"{}", fastrand::u64(..), Duration::from_secs(60));
        assert!(table.swap(name, None, new).await.unwrap());
    }
    let listed = table.records("listed", "").await.unwrap().records;
    assert_eq!(listed, [("listed".into(), b"{}".into()), ("listed=1fvalue".into(), vec![])]);
}

fn assert_skipped(error: &Error) {
    let is_partial = lock_core::__private::is_partial(error);
    assert!(is_partial && error.effect() == Effect::NotApplied, "{error:?}");
}

/// Covers T4.
#[tokio::test]
async fn row_that_is_locked_after_the_read_fails_no_other() {
    let table = table().await;
    let mut batch = Vec::new();
    for name in ["late-free", "late-locked"] {
        batch.push(Replacement::new(name, create(&table, name, DAY).await, record(DAY)));
    }
    let mut operator = Conn::new(options(&SERVER)).await.unwrap();
    operator
        .query_drop("BEGIN; DELETE FROM lock_records WHERE name = 'late-locked'")
        .await
        .unwrap();
    assert_skipped(&table.swap_all(batch).await.unwrap_err());
}

/// With `innodb_snapshot_isolation`, MariaDB rejects a locking read of a row that has changed since
/// the statement's snapshot.
///
/// Covers T4.
#[tokio::test]
async fn row_that_changes_during_the_read_fails_no_other() {
    let table = table().await;
    let names: Vec<_> = (0..32).map(|number| format!("hot-{number:02}")).collect();
    for name in &names {
        create(&table, name, DAY).await;
    }

    let mut rival = Conn::new(options(&SERVER)).await.unwrap();
    let rewrite = "UPDATE lock_records SET version = version ^ 1 WHERE name = 'hot-31';".repeat(50);
    let names: Vec<_> = names.iter().map(String::as_str).collect();

    let rewriting = async {
        loop {
            rival.query_drop(&rewrite).await.unwrap();
        }
    };
    let reading = async {
        for _ in 0..200 {
            match table.read_unlocked(&names).await {
                Ok(found) => assert!(found[..31].iter().all(Option::is_some)),
                Err(error) => assert_skipped(&error),
            }
        }
    };

    tokio::select! {
        () = rewriting => {}
        () = reading => {}
    }
}

/// The response is larger than the sockets' buffers, and its client has stopped reading.
///
/// Covers T4.
#[tokio::test]
async fn client_stalled_in_a_batch_read_has_locked_no_row() {
    let server = Server::start();
    let table = connect(MysqlConfig::new(options(&server))).await;
    let names: Vec<_> = (0..32).map(|number| format!("large-{number:02}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    table.read_unlocked(&names).await.unwrap(); // prepares the statement
    for name in &names {
        let large = Write::new(&[b' '; 1 << 19], fastrand::u64(..), DAY);
        assert!(table.swap(name, None, large).await.unwrap());
    }
    let mut stalled = table.read_unlocked(&names);
    let is_sending = "SELECT COUNT(*) FROM information_schema.processlist \
                      WHERE state IN ('Writing to net', 'Sending to client') AND user = 'app'";
    assert!(futures_util::FutureExt::now_or_never(&mut stalled).is_none());
    lock_harness::wait_until(|| server.run(is_sending) == "1");
    let unlocked =
        "SELECT COUNT(*) FROM (SELECT name FROM app.lock_records FOR UPDATE SKIP LOCKED) t";
    assert_eq!(server.run(unlocked), "32");
}
