//! Opening the database file and creating the table.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use lock_core::{Error, ErrorKind, Result};
use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::error::translate;
use crate::host;

/// How long a statement waits for another writer. It is shorter than the request timeout.
const BUSY_TIMEOUT: Duration = Duration::from_millis(900);

/// How long opening waits for other processes that are creating the same file.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The records. The sweep uses `boot` and `written`, the time of the last write in microseconds
/// since that boot, and `keep`, the number of microseconds to keep the record after it.
const TABLE: &str = "
    CREATE TABLE IF NOT EXISTS lock_records (
        id INTEGER PRIMARY KEY,
        name TEXT NOT NULL UNIQUE,
        version INTEGER NOT NULL,
        record TEXT NOT NULL,
        boot TEXT NOT NULL,
        written INTEGER NOT NULL,
        keep INTEGER NOT NULL
    )";

/// Validates the path, and returns it with its directory in canonical form.
pub(crate) fn locate(path: &Path) -> Result<PathBuf> {
    let reject = |message: String| Err(Error::new(ErrorKind::Misconfigured, message));
    let Some(name) = path.file_name() else {
        return reject(format!("`{}` is not a file path", path.display()));
    };
    let directory = match path.parent() {
        Some(directory) if directory != Path::new("") => directory,
        _ => Path::new("."),
    };
    let Ok(directory) = directory.canonicalize() else {
        return reject(format!(
            "the directory {} does not exist; create it first",
            directory.display()
        ));
    };
    if path.is_dir() {
        return reject(format!("{} is a directory; add a file name", path.display()));
    }
    host::reject_network(&directory)?;
    let file = directory.join(name);
    if host::is_mount(&file) || has_hard_links(&file) {
        return reject(format!(
            "{} is bind-mounted or hard-linked, so processes that use its other path would not \
             see these locks; share the directory instead of the file",
            file.display()
        ));
    }
    Ok(file)
}

/// SQLite finds the write-ahead log by the database's path, so each hard link would get its own.
#[cfg(unix)]
fn has_hard_links(file: &Path) -> bool {
    std::fs::metadata(file).is_ok_and(|found| std::os::unix::fs::MetadataExt::nlink(&found) > 1)
}

#[cfg(not(unix))]
fn has_hard_links(_: &Path) -> bool {
    false
}

/// Opens a connection, creating the file and the table if necessary.
pub(crate) fn open(path: &Path) -> Result<Connection> {
    let started = Instant::now();
    loop {
        match try_open(path) {
            // SQLite ignores the busy timeout while it changes the journal mode.
            Err(error)
                if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
                    && started.elapsed() < OPEN_TIMEOUT =>
            {
                sleep(Duration::from_millis(5));
            }
            opened => return opened.map_err(|error| translate(path, error)),
        }
    }
}

fn try_open(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
        | OpenFlags::SQLITE_OPEN_CREATE
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    let tables = "SELECT count(*) FROM sqlite_master";
    let is_new = connection.query_row(tables, [], |row| row.get::<_, i64>(0))? == 0;
    if is_new {
        // An application's database keeps its journal mode.
        connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;
    }
    let journal: String = connection.query_row("PRAGMA journal_mode", [], |row| row.get(0))?;
    if journal == "wal" {
        // A power failure can lose the last commits, but it also ends every holder.
        connection.execute_batch("PRAGMA synchronous = NORMAL")?;
    }
    connection.execute_batch(TABLE)?;
    Ok(connection)
}
