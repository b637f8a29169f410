//! Cron expressions in an IANA time zone.

use std::time::Duration;

use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use lock_core::{Error, ErrorKind, Result};

/// Longer than any useful expression or zone name, and short enough for the job's record.
const MAX_LEN: usize = 512;

#[derive(Debug)]
pub(super) struct Cron {
    pattern: croner::Cron,
    zone: TimeZone,
    /// The expression and the zone, in a canonical spelling.
    pub(super) text: String,
}

impl Cron {
    pub(super) fn new(expression: &str, zone: &str) -> Result<Self> {
        if expression.len().max(zone.len()) > MAX_LEN {
            return Err(invalid(format!(
                "a cron expression or time zone must be at most {MAX_LEN} bytes long"
            )));
        }

        let pattern = parse(expression).map_err(|cause| {
            invalid(format!(
                "the cron expression {expression:?} is invalid: {cause}; it takes a minute, hour, \
                 day, month and weekday, as in \"30 2 * * *\""
            ))
        })?;

        // `Etc/Unknown` is accepted by the lookup, but has no name.
        let found = TimeZone::get(zone).ok().filter(|found| found.iana_name().is_some());
        let zone = found.ok_or_else(|| {
            invalid(format!(
                "the time zone {zone:?} is unknown; use an IANA name such as \"Europe/Berlin\" or \
                 \"UTC\""
            ))
        })?;

        let fields = expression.split_whitespace().collect::<Vec<_>>().join(" ");
        let text = format!("{fields} {}", zone.iana_name().unwrap_or_default());
        let cron = Self { pattern, zone, text };
        if cron.after(Duration::ZERO).is_none() {
            return Err(invalid(format!(
                "the cron expression {expression:?} never matches; check its day and month"
            )));
        }
        Ok(cron)
    }

    pub(super) fn after(&self, time: Duration) -> Option<Duration> {
        let is_inclusive = false;
        unix(&self.pattern.find_next_occurrence(&self.local(time)?, is_inclusive).ok()?)
    }

    pub(super) fn at_or_before(&self, time: Duration) -> Option<Duration> {
        let is_inclusive = true;
        unix(&self.pattern.find_previous_occurrence(&self.local(time)?, is_inclusive).ok()?)
    }

    /// Converts a Unix time to local time, rounded down to the second.
    fn local(&self, time: Duration) -> Option<ZonedDateTime> {
        let instant = Timestamp::from_second(time.as_secs().try_into().ok()?).ok()?;
        Some(instant.to_zoned_datetime(self.zone.clone()))
    }
}

fn parse(expression: &str) -> Result<croner::Cron, String> {
    let fields = expression.split_whitespace().count();
    if !expression.trim_start().starts_with('@') && !(5..=6).contains(&fields) {
        return Err(format!("expected 5 fields, or 6 with leading seconds, but found {fields}"));
    }
    let with_rule = |rule| {
        let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
        let parsed = parser.fixed_time_rule(rule).build().parse(expression);
        // The message may quote the expression.
        parsed.map_err(|error| error.to_string().trim_end_matches('.').escape_debug().to_string())
    };
    // A schedule that is due in every hour follows real time when the clocks change. For any other,
    // the local time matters, so it must be neither skipped nor repeated.
    let fixed = with_rule(FixedTimeRule::All)?;
    let is_hourly = (0..24).all(|hour| fixed.pattern.hour_match(hour).unwrap_or(false));
    if is_hourly { with_rule(FixedTimeRule::SingleValue) } else { Ok(fixed) }
}

