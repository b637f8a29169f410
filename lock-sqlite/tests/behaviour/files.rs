//! Files that are created concurrently, busy or unusable, and their URLs.

use std::path::Path;
use std::time::Duration;

use lock_core::registry::ProviderRegistry;
use lock_core::{ErrorKind, LockClient};
use lock_sqlite::SqliteProvider;
use lock_testkit::{FactorySubject, factory_conformance};
use rusqlite::Connection;
use tokio::task::JoinSet;

async fn client(path: &Path) -> LockClient {
    LockClient::new(SqliteProvider::open(path).await.unwrap())
}

/// Opens a path that is unsuitable for locks.
async fn rejection(path: impl AsRef<Path>) -> (ErrorKind, String) {
    let error = SqliteProvider::open(path).await.unwrap_err();
    (error.kind(), error.to_string())
}

/// Covers E1.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn clients_that_create_the_file_concurrently_share_their_locks() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..20 {
        let path = directory.path().join(format!("{round}.db"));
        let mut clients = JoinSet::new();
        for _ in 0..8 {
            let path = path.clone();
            clients.spawn(async move { client(&path).await.lock("k").try_acquire().await });
        }
        let results = clients.join_all().await;
        let granted = results.iter().filter(|result| result.is_ok()).count();
        assert_eq!(granted, 1, "{results:?}");
        assert!(results.iter().flat_map(Result::as_ref).all(|guard| guard.is_held()));
    }
}

/// Covers W3.
#[tokio::test]
async fn busy_file_is_unavailable_but_keeps_its_locks() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let locks = client(&path).await;
    let guard = locks.lock("k").acquire().await.unwrap();
    let other = Connection::open(&path).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let error = locks.lock("other").try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("is busy"), "{error}");
    assert!(error.to_string().contains("writes without a pause"), "{error}");
    assert!(locks.lock("k").try_acquire().await.unwrap_err().is_held_by_another());
    other.execute_batch("COMMIT").unwrap();
    guard.renew().await.unwrap();
    guard.release().await.unwrap();
}

/// Covers W3.
#[tokio::test]
async fn unsuitable_paths_are_rejected_with_a_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let (kind, message) = rejection(directory.path()).await;
    assert!(kind == ErrorKind::Misconfigured && message.contains("is a directory"), "{message}");
    let (kind, message) = rejection(directory.path().join("missing/locks.db")).await;
    assert!(kind == ErrorKind::Misconfigured && message.contains("create it first"), "{message}");
    let text = directory.path().join("notes.txt");
    std::fs::write(&text, "These are notes, not a database.\n".repeat(100)).unwrap();
    let (kind, message) = rejection(&text).await;
    assert!(
        kind == ErrorKind::Misconfigured && message.contains("not a SQLite database"),
        "{message}"
    );
    assert!(std::fs::read_to_string(&text).unwrap().starts_with("These are notes"));
}

/// A second path, as in a container that mounts only the file, would miss the write-ahead log.
///
/// Covers E1.
#[tokio::test]
async fn hard_linked_file_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let second = other.path().join("locks.db");
    drop(client(&path).await);
    std::fs::hard_link(&path, &second).unwrap();
    for path in [path, second] {
        let (kind, message) = rejection(path).await;
        assert!(
            kind == ErrorKind::Misconfigured && message.contains("share the directory"),
            "{message}"
        );
    }
}

/// Not even root can create a file in `/proc`.
///
/// Covers W3.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn unwritable_directory_is_denied() {
    let (kind, message) = rejection("/proc/locks.db").await;
    assert!(kind == ErrorKind::Denied && message.contains("write permission"), "{message}");
}

#[tokio::test]
async fn application_database_keeps_its_journal_mode_and_tables() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.db");
    let app = Connection::open(&path).unwrap();
    app.execute_batch("CREATE TABLE invoices (id); INSERT INTO invoices VALUES (42)").unwrap();
    let guard = client(&path).await.lock("k").acquire().await.unwrap();
    let text = |sql: &str| app.query_row(sql, [], |row| row.get::<_, String>(0)).unwrap();
    assert_eq!(text("PRAGMA journal_mode"), "delete");
    assert_eq!(text("SELECT CAST(id AS TEXT) FROM invoices"), "42");
    assert_eq!(text("SELECT name FROM lock_records"), "k");
    tokio::time::timeout(Duration::from_secs(30), guard.release()).await.unwrap().unwrap();
}

factory_conformance!(urls, || async {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display().to_string();
    FactorySubject::new(lock_sqlite::factory(), format!("sqlite://{path}/locks.db"))
        .option("prefix", "app:")
        .several_hosts(format!("sqlite://one,two{path}/locks.db"))
        .guarded_by(directory)
        .pin_skips(include_str!("../skips/urls.txt"))
});

#[tokio::test]
async fn lazy_provider_has_the_capabilities_of_a_connected_one() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}/locks.db", directory.path().display());
    let registry = ProviderRegistry::new().register(lock_sqlite::factory()).unwrap();
    let connect = async |mode| registry.connect(&format!("{url}?connect={mode}")).await.unwrap();
    assert_eq!(connect("lazy").await.capabilities(), connect("eager").await.capabilities());
}

/// With a rollback journal, the application's transaction blocks even reads.
#[tokio::test]
async fn opening_succeeds_while_the_application_writes() {
    for journal_mode in ["wal", "delete"] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.db");
        let app = Connection::open(&path).unwrap();
        let create = format!("PRAGMA journal_mode = {journal_mode}; CREATE TABLE invoices (id)");
        app.execute_batch(&create).unwrap();
        drop(client(&path).await);

        app.execute_batch("BEGIN EXCLUSIVE").unwrap();
        let locks = client(&path).await;
        let error = locks.lock("k").try_acquire().await.unwrap_err();
        assert!(error.is_unavailable(), "{error}");
        app.execute_batch("COMMIT").unwrap();
        locks.lock("other").acquire().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn examine_reports_the_version_and_warns_about_a_rollback_journal() {
    let directory = tempfile::tempdir().unwrap();
    let findings = client(&directory.path().join("locks.db")).await.examine().await.unwrap();
    assert!(findings[0].what.starts_with("SQLite 3."), "{findings:?}");
    assert!(findings.iter().all(|finding| finding.advice.is_none()), "{findings:?}");

    let path = directory.path().join("app.db");
    Connection::open(&path).unwrap().execute_batch("CREATE TABLE invoices (id)").unwrap();
    let findings = client(&path).await.examine().await.unwrap();
    let advice: Vec<_> = findings.iter().filter_map(|finding| finding.advice.as_ref()).collect();
    assert!(advice.len() == 1 && advice[0].contains("journal_mode = WAL"), "{findings:?}");
}
