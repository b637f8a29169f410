//! The register over the `lock_records` table, with statements run on blocking threads.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use lock_core::clock::{Clock, SystemClock};
use lock_core::{Error, ErrorKind, Result};
use lock_register::{Change, Found, Listed, Records, Register, Time, Write};
use rusqlite::{Connection, OptionalExtension, params};
use tokio::sync::Mutex;

use crate::error::translate;
use crate::file;
use crate::host;
use crate::sweep::Sweep;

const READ: &str = "SELECT version, record FROM lock_records WHERE name = ?1";
const CREATE: &str = "
    INSERT INTO lock_records (name, version, record, boot, written, keep) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
    ON CONFLICT DO NOTHING";
const REPLACE: &str = "
    UPDATE lock_records SET version = ?2, record = ?3, boot = ?4, written = ?5, keep = ?6
    WHERE name = ?1 AND version = ?7";
/// `{` follows `z`, so it sorts after every byte that a name can contain.
const LIST: &str = "
    SELECT name, record FROM lock_records
    WHERE name > ?1 AND name >= ?2 AND name < ?2 || '{' ORDER BY name LIMIT 1000";

/// The database file.
#[derive(Debug)]
pub(crate) struct File(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    boot: Arc<str>,
    /// A separate connection, so that reads never queue behind writes.
    reader: Arc<Mutex<Connection>>,
    writer: Arc<Mutex<(Connection, Sweep)>>,
}

impl File {
    /// Opens a database at a path that was already validated.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let (boot, reader, writer) = (host::boot()?, file::open(path)?, file::open(path)?);
        let mut sweep = Sweep::default();
        // This writes. Otherwise, a file that cannot be written would be noticed by the first lock
        // only.
        sweep.step(&writer, &boot, now()).map_err(|error| translate(path, error))?;
        Ok(Self(Arc::new(Shared {
            path: path.to_owned(),
            boot,
            reader: Arc::new(Mutex::new(reader)),
            writer: Arc::new(Mutex::new((writer, sweep))),
        })))
    }
}

impl Shared {
    fn read(&self, connection: &Connection, name: &str) -> rusqlite::Result<Found<i64>> {
        let record = connection
            .prepare_cached(READ)?
            .query_row([name], |row| Ok((row.get(0)?, row.get::<_, String>(1)?.into_bytes())))
            .optional()?;
        Ok(Found { record, time: self.time() })
    }

    fn time(&self) -> Time {
        let day = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let lease = SystemClock.now().since_start();
        Time::of_day(day).with_lease_clock(lease, Arc::clone(&self.boot))
    }

    fn swap(
        &self,
        (connection, sweep): &mut (Connection, Sweep),
        name: &str,
        expected: Option<i64>,
        new: Write<'_>,
    ) -> rusqlite::Result<bool> {
        let (record, now) = (String::from_utf8_lossy(new.record), now());
        let (version, keep) = (new.nonce.cast_signed(), micros(new.keep));
        let written = match expected {
            None => connection
                .prepare_cached(CREATE)?
                .execute(params![name, version, record, self.boot, now, keep])?,
            Some(expected) => connection
                .prepare_cached(REPLACE)?
                .execute(params![name, version, record, self.boot, now, keep, expected])?,
        };
        if written == 1 && expected.is_none() {
            // The record is there, whatever becomes of the others.
            let _ = sweep.note_created(connection, &self.boot, now);
        }
        Ok(written == 1)
    }
}

