//! The checks that `lockctl doctor` runs on a database file.

use std::path::Path;

use lock_core::backend::Finding;
use rusqlite::Connection;

use crate::checkpoint::has_wal_reset_bug;
use crate::{file, host};

/// Less free space than this, in bytes, is a problem. The log alone grows to about 4 MiB.
const LOW_SPACE: u64 = 16 << 20;

pub(crate) fn examine(connection: &Connection, path: &Path) -> rusqlite::Result<Vec<Finding>> {
    let journal_mode = file::journal_mode(connection)?;
    let other_tables = "SELECT count(*) FROM sqlite_master
        WHERE type = 'table' AND name <> 'lock_records' AND name NOT LIKE 'sqlite%'";
    let is_shared = connection.query_row(other_tables, [], |row| row.get::<_, i64>(0))? > 0;

    // This crate avoids the bug in its own checkpoints, but not in those of other writers.
    let version = format!("SQLite {}", rusqlite::version());
    let is_at_risk =
        is_shared && journal_mode == "wal" && has_wal_reset_bug(rusqlite::version_number());
    let version = if is_at_risk { wal_reset_bug(&version) } else { Finding::fine(version) };

    let mut findings = vec![version, examine_journal(&journal_mode, path)];
    if is_shared {
        findings.push(Finding::fine("the file has other tables, whose writers delay the locks"));
    }

    match host::file_system(path) {
        Some(host::TMPFS) => {
            findings.push(Finding::fine("the file is on tmpfs, so no lock survives a reboot"));
        }
        Some(host::FUSE) => findings.push(Finding::problem(
            "the file is on a FUSE file system",
            "It may be remote, or lack the file locks and shared memory that SQLite needs. Use a \
             local disk.",
        )),
        Some(_) => {}
        None => findings.push(Finding::unknown(
            "the type of the file system is unknown; check with `mount` that it is a local disk",
        )),
    }

    match host::free_space(path) {
        Some(free) if free < LOW_SPACE => findings.push(Finding::problem(
            format!("the disk has only {} KiB free", free >> 10),
            "Renewals fail on a full disk, so holders lose their locks. Free some space.",
        )),
        Some(_) => {}
        None => {
            findings.push(Finding::unknown("the disk's free space is unknown; check it with `df`"));
        }
    }
    Ok(findings)
}

fn wal_reset_bug(version: &str) -> Finding {
    Finding::problem(
        format!("{version} has the WAL-reset bug"),
        "The file's other writers can, in rare cases, lose commits or corrupt it. Keep the locks \
         in a separate file, or use SQLite 3.51.3 or later, which rusqlite bundles from version \
         0.39.",
    )
}

fn examine_journal(journal_mode: &str, path: &Path) -> Finding {
    if journal_mode == "wal" {
        Finding::fine(format!("{} uses a write-ahead log", path.display()))
    } else {
        Finding::problem(
            format!("{} uses the journal mode `{journal_mode}`", path.display()),
            "Even a long query blocks renewals, and can cost a lock. Run `PRAGMA journal_mode \
             = WAL`, or keep the locks in a separate file.",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_that_cannot_be_queried_is_unknown() {
        let connection = Connection::open_in_memory().unwrap();
        let findings = examine(&connection, Path::new("/no/such/directory/locks.db")).unwrap();
        for subject in ["file system is unknown", "free space is unknown"] {
            let is_reported = |one: &Finding| one.what.contains(subject) && one.advice.is_none();
            assert!(findings.iter().any(is_reported), "{findings:?}");
        }
    }
}
