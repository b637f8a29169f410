//! Classification of SQLite errors.

use std::path::Path;

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind};
use rusqlite::ErrorCode;

/// Converts an error from the database at `path`.
pub(crate) fn translate(path: &Path, source: rusqlite::Error) -> Error {
    let code = source.sqlite_error_code();
    let (kind, what) = match code {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
            (ErrorKind::Unavailable, "is busy: another process has held its lock for too long")
        }
        Some(ErrorCode::DiskFull) => {
            (ErrorKind::Unavailable, "cannot grow: the disk is full or the quota is exceeded")
        }
        Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => (
            ErrorKind::Denied,
            "is read-only; this user needs write permission on the file and its directory",
        ),
        Some(ErrorCode::CannotOpen) => (
            ErrorKind::Denied,
            "cannot be opened; this user needs write permission on the file and its directory",
        ),
        Some(ErrorCode::NotADatabase) => {
            (ErrorKind::Misconfigured, "is not a SQLite database; choose another path")
        }
        Some(ErrorCode::DatabaseCorrupt) => (
            ErrorKind::Corrupt,
            "is corrupt; stop every process that uses it, then delete or restore it",
        ),
        Some(ErrorCode::SystemIoFailure) => (ErrorKind::Unavailable, "cannot be read or written"),
        _ => (ErrorKind::Unavailable, "rejected a statement"),
    };
    // A failed statement is rolled back, so only an I/O error leaves the outcome unknown.
    let is_certain = code.is_some_and(|code| code != ErrorCode::SystemIoFailure);
    let effect = if is_certain { Effect::NotApplied } else { Effect::Unknown };
    let message = format!("the database {} {what}", path.display());
    Error::new(kind, message).with_effect(effect).with_source(source)
}
