//! A replica's own copy of the record, which makes up for what the store has lost or never got.

use lock_core::{FencingToken, Result, ValueSnapshot, ValueVersion};

use crate::record::{CLOCK_TOLERANCE, Millis, Record};

/// The most advanced record that this replica knows.
#[derive(Default)]
pub(super) struct Memory {
    record: Record,
    /// The fencing token under which the record was written, or was to be.
    token: Option<FencingToken>,
    /// The version in which the store had the record, unless it has not been written yet.
    version: Option<ValueVersion>,
}

/// How the stored record compares with a replica's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    /// It is the one that was last read or written.
    Unchanged,
    /// It has replaced the copy.
    Newer,
    /// It lacks what this replica has not managed to write yet.
    Incomplete,
    /// It lacks what the store once had.
    Lost,
}

impl Memory {
    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    /// Keeps a record that has been written.
    pub(super) fn keep(&mut self, record: Record, version: Option<ValueVersion>) {
        *self = Self { record, token: version.map(|version| version.token), version };
    }

    /// Keeps a record that is about to be written under the same lease as the last one.
    pub(super) fn keep_unwritten(&mut self, record: Record) {
        self.record = record;
        self.version = None;
    }

    /// Takes over the value of the job `name`, unless the copy is further along.
    pub(super) fn update(
        &mut self,
        name: &str,
        seen: &ValueSnapshot,
        now: Millis,
    ) -> Result<Stored> {
        let version = seen.version();
        if version.is_some() && version == self.version {
            return Ok(Stored::Unchanged);
        }

        let token = version.map(|version| version.token);
        let mut stored = Record::decode(name, seen)?;
        // No request is carried out twice, whichever of the two records is used.
        let answered_in_store = stored.as_ref().map_or(0, |stored| stored.answered);
        let answered = answered_in_store.max(self.record.answered);

        // `stored` keeps its value only if this replica's copy is further along.
        let comparison = match stored.take_if(|stored| !self.is_ahead_of(stored, token, now)) {
            Some(mut stored) => {
                let is_incomplete = stored.restore_successes(&self.record);
                self.keep(stored, version);
                self.version.take_if(|_| is_incomplete);
                if is_incomplete { Stored::Incomplete } else { Stored::Newer }
            }
            None if self.version.is_some() || token < self.token => Stored::Lost,
            None => Stored::Incomplete,
        };

        if let Some(stored) = stored.filter(|_| comparison == Stored::Incomplete) {
            // Replicas that find their schedule gone take that for a reset, and owe nothing more.
            self.record.add_schedules(stored.schedules);
        }
        self.record.answered = answered;
        Ok(comparison)
    }

    /// Compares contents as well as tokens, because another replica may have continued from an old
    /// record, and a reset can have a smaller token.
    fn is_ahead_of(&self, stored: &Record, token: Option<FencingToken>, now: Millis) -> bool {
        let own = &self.record;
        let is_from_the_future = own.written.max(own.closed) > now.saturating_add(CLOCK_TOLERANCE);
        // The release of 2026-12-26 reset a job by storing an empty record.
        let has_started_afresh = stored.written >= own.written
            && stored.schedules.iter().all(|served| served.since >= own.closed)
            && stored.current.as_ref().is_none_or(|current| current.scheduled > own.closed);
        let is_behind =
            progress(stored) < progress(own) || token < self.token && stored.written < own.written;
        is_behind && !is_from_the_future && !has_started_afresh
    }
}

/// Returns a key that orders records by how far they have got.
///
/// The current occurrence comes first, because a new schedule can close later ones while it is
/// still being retried.
fn progress(record: &Record) -> (Millis, Millis, u64) {
    let reached = record.current.as_ref().map_or(record.closed, |current| current.scheduled);
    (reached, record.closed, record.answered)
}
