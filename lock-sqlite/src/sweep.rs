//! Deletes records that nobody has used for long, a few at a time.

use rusqlite::{Connection, params};

/// How many records are looked at together.
const STEP: i64 = 64;

const NEXT: &str = "
    SELECT max(id) FROM (SELECT id FROM lock_records WHERE id > ?1 ORDER BY id LIMIT ?2)";
/// Times of an earlier boot say nothing, so the time to keep the record begins anew.
const ADOPT: &str = "
    UPDATE lock_records SET boot = ?3, written = ?4 WHERE id > ?1 AND id <= ?2 AND boot <> ?3";
const DELETE: &str = "
    DELETE FROM lock_records WHERE id > ?1 AND id <= ?2 AND boot = ?3 AND written + keep < ?4";

/// The progress through the table.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// The last record that was looked at.
    last: i64,
    /// How many records were created since.
    created: i64,
}

impl Sweep {
    /// Notes that a record was created. Looks at the next records if that is due. This is twice as
    /// many as were created, so the table does not grow for ever.
    pub(crate) fn note_created(
        &mut self,
        connection: &Connection,
        boot: &str,
        now: i64,
    ) -> rusqlite::Result<()> {
        self.created += 1;
        if self.created < STEP / 2 {
            return Ok(());
        }
        self.created = 0;
        self.step(connection, boot, now)
    }

    /// Deletes the idle ones among the next records. `now` is in µs since the boot.
    pub(crate) fn step(
        &mut self,
        connection: &Connection,
        boot: &str,
        now: i64,
    ) -> rusqlite::Result<()> {
        let next: Option<i64> = connection.query_row(NEXT, [self.last, STEP], |row| row.get(0))?;
        let until = next.unwrap_or(self.last);
        connection.execute(ADOPT, params![self.last, until, boot, now])?;
        connection.execute(DELETE, params![self.last, until, boot, now])?;
        self.last = next.unwrap_or(0);
        Ok(())
    }
}
