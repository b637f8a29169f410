//! Checkpoints that avoid SQLite's WAL-reset bug.
//!
//! A checkpoint reads the log's header, and then copies the log into the database. If a commit
//! restarts the log in between, the affected versions mark the new log's frames as copied, and so
//! lose them. Only the holder of the write lock can restart the log, so holding it closes the race.
//!
//! The modes `FULL` and `RESTART` take that lock too, but carry on without it if it stays busy.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use lock_core::Result;
use rusqlite::TransactionBehavior::Immediate;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use crate::error::{translate, translate_io};

/// The log's size in bytes above which a checkpoint is due. SQLite's own threshold of 1,000 pages
/// is just below it.
const LOG_LIMIT: u64 = 4 << 20;

/// How a connection copies the write-ahead log into the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checkpoints {
    /// SQLite does it after a commit, while others keep writing.
    Automatic,
    /// A [`Checkpointer`] does it before a write.
    UnderWriteLock,
}

impl Checkpoints {
    /// Returns what is safe for a writer with this version of SQLite.
    pub(crate) fn for_version(version: i32) -> Self {
        if has_wal_reset_bug(version) { Self::UnderWriteLock } else { Self::Automatic }
    }
}

/// The bug is fixed in 3.51.3, and in the backports 3.50.7 and 3.44.6.
pub(crate) fn has_wal_reset_bug(version: i32) -> bool {
    !matches!(version, 3_051_003..|3_050_007..3_051_000| 3_044_006..3_045_000)
}

/// Takes over the checkpoints of one connection.
///
/// Its files stay open, because the process may drop its privileges later.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    /// Holds the write lock, because a connection cannot checkpoint inside its own transaction.
    blocker: Connection,
    /// SQLite keeps no POSIX locks on the log, so closing this drops none.
    log: File,
}

impl Checkpointer {
    /// Turns off the automatic checkpoints of `writer`, whose files are `file` and `log`.
    pub(crate) fn new(writer: &Connection, file: &Path, log: &Path) -> Result<Self> {
        let log = File::open(log).map_err(|error| translate_io(file, error))?;
        let blocker = open_blocker(file).map_err(|error| translate(file, error))?;

        // With the size limit, restarting the log shrinks its file, which shows that none is due.
        writer
            .pragma_update(None, "journal_size_limit", LOG_LIMIT.cast_signed())
            .and_then(|()| writer.pragma_update(None, "wal_autocheckpoint", 0))
            .map_err(|error| translate(file, error))?;
        Ok(Self { blocker, log })
    }

    /// Checkpoints if the log is large and nobody is writing, so that the next commit restarts it.
    ///
    /// As with SQLite's own checkpoints, a failure only leaves the work to the next write.
    pub(crate) fn run_if_due(&mut self, writer: &Connection) {
        if self.log.metadata().is_ok_and(|log| log.len() > LOG_LIMIT)
            && let Ok(_write_lock) = self.blocker.transaction_with_behavior(Immediate)
        {
            let _ = writer.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()));
        }
    }
}

fn open_blocker(file: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let blocker = Connection::open_with_flags(file, flags)?;
    // Only the writer knows whether the log is still its own to delete.
    blocker.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    blocker.busy_timeout(Duration::ZERO)?;
    // The first read opens the side files.
    blocker.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
    Ok(blocker)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::*;
    use crate::connection;
    use crate::file::BUSY_TIMEOUT;

    /// A writer that behaves as it does on an affected version.
    struct Writer {
        connection: Arc<connection::Connection>,
        directory: TempDir,
    }

    impl Writer {
        fn open() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("locks.db");
            let connection =
                connection::Connection::open(&path, BUSY_TIMEOUT, Checkpoints::UnderWriteLock);
            Self { connection: connection.unwrap(), directory }
        }

        /// Commits a new row of about `size` bytes.
        async fn write(&self, size: u64) {
            let insert = "INSERT INTO lock_records (name, version, record, boot, written, keep)
                VALUES (hex(randomblob(16)), 1, zeroblob(?1), '', 0, 0)";
            self.connection.run(move |db| db.execute(insert, [size.cast_signed()])).await.unwrap();
        }

        fn size_of(&self, name: &str) -> u64 {
            fs::metadata(self.directory.path().join(name)).unwrap().len()
        }
    }

    #[test]
    fn only_versions_with_the_wal_reset_bug_take_the_write_lock() {
        for affected in [3_040_001, 3_044_005, 3_046_000, 3_050_002, 3_051_000, 3_051_002] {
            assert_eq!(Checkpoints::for_version(affected), Checkpoints::UnderWriteLock);
        }
        for fixed in [3_044_006, 3_050_007, 3_051_003, 3_053_000] {
            assert_eq!(Checkpoints::for_version(fixed), Checkpoints::Automatic);
        }
    }

    /// Covers E1.
    #[tokio::test]
    async fn checkpoint_never_runs_beside_a_writer() {
        let writer = Writer::open();
        writer.write(LOG_LIMIT).await;
        assert!(writer.size_of("locks.db") < LOG_LIMIT, "the commit made a checkpoint");

        let other = Connection::open(writer.connection.path()).unwrap();
        other.execute_batch("BEGIN IMMEDIATE").unwrap();
        writer.connection.run(|_| Ok(())).await.unwrap();
        assert!(writer.size_of("locks.db") < LOG_LIMIT, "it did without the write lock");

        other.execute_batch("COMMIT").unwrap();
        writer.connection.run(|_| Ok(())).await.unwrap();
        assert!(writer.size_of("locks.db") > LOG_LIMIT);
    }

    #[tokio::test]
    async fn log_shrinks_once_a_long_query_has_ended() {
        let writer = Writer::open();
        let reader = Connection::open(writer.connection.path()).unwrap();
        reader.execute_batch("BEGIN").unwrap();
        reader.query_row("SELECT count(*) FROM lock_records", [], |_| Ok(())).unwrap();
        writer.write(LOG_LIMIT).await;
        writer.write(1).await;
        assert!(writer.size_of("locks.db-wal") > LOG_LIMIT);

        reader.execute_batch("COMMIT").unwrap();
        writer.write(1).await;
        assert_eq!(writer.size_of("locks.db-wal"), LOG_LIMIT);
    }

    #[test]
    fn closing_still_deletes_the_log() {
        let Writer { connection, directory } = Writer::open();
        drop(connection);
        assert!(!directory.path().join("locks.db-wal").exists());
    }
}
