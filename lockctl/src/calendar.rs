//! The periods of `--once-per`, and time zones.
//!
//! An occurrence's name is part of its marker's key, so the names are a stored format.

use std::time::{Duration, SystemTime};

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use leasehold::recipes::{Occurrence, Schedule};

use crate::args::positive_time;
use crate::end::{self, Failure};

pub(crate) const DAY: Duration = Duration::from_hours(24);

const YEAR: Duration = Duration::from_secs(366 * DAY.as_secs());

/// A call this early belongs to the coming period, as it does for [`Occurrence::every`].
const EARLY: SignedDuration = SignedDuration::from_millis(500);

/// The value of `--once-per`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Period {
    Calendar(Unit),
    /// Periods of equal length, counted from the Unix epoch.
    Fixed {
        length: Duration,
        /// The length was given in months or years, which stand for their average length.
        is_average: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Minute,
    Hour,
    Day,
    Week,
    Month,
}

impl Period {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let units = || text.split(|c: char| !c.is_alphabetic());
        Ok(Self::Calendar(match text {
            "minute" => Unit::Minute,
            "hour" => Unit::Hour,
            "day" => Unit::Day,
            "week" => Unit::Week,
            "month" => Unit::Month,
            _ if !text.contains(|c: char| c.is_ascii_digit()) || units().any(|one| one == "M") => {
                return Err("expected `minute`, `hour`, `day`, `week`, `month`, or a duration \
                            such as `15m`"
                    .into());
            }
            _ => {
                let is_average = units().any(|one| one.starts_with('y') || one.starts_with("mon"));
                return Ok(Self::Fixed { length: positive_time(text)?, is_average });
            }
        }))
    }
}

impl Unit {
    /// Returns the length of the longest period, not counting a change of the clocks.
    pub(crate) fn length(self) -> Duration {
        match self {
            Self::Minute => Duration::from_secs(60),
            Self::Hour => Duration::from_hours(1),
            Self::Day => DAY,
            Self::Week => 7 * DAY,
            Self::Month => 31 * DAY,
        }
    }

    /// Returns the occurrence for a call at `now`.
    ///
    /// Names leave out the zone, so that hosts that disagree about it still share their markers.
    pub(crate) fn occurrence(self, now: Timestamp, zone: &TimeZone) -> Occurrence {
        let now = now.checked_add(EARLY).unwrap_or(now);
        let local = now.to_zoned_datetime(zone.clone());

        // A local hour can occur twice, so these are named after the instant at which they start.
        let started = |seconds_ago: i64| {
            let start = u64::try_from(now.as_second() - seconds_ago).unwrap_or_default();
            Occurrence::at(SystemTime::UNIX_EPOCH + Duration::from_secs(start))
        };
        let named = |format: &str| Occurrence::named(local.strftime(format).to_string());

        match self {
            Self::Minute => started(local.second().into()),
            Self::Hour => started(i64::from(local.minute()) * 60 + i64::from(local.second())),
            Self::Day => named("%Y-%m-%d"),
            Self::Week => named("%G-W%V"),
            Self::Month => named("%Y-%m"),
        }
    }
}

/// Parses the value of `--timezone`.
pub(crate) fn zone(name: &str) -> Result<TimeZone, String> {
    // The lookup accepts `Etc/Unknown`, which has no name.
    let zone = TimeZone::get(name).ok().filter(|zone| zone.iana_name().is_some());
    zone.ok_or_else(|| "unknown time zone; use an IANA name such as `Europe/Berlin`".into())
}

/// Fails if the host's time zone would change a schedule that has none, as `is_changed_by` tells
/// for the size of each of the zone's offsets in the coming year.
///
/// The host's zone cannot be the default, because replicas need not agree on it.
pub(crate) fn require_same_as_utc(is_changed_by: impl Fn(Duration) -> bool) -> end::Result<()> {
    let host = TimeZone::system();
    let now = Timestamp::now();
    let changes = host.following(now).take_while(|change| change.timestamp() < now + YEAR);
    let offsets = changes.map(|change| change.offset()).chain([host.to_offset(now)]);
    let mut shifts = offsets.map(|offset| offset.duration_since(Offset::UTC).unsigned_abs());
    if !shifts.any(|shift| !shift.is_zero() && is_changed_by(shift)) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "this host's time zone would change the schedule, so pass `--timezone {}` on every host; \
         a job that already runs must use `--timezone UTC`, which keeps its schedule and markers",
        host.iana_name().unwrap_or("ZONE")
    )))
}