/// Describes how an expression that seems to be written for another dialect differs from it.
pub(super) fn differences(expression: &str) -> Vec<&'static str> {
    let fields: Vec<_> = expression.split_whitespace().collect();
    let [.., day, _, weekday] = fields[..] else { return Vec::new() };

    let is_numeric = |part: &str| {
        part.split(['#', '/'])
            .next()
            .is_some_and(|days| days.contains(|c: char| c.is_ascii_digit()))
    };
    let has_wildcard = [day, weekday].iter().any(|field| ["*", "?"].contains(field));
    let matches_either = !has_wildcard && !weekday.starts_with('+');
    let has_star = day.starts_with('*') || weekday.starts_with('*');

    let differences = [
        (
            day == "?" && weekday.split(',').any(is_numeric),
            "counts weekdays from 0 for Sunday, not from 1 as Quartz does; use names such as `MON-FRI`",
        ),
        (
            matches_either && has_star,
            "is due when either day field matches, whereas Vixie cron needs both if one starts with \
             `*`; put `+` before the weekday to need both, or write the step as in `1-31/2`",
        ),
        (
            matches_either && !has_star && fields.len() == 6,
            "is due when either day field matches, whereas Spring needs both; put `+` before the \
             weekday to need both, or use one expression for each",
        ),
    ];
    differences.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}

