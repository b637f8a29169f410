//! Opening the database file, and telling whether it is still the one at its path.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

use lock_core::__private::locked;
use lock_core::{Error, ErrorKind, Result};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::checkpoint::{Checkpointer, Checkpoints};
use crate::error::{translate, translate_io};
use crate::host::{self, FileId};

/// How long a statement waits for another writer. It is shorter than the request timeout.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_millis(900);

/// How often a stream of operations checks the side files. A thread can be preempted for longer
/// than this between a check and its write, so checking more often would gain nothing.
const SIDE_FILE_INTERVAL: Duration = Duration::from_millis(1);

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

/// An open database, and the identity of the files behind it.
#[derive(Debug)]
pub(crate) struct Database {
    /// Declared first so that it closes first, since only the last connection deletes the log.
    pub(crate) checkpointer: Option<Checkpointer>,
    pub(crate) connection: Connection,
    /// The path that the database was opened by.
    path: PathBuf,
    id: Option<FileId>,
    /// The write-ahead log and its index, if the database has them.
    side_files: Vec<(PathBuf, FileId)>,
    side_files_checked: Instant,
}

impl Database {
    /// Returns whether a process that opened the path now would get the same files.
    pub(crate) fn is_current(&self) -> bool {
        is_same(&self.path, self.id)
            && self.side_files.iter().all(|(path, id)| is_same(path, Some(*id)))
    }

    /// Like [`is_current`](Self::is_current), but skips the side files if they were just checked.
    pub(crate) fn is_still_current(&mut self) -> bool {
        if self.side_files_checked.elapsed() < SIDE_FILE_INTERVAL {
            return is_same(&self.path, self.id);
        }
        self.side_files_checked = Instant::now();
        self.is_current()
    }
}

fn is_same(path: &Path, id: Option<FileId>) -> bool {
    match host::file_id(path) {
        Ok(found) => Some(found) == id,
        // A daemon that drops its privileges may no longer see the file, but can still use it.
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    }
}

impl Drop for Database {
    /// The last connection to close merges its log into the file, and deletes whichever log is at
    /// the path. That must not happen if another process has started a new one there.
    fn drop(&mut self) {
        if !self.is_current() && side_file(&resolve(&self.path), "-wal").exists() {
            let _ = self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
        }
    }
}

/// Resolves the symbolic links in a path whose file may not exist yet.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().ok().or_else(|| locate(path).ok()).unwrap_or_else(|| path.to_owned())
}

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
    let directory = match directory.canonicalize() {
        Ok(directory) => directory,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Err(translate_io(path, error));
        }
        Err(_) => {
            let directory = directory.display();
            return reject(format!("the directory {directory} does not exist; create it first"));
        }
    };
    if path.is_dir() {
        return reject(format!("{} is a directory; add a file name", path.display()));
    }

    let file = directory.join(name);
    // A symbolic link can lead to another file system.
    host::reject_network(if file.exists() { &file } else { &directory })?;

    // SQLite finds the write-ahead log by the database's path, so each path would get its own.
    if host::is_mount(&file) || host::has_hard_links(&file) {
        return reject(format!(
            "{} is bind-mounted or hard-linked, so processes that use its other path would not \
             see these locks; share the directory instead of the file",
            file.display()
        ));
    }
    Ok(file)
}

/// Opens a database, creating the file and the table if necessary.
pub(crate) fn open(path: &Path, timeout: Duration, checkpoints: Checkpoints) -> Result<Database> {
    let located = locate(path)?;
    create(&located).map_err(|error| translate_io(path, error))?;
    // Taken before opening, so that a replacement in between counts as a change.
    let id = host::file_id(&located).ok();
    let file = resolve(&located);
    let side_files = [side_file(&file, "-wal"), side_file(&file, "-shm")];
    // SQLite would fall back to reading, and leave side files that lock the owner out.
    [&file].into_iter().chain(&side_files).try_for_each(|file| host::require_writable(file))?;

    let started = Instant::now();
    let connection = loop {
        match connect(&file) {
            // SQLite ignores the busy timeout while it changes the journal mode.
            Err(error)
                if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
                    && started.elapsed() < timeout =>
            {
                sleep(Duration::from_millis(5));
            }
            connected => break connected.map_err(|error| translate(path, error))?,
        }
    };

    let [log, _] = &side_files;
    let has_checkpointer = checkpoints == Checkpoints::UnderWriteLock
        && journal_mode(&connection).map_err(|error| translate(path, error))? == "wal";
    let checkpointer =
        has_checkpointer.then(|| Checkpointer::new(&connection, &file, log)).transpose()?;

    let identify = |side_file: PathBuf| {
        host::copy_group(&file, &side_file);
        host::file_id(&side_file).ok().map(|id| (side_file, id))
    };
    let side_files = side_files.into_iter().filter_map(identify).collect();

    Ok(Database {
        checkpointer,
        connection,
        path: path.to_owned(),
        id,
        side_files,
        side_files_checked: Instant::now(),
    })
}

/// Creates a missing file with the permissions that the umask allows. SQLite would never make it
/// group-writable, but it does copy the database's permissions to the side files.
fn create(file: &Path) -> io::Result<()> {
    // Closing a descriptor drops all of the process's POSIX locks on that file, so no other thread
    // may connect until this one is closed.
    static CREATING: Mutex<()> = Mutex::new(());
    let _creating = locked(&CREATING);
    if !file.try_exists()? {
        OpenOptions::new().append(true).create(true).open(file)?;
    }
    Ok(())
}

fn connect(file: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(file, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;

    let transaction = connection.transaction()?;
    let count = |sql| transaction.query_row(sql, [], |row| row.get::<_, i64>(0));
    let is_new = count("SELECT count(*) FROM sqlite_master")? == 0;
    if count("PRAGMA page_count")? == 0 {
        // An empty file has no log, and the transaction keeps it empty, so any index belongs to a
        // deleted database. SQLite would trust it for as long as a process still has that one open.
        let _ = fs::remove_file(side_file(file, "-shm"));
    }
    transaction.commit()?;

    // An application's database keeps its journal mode.
    if is_new {
        connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;
    }
    if journal_mode(&connection)? == "wal" {
        // Commits skip the fsync. The register flushes those that must survive a power failure.
        connection.execute_batch("PRAGMA synchronous = NORMAL")?;
    }

    connection.execute_batch(TABLE)?;
    Ok(connection)
}

pub(crate) fn journal_mode(connection: &Connection) -> rusqlite::Result<String> {
    connection.query_row("PRAGMA journal_mode", [], |row| row.get(0))
}

/// Flushes the write-ahead log to disk. Without a log, SQLite has already synced each commit.
///
/// Unlike `PRAGMA synchronous = FULL`, this does not hold the write lock while it waits. SQLite
/// keeps no POSIX locks on the log, so opening and closing it is safe.
pub(crate) fn flush_log(path: &Path) -> Result<()> {
    match fs::File::open(side_file(&resolve(path), "-wal")).and_then(|log| log.sync_data()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        flushed => flushed.map_err(|error| translate_io(path, error)),
    }
}

fn side_file(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
