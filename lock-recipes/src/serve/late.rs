//! Catching up on the latest occurrence when it is older than the `remember` time.
//!
//! That is safe only if every success has left a marker that lasts until the next occurrence. A
//! schedule therefore announces in the record, as `late_after`, that it catches up this late, and
//! whoever runs an occurrence makes its marker last accordingly. An occurrence from before the
//! announcement may have had a shorter marker, so the usual window applies to it. Versions that know
//! nothing of this drop the announcement when they write the record.

use std::time::Duration;

use lock_core::{Capability, Error, Result};

use super::plan::Plan;
use crate::job::Job;
use crate::markers::Marker;
use crate::record::{Millis, Record, millis, unix_millis};
use crate::schedule::Schedule;

impl Plan {
    /// Whether this schedule catches up late, and the record does not say so.
    pub(super) fn must_announce(&self, record: &Record) -> bool {
        self.policy.late_window.is_some() && self.late_after(record).is_none()
    }

    /// Announces that this schedule catches up late on the occurrences after `time`.
    pub(super) fn announce(&self, record: &mut Record, time: Millis) {
        if let Some(at) = self.position(record) {
            record.schedules[at].late_after = Some(time);
        }
    }

    pub(super) fn late_after(&self, record: &Record) -> Option<Millis> {
        record.schedules[self.position(record)?].late_after
    }

    /// Returns the last time at which an occurrence may start late, or zero if it may not.
    pub(super) fn last_late_start(&self, record: &Record, scheduled: Millis) -> Millis {
        let Some(window) = self.policy.late_window else { return 0 };
        let is_announced = self.late_after(record).is_some_and(|time| time < scheduled);
        if !is_announced || self.at_or_before(scheduled) != Some(scheduled) {
            return 0;
        }
        let Some(next) = self.after(scheduled) else { return 0 };
        (next - 1).min(scheduled.saturating_add(millis(window)))
    }

    /// Returns until when any of the job's schedules may catch up on an occurrence.
    pub(super) fn owed_until(&self, record: &Record, scheduled: Millis) -> Millis {
        let time = Duration::from_millis(scheduled);
        let others = late_schedules(record).filter(|name| *name != self.name);
        let others = others.filter_map(Schedule::parse);
        let sharing = others.filter(|other| other.time_at_or_before(time) == Some(time));
        let ends = sharing.filter_map(|other| other.time_after(time)).map(millis);
        ends.chain(self.after(scheduled)).max().unwrap_or(0)
    }
}

impl Job {
    /// Returns for how long replicas that serve this job may catch up on the occurrence with this
    /// marker, if it is run now. The caller must hold the job's lock.
    pub(crate) async fn time_owed_by_serve(&self, marker: &Marker) -> Result<Duration> {
        if !self.locks.capabilities().has(Capability::Values) {
            return Ok(Duration::ZERO);
        }
        let snapshot =
            match marker.retry(Error::is_unavailable, || self.locks.value(&self.name)).await {
                Ok(snapshot) => snapshot,
                Err(error) if error.is_unavailable() => return Err(error),
                // `run` needs no record, so it also works where it cannot read one.
                Err(_) => return Ok(Duration::ZERO),
            };
        let Ok(Some(record)) = Record::decode(self.name.as_str(), &snapshot) else {
            return Ok(Duration::ZERO);
        };
        let now = Duration::from_millis(unix_millis(self.time_of(&snapshot)));

        // The occurrence's name need not tell its time, and it may be run ahead of that time.
        let time_owed = |name| {
            let schedule = Schedule::parse(name)?;
            let latest = schedule.time_after(now)?.max(now.saturating_add(self.remember));
            Some(schedule.time_after(latest)?.saturating_sub(now))
        };
        let times = late_schedules(&record).map(|name| time_owed(name).unwrap_or(Duration::MAX));
        Ok(times.max().unwrap_or_default())
    }
}

/// Returns the names of the schedules that catch up late.
fn late_schedules(record: &Record) -> impl Iterator<Item = &str> {
    let late = record.schedules.iter().filter(|served| served.late_after.is_some());
    late.map(|served| served.schedule.as_str())
}