fn unix(time: &ZonedDateTime) -> Option<Duration> {
    time.timestamp().as_second().try_into().ok().map(Duration::from_secs)
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::Invalid, message)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn time(text: &str) -> Duration {
        unix(&text.parse::<Timestamp>().unwrap().to_zoned_datetime(TimeZone::UTC)).unwrap()
    }

    /// Returns the next `count` times in Berlin, as local times with their offsets.
    fn in_berlin(expression: &str, from: &str, count: usize) -> Vec<String> {
        let cron = Cron::new(expression, "Europe/Berlin").unwrap();
        std::iter::successors(cron.after(time(from)), |last| cron.after(*last))
            .map(|one| cron.local(one).unwrap().strftime("%d %H:%M%:z").to_string())
            .take(count)
            .collect()
    }

    const BEFORE_GAP: &str = "2027-03-28T00:10:00+01:00";
    const BEFORE_REPEAT: &str = "2027-10-31T00:10:00+02:00";

    /// Covers J5.
    #[test]
    fn skipped_local_time_runs_right_after_the_gap() {
        assert_eq!(in_berlin("30 2 * * *", BEFORE_GAP, 2), ["28 03:00+02:00", "29 02:30+02:00"]);
        assert_eq!(in_berlin("*/20 2 * * *", BEFORE_GAP, 2), ["28 03:00+02:00", "29 02:00+02:00"]);
        assert_eq!(in_berlin("0 */2 * * *", BEFORE_GAP, 2), ["28 03:00+02:00", "28 04:00+02:00"]);
        assert_eq!(in_berlin("0 2,3 * * *", BEFORE_GAP, 2), ["28 03:00+02:00", "29 02:00+02:00"]);
    }

    /// Covers J5.
    #[test]
    fn repeated_local_time_runs_once() {
        assert_eq!(in_berlin("30 2 * * *", BEFORE_REPEAT, 2), ["31 02:30+02:00", "01 02:30+01:00"]);
        assert_eq!(
            in_berlin("0 */2 * * *", BEFORE_REPEAT, 2),
            ["31 02:00+02:00", "31 04:00+01:00"]
        );
    }

    #[test]
    fn hourly_schedule_follows_real_time() {
        for hourly in ["0 * * * *", "@hourly", "0 0-23 * * *"] {
            let spring = in_berlin(hourly, BEFORE_GAP, 2);
            let autumn = in_berlin(hourly, BEFORE_REPEAT, 3);
            assert_eq!(spring, ["28 01:00+01:00", "28 03:00+02:00"]);
            assert_eq!(autumn, ["31 01:00+02:00", "31 02:00+02:00", "31 02:00+01:00"]);
        }
    }

    /// Cron dialects disagree on these, so the documented meaning is pinned.
    #[test]
    fn day_fields_have_their_documented_meaning() {
        let days = |expression| {
            let times = in_berlin(expression, "2027-02-01T00:00:00+01:00", 4); // a Monday
            times.iter().map(|time| &time[..2]).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([days("0 9 * * 0"), days("0 9 * * 7")], ["07 14 21 28"; 2]);
        assert_eq!(days("0 9 */2 * SAT"), "01 03 05 06");
        assert_eq!(days("0 9 */2 * +SAT"), "13 27 13 27");
        assert_eq!(days("0 9 1-7 * +MON"), "01 01 05 03");
        assert_eq!(days("0 9 ? * MON"), "01 08 15 22");
        assert_eq!(days("0 9 6W * *"), "05 05 06 06");
        assert_eq!(days("0 9 L * *"), "28 31 30 31");
        assert_eq!(days("0 9 * * FRI#2"), "12 12 09 14");
    }

    #[test]
    fn warns_of_expressions_that_mean_other_days_elsewhere() {
        for (expression, dialect) in [
            ("0 0 12 ? * 2-6", "Quartz"),
            ("0 0 12 ? * 6L", "Quartz"),
            ("0 0 9 1-7 * MON", "Spring"),
            ("0 0 */2 * MON", "Vixie"),
            ("0 0 1-7 * */7", "Vixie"),
        ] {
            let found = differences(expression);
            assert_matches!(found[..], [one] if one.contains(dialect), "{expression}: {found:?}");
        }
        let plain = ["0 0 12 ? * FRI#2", "0 9 * * 1-5", "0 9 1,15 * 5", "0 0 */2 * *", "@daily"];
        for expression in plain.into_iter().chain(["0 0 9 1-7 * +MON", "0 0 9 */2 * ?"]) {
            assert_eq!(differences(expression), [""; 0], "{expression}");
        }
    }

    /// Catching up searches backwards. If that disagreed with the forward search, a late replica
    /// would run an occurrence that the others do not know.
    #[test]
    fn searches_agree_in_both_directions_when_the_clocks_change() {
        let changes = [
            ("Europe/Berlin", "2027-03-28T01:00:00Z"),
            ("Europe/Berlin", "2027-10-31T01:00:00Z"),
            ("America/Santiago", "2027-09-05T04:00:00Z"), // midnight is skipped
            ("America/Santiago", "2027-04-04T03:00:00Z"),
            ("Australia/Lord_Howe", "2027-10-02T15:30:00Z"), // by half an hour
            ("Australia/Lord_Howe", "2027-04-03T15:00:00Z"),
        ];
        let expressions =
            ["30 2 * * *", "@daily", "45 1,23 * * *", "*/20 2 * * *", "0 */2 * * *", "15 * * * *"];
        let hours = |count: u64| Duration::from_secs(count * 3600);

        for (zone, change) in changes {
            for expression in expressions {
                let cron = Cron::new(expression, zone).unwrap();
                let change = time(change);
                let forwards: Vec<_> =
                    std::iter::successors(cron.after(change - hours(30)), |last| cron.after(*last))
                        .take_while(|one| *one < change + hours(30))
                        .collect();

                for step in 0..=72 {
                    let now = change - hours(3) + Duration::from_secs(step * 300);
                    let next = forwards.partition_point(|one| *one <= now);
                    let found = (cron.at_or_before(now), cron.after(now));
                    let expected = (Some(forwards[next - 1]), Some(forwards[next]));
                    assert_eq!(found, expected, "{expression} in {zone} at {:?}", cron.local(now));
                }
            }
        }
    }

    #[test]
    fn rejects_bad_input_with_the_cause() {
        for (expression, zone, cause) in [
            ("", "UTC", "found 0"),
            ("30 2 * *", "UTC", "found 4"),
            ("0 30 2 * * * 2030", "UTC", "found 7"),
            ("61 2 * * *", "UTC", "is invalid"),
            ("*/0 * * * *", "UTC", "is invalid"),
            ("\u{1b} * * * é", "UTC", "is invalid"),
            ("@reboot", "UTC", "@reboot is not supported"),
            ("0 0 30 2 *", "UTC", "never matches"),
            ("30 2 * * *", "Berlin", "\"Berlin\" is unknown"),
            ("30 2 * * *", "", "is unknown"),
            ("30 2 * * *", "Etc/Unknown", "is unknown"),
            (&"1,".repeat(300), "UTC", "at most 512 bytes"),
        ] {
            let error = Cron::new(expression, zone).unwrap_err();
            let message = error.to_string();
            assert!(error.is_invalid() && message.contains(cause), "{expression}: {message}");
            assert!(!message.contains(char::is_control), "{message:?}");
        }
    }
}
