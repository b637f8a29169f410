//! The register over the `lock_records` table.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Effect, Examine, Finding};
use lock_register::{
    Change, Found, Limits, Listed, NewRecord, Records, Register, Scanned, Sweep, VALUE_SUFFIX,
    Write,
};
use rusqlite::TransactionBehavior::Immediate;
use rusqlite::{OptionalExtension, params};

use crate::checkpoint::Checkpoints;
use crate::clock::HostClock;
use crate::connection::{Connection, blocking};
use crate::examine::examine;
use crate::file::flush_log;

const READ: &str = "SELECT version, record FROM lock_records WHERE name = ?1";
const CREATE: &str = "
    INSERT INTO lock_records (name, version, record, boot, written, keep)
    VALUES (?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT DO NOTHING";
const REPLACE: &str = "
    UPDATE lock_records SET version = ?2, record = ?3, boot = ?4, written = ?5, keep = ?6
    WHERE name = ?1 AND version = ?7";
/// `{` follows `z`, so it sorts after every byte that a name can contain. The contents of
/// fenced values are left out. The cast lets a listing get past a row that is not text.
const LIST: &str = "
    SELECT name, CAST(CASE WHEN name GLOB '*' || ?3 THEN '' ELSE record END AS BLOB)
    FROM lock_records WHERE name > ?1 AND name >= ?2 AND name < ?2 || '{' ORDER BY name LIMIT 1000";
/// Returns the record only if it is idle.
const SCAN: &str = "
    SELECT name, version, CASE WHEN boot <> ?3 OR written + keep < ?4 THEN CAST(record AS BLOB) END
    FROM lock_records WHERE name > ?1 ORDER BY name LIMIT ?2";
const SAMPLE: &str = "
    SELECT name FROM lock_records WHERE id >= (
        SELECT low + abs(random() % (high - low + 1)) FROM (SELECT
            (SELECT min(id) FROM lock_records) AS low, (SELECT max(id) FROM lock_records) AS high)
    ) ORDER BY id LIMIT 1";
const DELETE: &str = "DELETE FROM lock_records WHERE name = ?1 AND version = ?2";

/// How long opening waits for a busy file, such as one that others are still creating.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes of records that stay in use for longer than this are flushed to disk. Shorter leases
/// expire at about the time that the host is back from a power failure, so they skip the cost.
///
/// Fenced values are always flushed, because losing a write would bring back the previous value.
const FLUSH_ABOVE: Duration = Duration::from_secs(120);

pub(crate) fn limits() -> Limits {
    Limits::default().with_cheap_requests()
}

/// The database file.
#[derive(Debug)]
pub(crate) struct File {
    clock: &'static HostClock,
    /// A separate connection, so that reads never queue behind writes.
    reader: Arc<Connection>,
    writer: Arc<Connection>,
}

/// The outcome of a conditional write.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Conflict,
    Done,
    /// Committed, but not to be acknowledged until it is on disk.
    NeedsFlush,
}

impl File {
    /// Opens the database at an absolute path, blocking the thread.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let clock = HostClock::get()?;
        let checkpoints = Checkpoints::for_version(rusqlite::version_number());
        let writer = Connection::open(path, OPEN_TIMEOUT, checkpoints)?;
        // Only commits start an automatic checkpoint, so the reader is safe on every version.
        let reader = Connection::open(path, Duration::ZERO, Checkpoints::Automatic)?;
        Ok(Self { clock, reader, writer })
    }

    /// Runs a conditional write, and flushes it if necessary. Returns `false` after a conflict.
    async fn write(
        &self,
        work: impl FnOnce(&mut rusqlite::Connection) -> rusqlite::Result<Outcome> + Send + 'static,
    ) -> Result<bool> {
        let outcome = self.writer.run(work).await?;
        if outcome == Outcome::NeedsFlush {
            let writer = Arc::clone(&self.writer);
            let flushed = blocking(move || flush_log(writer.path())).await;
            flushed.map_err(|error| error.with_effect(Effect::Unknown))?;
        }
        Ok(outcome != Outcome::Conflict)
    }
}

fn read(db: &rusqlite::Connection, clock: &HostClock, name: &str) -> rusqlite::Result<Found<i64>> {
    let record = db
        .prepare_cached(READ)?
        .query_row([name], |row| Ok((row.get(0)?, row.get::<_, String>(1)?.into_bytes())))
        .optional()?;
    Ok(Found { record, time: clock.now() })
}

