//! The database file: opening it, and the table of records.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use lock_core::{Error, ErrorKind, Result};
use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::error::translate;
use crate::host;

/// How long a statement waits for another process that writes. This is less than the time limit of
/// a request.
const PATIENCE: Duration = Duration::from_millis(900);

/// How long opening waits for other processes that create the same file.
const OPENING: Duration = Duration::from_secs(5);

/// The records, and what is needed to find the idle ones: the boot and the time of the last write,
/// in µs since that boot, and how many µs the record has to be kept after it.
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

/// Checks the path, and returns it in the form that all processes share.
pub(crate) fn locate(path: &Path) -> Result<PathBuf> {
    let refuse = |message: String| Err(Error::new(ErrorKind::Misconfigured, message));
    let Some(name) = path.file_name() else {
        return refuse(format!("`{}` names no file", path.display()));
    };
    let folder = match path.parent() {
        Some(folder) if folder != Path::new("") => folder,
        _ => Path::new("."),
    };
    let Ok(folder) = folder.canonicalize() else {
        return refuse(format!("there is no folder {}; create it first", folder.display()));
    };
    if path.is_dir() {
        return refuse(format!("{} is a folder; add the name of a file", path.display()));
    }
    host::refuse_network(&folder)?;
    let file = folder.join(name);
    if host::is_mount(&file) || has_other_names(&file) {
        return refuse(format!(
            "{} is also in another folder, by a mount or a hard link, and SQLite would not see the locks of \
             processes there; share the folder instead of the file",
            file.display()
        ));
    }
    Ok(file)
}

/// SQLite keeps the latest changes in a second file in the same folder, under the name of the
/// first.
#[cfg(unix)]
fn has_other_names(file: &Path) -> bool {
    std::fs::metadata(file).is_ok_and(|found| std::os::unix::fs::MetadataExt::nlink(&found) > 1)
}

#[cfg(not(unix))]
fn has_other_names(_: &Path) -> bool {
    false
}

/// Opens a connection, and creates the file and the table if necessary.
pub(crate) fn open(path: &Path) -> Result<Connection> {
    let began = Instant::now();
    loop {
        match try_open(path) {
            // SQLite does not wait for others while it changes the journal.
            Err(error)
                if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
                    && began.elapsed() < OPENING =>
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
    connection.busy_timeout(PATIENCE)?;
    let tables = "SELECT count(*) FROM sqlite_master";
    let is_new = connection.query_row(tables, [], |row| row.get::<_, i64>(0))? == 0;
    if is_new {
        // An application keeps the journal of its own database.
        connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;
    }
    let journal: String = connection.query_row("PRAGMA journal_mode", [], |row| row.get(0))?;
    if journal == "wal" {
        // The last commits before a power failure can be lost. No process has survived that,
        // either.
        connection.execute_batch("PRAGMA synchronous = NORMAL")?;
    }
    connection.execute_batch(TABLE)?;
    Ok(connection)
}
