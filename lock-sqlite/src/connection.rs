//! A connection that follows its path when the file is deleted or replaced.
//!
//! An open file outlives its name. Without these checks, a holder would keep renewing in a file
//! that no other process can see.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::__transport::{Sessions, Split};
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::Handle;

use crate::checkpoint::Checkpoints;
use crate::error::{is_busy, translate};
use crate::file::{self, BUSY_TIMEOUT, Database};

/// How long a turn lasts at most, since its task may be stuck behind a full blocking pool.
const LONGEST_TURN: Duration = BUSY_TIMEOUT.saturating_mul(2);

/// Every connection in this process, with its resolved path.
static CONNECTIONS: Mutex<Vec<(PathBuf, Weak<Connection>)>> = Mutex::new(Vec::new());

/// A connection to whichever database is at a path.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The absolute path as the user gave it, with symbolic links unresolved.
    path: PathBuf,
    /// The path with links resolved, which tells the connections to one file from the others.
    resolved: PathBuf,
    checkpoints: Checkpoints,
    database: Mutex<Option<Database>>,
    /// Taken before spawning a blocking task, so that a busy file ties up only one thread. A fair
    /// mutex would pass the turn to its next waiter even if nobody polls that any more.
    turns: Split<Arc<Sessions>>,
}

impl Connection {
    /// Connects to the database at an absolute path, blocking the thread.
    ///
    /// If the file stays busy for `timeout`, the first operation opens it instead, so that a caller
    /// who is willing to wait for a lock also waits for the file.
    pub(crate) fn open(
        path: &Path,
        timeout: Duration,
        checkpoints: Checkpoints,
    ) -> Result<Arc<Self>> {
        let connection = Arc::new(Self {
            path: path.to_owned(),
            resolved: file::resolve(path),
            checkpoints,
            database: Mutex::default(),
            turns: Split::new(|| Sessions::new(1)),
        });

        let mut all = locked(&CONNECTIONS);
        all.retain(|(_, other)| other.strong_count() > 0);
        all.push((connection.resolved.clone(), Arc::downgrade(&connection)));
        drop(all);

        match connection.reopen(timeout) {
            Ok(database) => *locked(&connection.database) = Some(database),
            Err(error) if is_busy(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(connection)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `work` on a blocking thread. Once started, it runs even if the caller is cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut rusqlite::Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T> {
        let this = Arc::clone(self);
        let turn = self.turns.current().take(None, LONGEST_TURN).await;
        blocking(move || {
            let _turn = turn;
            this.run_blocking(work)
        })
        .await
    }

    fn run_blocking<T>(
        &self,
        work: impl FnOnce(&mut rusqlite::Connection) -> rusqlite::Result<T>,
    ) -> Result<T> {
        let mut slot = locked(&self.database);
        slot.take_if(|database| !database.is_still_current());
        let database = match &mut *slot {
            Some(database) => database,
            None => {
                drop(slot);
                let database = self.reopen(BUSY_TIMEOUT);
                slot = locked(&self.database);
                slot.insert(database.map_err(|error| error.with_effect(Effect::NotApplied))?)
            }
        };

        if let Some(checkpointer) = &mut database.checkpointer {
            checkpointer.run_if_due(&database.connection);
        }
        work(&mut database.connection).map_err(|error| translate(&self.path, error))
    }

    /// Opens the file that the path names now.
    ///
    /// This first closes the process's other connections to the old file. The new file may inherit
    /// its `-shm` file, and closing any descriptor of that later would drop all of the process's
    /// POSIX locks on it, including the new connection's.
    fn reopen(&self, timeout: Duration) -> Result<Database> {
        // Upgrading a connection to another file would keep it open after its provider is dropped.
        let others: Vec<_> = locked(&CONNECTIONS)
            .iter()
            .filter(|(resolved, _)| *resolved == self.resolved)
            .filter_map(|(_, other)| other.upgrade())
            .collect();
        for other in others {
            locked(&other.database).take_if(|database| !database.is_current());
        }
        file::open(&self.path, timeout, self.checkpoints)
    }
}

/// Runs `work` on a blocking thread, or on this one if the process is at its limit of threads.
pub(crate) async fn blocking<T, W>(work: W) -> Result<T>
where
    T: Send + 'static,
    W: FnOnce() -> Result<T> + Send + 'static,
{
    // Tokio then panics, but keeps the task in its queue, and with it the connection's turn.
    let runtime = Handle::current();
    let work = Arc::new(Mutex::new(Some(work)));
    let queued = Arc::clone(&work);
    let run = |work: &Mutex<Option<W>>| {
        let work = locked(work).take().ok_or_else(interrupted)?;
        work()
    };
    let spawned = catch_unwind(AssertUnwindSafe(|| runtime.spawn_blocking(move || run(&queued))));
    let Ok(task) = spawned.map_err(drop) else { return run(&work) };
    task.await.map_err(|error| interrupted().with_source(error))?
}

fn interrupted() -> Error {
    Error::new(ErrorKind::Unavailable, "a SQLite call panicked, or the runtime is shutting down")
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::thread;
    use std::time::Instant;

    use super::*;

    #[test]
    fn opening_one_file_does_not_keep_another_open() {
        let directory = tempfile::tempdir().unwrap();
        let open = |name| {
            let path = directory.path().join(name);
            Connection::open(&path, BUSY_TIMEOUT, Checkpoints::Automatic).unwrap()
        };
        let busy = open("busy.db");
        let other = open("other.db");
        let log = directory.path().join("other.db-wal");
        assert!(log.exists());

        thread::scope(|scope| {
            // A second connection to the busy file has to wait for this operation.
            let _operation = locked(&busy.database);
            scope.spawn(|| open("busy.db"));
            let started = Instant::now();
            while Arc::strong_count(&busy) == 1 {
                assert!(started.elapsed() < Duration::from_secs(60), "the thread never got there");
                thread::yield_now();
            }
            // The thread has collected its connections once the list is unlocked.
            drop(locked(&CONNECTIONS));

            drop(other);
            assert!(!log.exists(), "the last connection to close deletes the log");
        });
    }
}