fn swap(
    db: &rusqlite::Connection,
    clock: &HostClock,
    name: &str,
    expected: Option<i64>,
    new: Write<'_>,
) -> rusqlite::Result<Outcome> {
    // Strict validation is about ten times faster than the lossy conversion.
    let record =
        str::from_utf8(new.record).map_or_else(|_| String::from_utf8_lossy(new.record), Into::into);
    let time = clock.now();
    let boot = time.era();
    let now = micros(time.lease());
    let version = new.nonce.cast_signed();
    let keep = micros(new.keep);

    let written = match expected {
        None => db.prepare_cached(CREATE)?.execute(params![name, version, record, boot, now, keep]),
        Some(expected) => db
            .prepare_cached(REPLACE)?
            .execute(params![name, version, record, boot, now, keep, expected]),
    };

    Ok(match written? {
        0 => Outcome::Conflict,
        _ if new.in_use() > FLUSH_ABOVE || name.ends_with(VALUE_SUFFIX) => Outcome::NeedsFlush,
        _ => Outcome::Done,
    })
}

fn update(
    db: &rusqlite::Connection,
    clock: &HostClock,
    name: &str,
    change: Change<i64>,
) -> rusqlite::Result<Outcome> {
    let (version, new) = change.apply(read(db, clock, name)?);
    new.map_or(Ok(Outcome::Done), |new| swap(db, clock, name, version, new.as_write()))
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

#[async_trait]
impl Register for File {
    type Version = i64;

    async fn read(&self, name: &str) -> Result<Found<i64>> {
        let clock = self.clock;
        let name = name.to_owned();
        self.reader.run(move |db| read(db, clock, &name)).await
    }

    async fn swap(&self, name: &str, expected: Option<&i64>, new: Write<'_>) -> Result<bool> {
        let clock = self.clock;
        let name = name.to_owned();
        let expected = expected.copied();
        let new = NewRecord::new(new.record.to_vec(), new.nonce, new.keep);
        self.write(move |db| swap(db, clock, &name, expected, new.as_write())).await
    }

    /// Reads and writes in one blocking task, which halves the latency.
    async fn update(&self, name: &str, change: Change<i64>) -> Result<bool> {
        let clock = self.clock;
        let name = name.to_owned();
        self.write(move |db| update(db, clock, &name, change)).await
    }

    /// Takes the file's write lock before reading. As with any write to SQLite, a process that is
    /// stopped in the middle keeps that lock until it resumes or dies.
    async fn update_exclusive(&self, name: &str, change: Change<i64>) -> Result<bool> {
        let clock = self.clock;
        let name = name.to_owned();
        self.write(move |db| {
            let transaction = db.transaction_with_behavior(Immediate)?;
            let outcome = update(&transaction, clock, &name, change)?;
            transaction.commit().map(|()| outcome)
        })
        .await
    }

    fn limits(&self) -> Limits {
        limits()
    }

    fn as_records(&self) -> Option<&dyn Records> {
        Some(self)
    }

    fn as_sweep(&self) -> Option<&dyn Sweep<i64>> {
        Some(self)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(self)
    }
}

#[async_trait]
impl Records for File {
    async fn records(&self, prefix: &str, after: &str) -> Result<Listed> {
        let clock = self.clock;
        let prefix = prefix.to_owned();
        let after = after.to_owned();
        let list = move |db: &mut rusqlite::Connection| {
            let mut list = db.prepare_cached(LIST)?;
            let rows = list.query_map([&after, &prefix, VALUE_SUFFIX], |row| row.try_into())?;
            Ok(Listed { records: rows.collect::<rusqlite::Result<_>>()?, time: clock.now() })
        };
        self.reader.run(list).await
    }
}

#[async_trait]
impl Sweep<i64> for File {
    async fn scan(&self, after: &str, limit: usize) -> Result<Scanned<i64>> {
        let clock = self.clock;
        let after = after.to_owned();
        let scan = move |db: &mut rusqlite::Connection| {
            let time = clock.now();
            let max_rows = i64::try_from(limit).unwrap_or(i64::MAX);
            let mut scan = db.prepare_cached(SCAN)?;
            let rows: Vec<(String, i64, Option<Vec<u8>>)> = scan
                .query_map(params![after, max_rows, time.era(), micros(time.lease())], |row| {
                    row.try_into()
                })?
                .collect::<rusqlite::Result<_>>()?;

            // Only idle rows come with their record, but every row counts towards the page.
            let next = rows.last().filter(|_| rows.len() == limit).map(|(name, ..)| name.clone());
            let idle = rows
                .into_iter()
                .filter_map(|(name, version, record)| Some((name, version, record?)));
            Ok(Scanned { idle: idle.collect(), next, time })
        };

        self.reader.run(scan).await
    }

    async fn delete(&self, records: Vec<(String, i64)>) -> Result<()> {
        let delete = move |db: &mut rusqlite::Connection| {
            let transaction = db.transaction_with_behavior(Immediate)?;
            for record in records {
                transaction.prepare_cached(DELETE)?.execute(record)?;
            }
            transaction.commit()
        };
        self.writer.run(delete).await
    }

    async fn sample(&self) -> Result<Option<String>> {
        self.reader.run(|db| db.query_row(SAMPLE, [], |row| row.get(0)).optional()).await
    }
}

#[async_trait]
impl Examine for File {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let path = self.reader.path().to_owned();
        self.reader.run(move |db| examine(db, &path)).await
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

    fn open() -> (TempDir, File) {
        let directory = tempfile::tempdir().unwrap();
        let file = File::open(&directory.path().join("locks.db")).unwrap();
        (directory, file)
    }

    fn new(record: &str) -> Write<'_> {
        Write::new(record.as_bytes(), fastrand::u64(..), Duration::ZERO)
    }

    /// Covers M2.
    #[tokio::test]
    async fn exclusive_update_blocks_other_writers_while_it_decides() {
        let (directory, file) = open();
        let other = rusqlite::Connection::open(directory.path().join("locks.db")).unwrap();
        other.busy_timeout(Duration::ZERO).unwrap();
        let change = Change::new(move |_| {
            let error = other.execute_batch("BEGIN IMMEDIATE; COMMIT").unwrap_err();
            assert_eq!(error.sqlite_error_code(), Some(rusqlite::ErrorCode::DatabaseBusy));
            Some(NewRecord::new(b"{}".to_vec(), 1, Duration::ZERO))
        });
        assert!(file.update_exclusive("k", change).await.unwrap());
        assert!(file.read("k").await.unwrap().record.is_some());
    }

    /// A power failure cannot be simulated here, so this checks which writes ask for a flush.
    #[tokio::test]
    async fn only_long_leases_and_values_are_flushed() {
        let (_directory, file) = open();
        for (name, seconds, expected) in [
            ("lock", 30, Outcome::Done),
            ("marker", 3600, Outcome::NeedsFlush),
            ("k=1fvalue", 1, Outcome::NeedsFlush),
        ] {
            let keep = Duration::from_secs(24 * 3600 + seconds);
            let write = move |db: &mut rusqlite::Connection| {
                swap(db, file.clock, name, None, Write::new(b"{}", 1, keep))
            };
            assert_eq!(file.writer.run(write).await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn listing_leaves_out_the_contents_of_values() {
        let (_directory, file) = open();
        for name in ["k", "k=1fvalue"] {
            assert!(file.swap(name, None, new("{}")).await.unwrap());
        }
        let listed = file.records("k", "").await.unwrap().records;
        assert_eq!(listed, [("k".into(), b"{}".into()), ("k=1fvalue".into(), vec![])]);
    }

    /// Covers W3.
    #[tokio::test]
    async fn full_disk_fails_without_losing_data() {
        let (_directory, file) = open();
        assert!(file.swap("k", None, new("before")).await.unwrap());
        let limit = async |pages: i64| {
            let pragma = format!("PRAGMA max_page_count = {pages}");
            file.writer.run(move |db| db.query_row(&pragma, [], |_| Ok(()))).await.unwrap();
        };
        limit(1).await;
        let (version, _) = file.read("k").await.unwrap().record.unwrap();
        let long = "x".repeat(1 << 20);
        let error = file.swap("k", Some(&version), new(&long)).await.unwrap_err();
        assert!(error.is_unavailable() && error.to_string().contains("full"), "{error}");
        assert_eq!(error.effect(), Effect::NotApplied);
        limit(1 << 20).await;
        assert!(file.swap("k", Some(&version), new(&long)).await.unwrap());
    }
}
