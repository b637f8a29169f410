//! Invoices stored in SQLite. Each row records the fencing token of its last writer.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use leasehold::FencingToken;
use rusqlite::{Connection, OptionalExtension as _, params};

/// How long a statement waits for another process to unlock the database.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(3);

/// The invoice table.
#[derive(Debug)]
pub(crate) struct Ledger(Mutex<Connection>);

/// The write was rejected because a later lock holder has already written the row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stale;

impl Ledger {
    pub(crate) fn open(file: &Path) -> rusqlite::Result<Self> {
        let connection = Connection::open(file)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.pragma_update(None, "journal_mode", "wal")?;
        connection.execute_batch(
            "CREATE TABLE IF NOT EXISTS invoice (
                id TEXT PRIMARY KEY,
                cents INTEGER NOT NULL,
                token INTEGER NOT NULL -- every fencing token fits a signed column of 64 bits
            )",
        )?;
        Ok(Self(Mutex::new(connection)))
    }

    pub(crate) fn read(&self, id: &str) -> rusqlite::Result<i64> {
        let connection = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let cents = connection
            .query_row("SELECT cents FROM invoice WHERE id = ?1", [id], |row| row.get(0))
            .optional()?;
        Ok(cents.unwrap_or_default())
    }

    /// Writes an invoice, unless a later lock holder already has. The token check and the write are
    /// a single statement, so they are atomic.
    pub(crate) fn write(
        &self,
        id: &str,
        cents: i64,
        token: FencingToken,
    ) -> rusqlite::Result<Result<(), Stale>> {
        let connection = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let rows = connection.execute(
            "INSERT INTO invoice (id, cents, token) VALUES (?1, ?2, ?3)
            ON CONFLICT (id) DO UPDATE SET cents = excluded.cents, token = excluded.token
            WHERE invoice.token <= excluded.token",
            params![id, cents, i64::from(token)],
        )?;
        Ok(if rows == 0 { Err(Stale) } else { Ok(()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers F1.
    #[test]
    fn a_stale_writer_changes_nothing() {
        let ledger = Ledger::open(Path::new(":memory:")).unwrap();
        let token = |number: i64| FencingToken::try_from(number).unwrap();
        let largest = token(i64::MAX);
        assert_eq!(ledger.write("42", 100, token(33)), Ok(Ok(())));
        assert_eq!(ledger.write("42", 200, token(34)), Ok(Ok(())), "the next holder");
        assert_eq!(ledger.write("42", 150, token(33)), Ok(Err(Stale)), "woke up too late");
        assert_eq!(ledger.read("42"), Ok(200));
        assert_eq!(ledger.write("42", 300, largest), Ok(Ok(())));
        assert_eq!(ledger.write("42", 250, token(34)), Ok(Err(Stale)));
        assert_eq!(ledger.read("42"), Ok(300));
    }
}
