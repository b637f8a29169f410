//! The subjects of the suites, with and without the queue.

#![allow(dead_code, reason = "each test target uses different helpers")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lock_core::LockProvider;
use lock_core::registry::ProviderRegistry;
use lock_core::{Capability, LockKey};
use lock_sqlite::SqliteProvider;
use lock_testkit::internals::record_name;
use lock_testkit::{ClientSubject, Foreign, Subject};
use rusqlite::{Connection, OptionalExtension as _, params};
use tempfile::TempDir;

fn open(path: &Path) -> Connection {
    let file = Connection::open(path).unwrap();
    file.busy_timeout(std::time::Duration::from_secs(60)).unwrap();
    file
}

fn show(path: &Path, key: &LockKey) -> Option<String> {
    let read = "SELECT record FROM lock_records WHERE name = ?1";
    open(path).query_row(read, [record_name(key)], |row| row.get(0)).optional().unwrap()
}

fn expire_leases(path: &Path, key: &LockKey) {
    let file = open(path);
    // Keeps other writers out between the read and the write.
    file.execute_batch("BEGIN IMMEDIATE").unwrap();
    let read = "SELECT version, record FROM lock_records WHERE name = ?1";
    let found = file.query_row(read, [record_name(key)], |row| Ok((row.get(0)?, row.get(1)?)));
    let Some((version, record)): Option<(i64, String)> = found.optional().unwrap() else { return };
    let mut record: serde_json::Value = serde_json::from_str(&record).unwrap();
    for holder in record["holders"].as_array_mut().unwrap() {
        holder["ends"] = 0.into();
    }
    let next = version.wrapping_add(1);
    record["nonce"] = next.cast_unsigned().into();
    let write = "UPDATE lock_records SET version = ?2, record = ?3 WHERE name = ?1";
    file.execute(write, params![record_name(key), next, record.to_string()]).unwrap();
    file.execute_batch("COMMIT").unwrap();
}

fn plant(path: &Path, key: &LockKey, foreign: Foreign) -> bool {
    // No other library keeps locks in this table.
    if foreign != Foreign::Data {
        return false;
    }
    let plant = "INSERT OR REPLACE INTO lock_records (name, version, record, boot, written, keep)
        VALUES (?1, 1, '[1, 2]', '', 0, 1 << 60)";
    open(path).execute(plant, [record_name(key)]).unwrap();
    true
}

async fn connect(path: &Path, queue: bool) -> lock_core::Result<Arc<dyn LockProvider>> {
    if queue {
        return Ok(Arc::new(SqliteProvider::open(path).await?));
    }
    let registry = ProviderRegistry::new().register(lock_sqlite::factory())?;
    registry.provider(&format!("sqlite://{}?queue=off", path.display())).await
}

pub(crate) async fn subject(queue: bool) -> Subject {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let provider = async |path: &Path| connect(path, queue).await.unwrap();
    let queueing =
        [Capability::HandOver, Capability::Hints, Capability::Queue].into_iter().filter(|_| queue);
    let [losing, ending, planting, showing]: [PathBuf; 4] = std::array::from_fn(|_| path.clone());
    Subject::new(provider(&path).await)
        .another(provider(&path).await)
        .neighbour(provider(&directory.path().join("next.db")).await)
        .expects(
            [
                Capability::Fencing,
                Capability::FencingFloor,
                Capability::Inspect,
                Capability::List,
                Capability::Metadata,
                Capability::Revoke,
                Capability::Semaphores,
                Capability::ServerClock,
                Capability::SharedLocks,
                Capability::Values,
            ]
            .into_iter()
            .chain(queueing),
        )
        .lose_data_with(move || {
            open(&losing).execute_batch("DELETE FROM lock_records").unwrap();
            async {}
        })
        .expire_with(move |key| {
            expire_leases(&ending, &key);
            async {}
        })
        .plant_with(
            move |key, foreign| std::future::ready(plant(&planting, &key, foreign)),
            move |key| std::future::ready(show(&showing, &key)),
        )
        .guarded_by(directory)
}

pub(crate) fn client_subject(queue: bool) -> ClientSubject<TempDir> {
    let options = if queue { "" } else { "?queue=off" };
    ClientSubject::new(
        async || tempfile::tempdir().unwrap(),
        async move |directory| connect(&directory.path().join("locks.db"), queue).await,
    )
    .url_with(lock_sqlite::factory(), move |directory| {
        format!("sqlite://{}/locks.db{options}", directory.path().display())
    })
    // A file has no connections or sessions.
    .pin_skips(
        "a_blocked_key_delays_no_other_key
         calls_time_out_while_the_store_is_frozen
         distant_readers_keep_their_locks
         silent_connections_cost_no_lock
         the_first_request_after_a_disconnect_succeeds",
    )
}