/// Returns whether a schedule in UTC would have other times on a clock that is off by `shift`.
///
/// A year can have millions of times, so this compares only the next ones from a few starting points
/// a day. Those move through all times of the day.
pub(crate) fn shifts_times(schedule: &Schedule, shift: Duration) -> bool {
    const STEP: Duration = Duration::from_secs((7 * 60 + 7) * 60);

    let now = SystemTime::now();
    let starts = (0..).map(|step| now + STEP * step);
    let is_shifted =
        |start| schedule.after(start + shift) != schedule.after(start).map(|time| time + shift);
    starts.take_while(|start| *start < now + YEAR).any(is_shifted)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn name(unit: Unit, now: &str, zone_name: &str) -> String {
        unit.occurrence(now.parse().unwrap(), &zone(zone_name).unwrap()).to_string()
    }

    /// Hosts with different versions must agree on these names. Never change them.
    #[test]
    fn occurrence_names_are_stable() {
        for (unit, now, zone, expected) in [
            (Unit::Minute, "2027-03-28T23:10:42Z", "Europe/London", "2027-03-28T23:10:00Z"),
            (Unit::Hour, "2027-03-28T23:10:42Z", "Europe/London", "2027-03-28T23:00:00Z"),
            (Unit::Hour, "2027-03-28T23:10:42Z", "Asia/Kolkata", "2027-03-28T22:30:00Z"),
            (Unit::Day, "2027-03-28T23:10:42Z", "Europe/London", "2027-03-29"),
            (Unit::Day, "2027-03-28T23:10:42Z", "UTC", "2027-03-28"),
            (Unit::Week, "2027-01-03T22:00:00Z", "Europe/Berlin", "2026-W53"),
            (Unit::Week, "2027-01-03T23:00:00Z", "Europe/Berlin", "2027-W01"),
            (Unit::Month, "2027-03-01T04:00:00Z", "America/New_York", "2027-02"),
            (Unit::Month, "2027-03-01T05:00:00Z", "America/New_York", "2027-03"),
        ] {
            assert_eq!(name(unit, now, zone), expected, "{unit:?} at {now} in {zone}");
        }
    }

    #[test]
    fn call_just_before_midnight_belongs_to_the_coming_day() {
        assert_eq!(name(Unit::Day, "2027-03-28T23:59:59.7Z", "UTC"), "2027-03-29");
        assert_eq!(name(Unit::Day, "2027-03-28T23:59:57Z", "UTC"), "2027-03-28");
    }

    /// With fixed periods, most of these lines put two runs into one period sooner or later.
    #[test]
    fn every_run_of_a_crontab_line_has_its_own_occurrence() {
        for (line, zone_name, unit, runs) in [
            ("0 0 * * *", "Europe/London", Unit::Day, 400),
            ("30 1 * * *", "Europe/Berlin", Unit::Day, 400),
            ("0 0 * * *", "America/Santiago", Unit::Day, 400), // midnight is skipped
            ("0 */5 * * *", "UTC", Unit::Hour, 30),
            ("0 * * * *", "Australia/Lord_Howe", Unit::Hour, 400 * 24),
            ("0 0 * * THU", "Europe/London", Unit::Week, 4 * 53),
            ("0 3 3 * *", "UTC", Unit::Month, 48),
            ("0 0 1 * *", "Europe/Berlin", Unit::Month, 48),
        ] {
            let schedule = Schedule::cron(line, zone_name).unwrap();
            let zone = zone(zone_name);
            let start = humantime::parse_rfc3339("2027-01-01T00:00:00Z").unwrap();

            let times = std::iter::successors(schedule.after(start), |time| schedule.after(*time));
            let names = times.take(runs).map(|time| {
                unit.occurrence(time.try_into().unwrap(), zone.as_ref().unwrap()).to_string()
            });
            assert_eq!(names.collect::<BTreeSet<_>>().len(), runs, "{line} in {zone_name}");
        }
    }

    #[test]
    fn only_some_schedules_depend_on_the_zone() {
        for (line, minutes, is_shifted) in [
            ("*/5 * * * *", 330, false),
            ("* * * * * *", 300, false),
            ("0 * * * *", 60, false),
            ("0 */2 * * *", 120, false),
            ("0 */2 * * *", 60, true),
            ("0 * * * *", 330, true),
            ("0 7 * * *", 540, true),
            ("* 0-22 * * *", 60, true),
            ("* * * * MON-SAT", 60, true),
            ("* * * 1-11 *", 60, true),
            ("0 0 29 2 *", 60, true),
        ] {
            let schedule = Schedule::cron(line, "UTC").unwrap();
            let shift = Duration::from_secs(60 * minutes);
            assert_eq!(shifts_times(&schedule, shift), is_shifted, "{line}, {minutes}");
        }
    }

    #[test]
    fn only_months_and_years_are_averages() {
        let is_average =
            |text| matches!(Period::parse(text).unwrap(), Period::Fixed { is_average: true, .. });
        assert!(["1month", "3 months", "1y", "2years", "1d 1month"].into_iter().all(is_average));
        assert!(!["1m", "5 minutes", "30days", "1day", "1week"].into_iter().any(is_average));
    }
}
