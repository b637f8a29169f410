//! Classification of SQLite and file system errors.

use std::error::Error as _;
use std::io;
use std::path::Path;

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind};
use rusqlite::{ErrorCode, ffi};

use crate::host;

type Diagnosis = (ErrorKind, &'static str);

const FULL: Diagnosis =
    (ErrorKind::Unavailable, "cannot grow: the disk is full or the quota is exceeded");
const DENIED: Diagnosis = (
    ErrorKind::Denied,
    "cannot be opened; this user needs write permission on the file and its directory",
);
const IO_FAILURE: Diagnosis = (ErrorKind::Unavailable, "cannot be read or written");

/// Converts an error from the database at `path`.
pub(crate) fn translate(path: &Path, source: rusqlite::Error) -> Error {
    let code = source.sqlite_error_code();
    let (kind, problem) = match code {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => (
            ErrorKind::Unavailable,
            "is busy: another process has a long transaction or was stopped in the middle of one, \
             or an application writes without a pause",
        ),
        Some(ErrorCode::DiskFull) => FULL,
        // SQLite reports a full disk under these codes when it creates the side files.
        Some(ErrorCode::SystemIoFailure | ErrorCode::CannotOpen)
            if cannot_grow_index(&source) || host::free_space(path) == Some(0) =>
        {
            FULL
        }
        Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => (
            ErrorKind::Denied,
            "is read-only; this user needs write permission on the file and its directory",
        ),
        Some(ErrorCode::CannotOpen) => DENIED,
        Some(ErrorCode::NotADatabase) => {
            (ErrorKind::Misconfigured, "is not a SQLite database; choose another path")
        }
        Some(ErrorCode::DatabaseCorrupt) => (
            ErrorKind::Corrupt,
            "is corrupt; stop every process that uses it, then delete or restore it",
        ),
        Some(ErrorCode::SystemIoFailure) => IO_FAILURE,
        _ => (ErrorKind::Unavailable, "rejected a statement"),
    };

    // A failed statement is rolled back, so only an I/O error leaves the outcome unknown.
    let is_certain = code.is_some_and(|code| code != ErrorCode::SystemIoFailure);
    let effect = if is_certain { Effect::NotApplied } else { Effect::Unknown };
    let message = format!("the database {} {problem}", path.display());
    Error::new(kind, message).with_effect(effect).with_source(source)
}

fn cannot_grow_index(error: &rusqlite::Error) -> bool {
    // Compares whole errors, because the type of `extended_code` depends on rusqlite's version.
    error.sqlite_error() == Some(&ffi::Error::new(ffi::SQLITE_IOERR_SHMSIZE))
}

/// Converts an error from creating or flushing the database at `path`.
pub(crate) fn translate_io(path: &Path, source: io::Error) -> Error {
    use io::ErrorKind::{
        NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };
    let (kind, problem) = match source.kind() {
        StorageFull | QuotaExceeded => FULL,
        PermissionDenied | ReadOnlyFilesystem | NotFound => DENIED,
        _ => IO_FAILURE,
    };
    Error::new(kind, format!("the database {} {problem}", path.display())).with_source(source)
}

/// Returns whether another process's lock on the file caused the error.
pub(crate) fn is_busy(error: &Error) -> bool {
    let source = error.source().and_then(|source| source.downcast_ref::<rusqlite::Error>());
    source.and_then(rusqlite::Error::sqlite_error_code) == Some(ErrorCode::DatabaseBusy)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new process fails with this code on a full disk, while it creates the log's index.
    ///
    /// Covers W3.
    #[test]
    fn failure_to_grow_the_index_is_reported_as_a_full_disk() {
        let source =
            rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_IOERR_SHMSIZE), None);
        let error = translate(Path::new("locks.db"), source);
        assert!(error.is_unavailable() && error.to_string().contains("disk is full"), "{error}");
    }
}