/// Returns the host's uptime in microseconds.
fn now() -> i64 {
    micros(SystemClock.now().since_start())
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Runs `work` on a blocking thread.
///
/// The connection is locked first, so a busy file ties up only one thread per connection. If the
/// caller is cancelled, `work` still runs until SQLite's busy timeout.
async fn blocking<C: Send + 'static, T: Send + 'static>(
    shared: &Arc<Shared>,
    connection: &Arc<Mutex<C>>,
    work: impl FnOnce(&Shared, &mut C) -> rusqlite::Result<T> + Send + 'static,
) -> Result<T> {
    let (shared, mut connection) = (Arc::clone(shared), Arc::clone(connection).lock_owned().await);
    let done = tokio::task::spawn_blocking(move || {
        work(&shared, &mut connection).map_err(|error| translate(&shared.path, error))
    });
    done.await.map_err(|error| {
        Error::new(ErrorKind::Unavailable, "a statement panicked, or the runtime is shutting down")
            .with_source(error)
    })?
}

#[async_trait]
impl Register for File {
    type Version = i64;

    async fn read(&self, name: &str) -> Result<Found<i64>> {
        let name = name.to_owned();
        let read = move |shared: &Shared, reader: &mut Connection| shared.read(reader, &name);
        blocking(&self.0, &self.0.reader, read).await
    }

    async fn swap(&self, name: &str, expected: Option<&i64>, new: Write<'_>) -> Result<bool> {
        let (name, expected, record) = (name.to_owned(), expected.copied(), new.record.to_vec());
        let (nonce, keep) = (new.nonce, new.keep);
        blocking(&self.0, &self.0.writer, move |shared, writer| {
            shared.swap(writer, &name, expected, Write::new(&record, nonce, keep))
        })
        .await
    }

    /// Reads and writes in one blocking task, which halves the latency.
    async fn update(&self, name: &str, change: Change<i64>) -> Result<bool> {
        let name = name.to_owned();
        blocking(&self.0, &self.0.writer, move |shared, writer| {
            let (version, new) = change.apply(shared.read(&writer.0, &name)?);
            new.map_or(Ok(true), |new| shared.swap(writer, &name, version, new.as_write()))
        })
        .await
    }

    fn as_records(&self) -> Option<&dyn Records> {
        Some(self)
    }
}

#[async_trait]
impl Records for File {
    async fn records(&self, prefix: &str, after: &str) -> Result<Listed> {
        let (prefix, after) = (prefix.to_owned(), after.to_owned());
        blocking(&self.0, &self.0.reader, move |shared, reader| {
            let mut list = reader.prepare_cached(LIST)?;
            let rows = list.query_map([after, prefix], |row| {
                Ok((row.get(0)?, row.get::<_, String>(1)?.into_bytes()))
            })?;
            Ok(Listed { records: rows.collect::<rusqlite::Result<_>>()?, time: shared.time() })
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use lock_testkit::register_conformance;
    use tempfile::TempDir;

    use super::*;

    static DIRECTORY: LazyLock<TempDir> = LazyLock::new(|| tempfile::tempdir().unwrap());

    register_conformance!(
        file,
        || async { File::open(&DIRECTORY.path().join("locks.db")).unwrap() },
        pin_skips = "if_there_are_batches_they_replace_only_what_is_unchanged"
    );

    fn new(record: &str) -> Write<'_> {
        Write::new(record.as_bytes(), fastrand::u64(..), Duration::ZERO)
    }

    #[tokio::test]
    #[ignore = "a benchmark: `cargo test --release -p lock-sqlite --lib cycle -- --ignored --nocapture`"]
    async fn measure_cycle() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::open(&directory.path().join("locks.db")).unwrap();
        lock_testkit::register::compare_cycles(file).await;
    }

    /// Covers G5.
    #[tokio::test]
    async fn idle_records_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::open(&directory.path().join("locks.db")).unwrap();
        let kept = Write::new(b"{}", 1, Duration::from_secs(60));
        assert!(file.swap("kept", None, kept).await.unwrap());
        for number in 0..2_000 {
            assert!(file.swap(&number.to_string(), None, new("{}")).await.unwrap());
        }
        let count = "SELECT count(*) FROM lock_records";
        let left = file.0.reader.lock().await.query_row(count, [], |row| row.get::<_, i64>(0));
        assert!(left.as_ref().is_ok_and(|left| *left < 200), "{left:?} records");
        assert!(file.read("kept").await.unwrap().record.is_some());
    }

    /// Covers W3.
    #[tokio::test]
    async fn full_disk_fails_without_losing_data() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::open(&directory.path().join("locks.db")).unwrap();
        assert!(file.swap("k", None, new("before")).await.unwrap());
        let limit = async |pages: i64| {
            let (writer, _) = &*file.0.writer.lock().await;
            let pragma = format!("PRAGMA max_page_count = {pages}");
            writer.query_row(&pragma, [], |row| row.get::<_, i64>(0)).unwrap()
        };
        limit(1).await;
        let (version, _) = file.read("k").await.unwrap().record.unwrap();
        let long = "x".repeat(1 << 20);
        let error = file.swap("k", Some(&version), new(&long)).await.unwrap_err();
        assert!(error.is_unavailable() && error.to_string().contains("full"), "{error}");
        assert_eq!(error.effect(), lock_core::backend::Effect::NotApplied);
        limit(1 << 20).await;
        assert!(file.swap("k", Some(&version), new(&long)).await.unwrap());
    }
}
