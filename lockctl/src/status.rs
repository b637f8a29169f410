//! Showing and resetting a job's record and its history.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use leasehold::observe::RunOutcome;
use leasehold::recipes::{Job, JobPause, JobStatus, RunRecord};
use leasehold::{Capability, ErrorKind, Holder, LockClient};
use serde_json::{Value, json};

use crate::args::{positive_time, time};
use crate::end::{Failure, Result};
use crate::store::Store;
use crate::{drain, say, table, text};

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// The job's key.
    key: String,
    /// Exit with 1 if a job run by `lockctl cron` is overdue by more than this, such as `15m`.
    ///
    /// A job is overdue from the first scheduled time since its last success, except while a first
    /// attempt is running and the next time has not come yet.
    #[arg(long, value_parser = time, value_name = "TIME")]
    max_overdue: Option<Duration>,
    /// Exit with 1 unless the job has succeeded within this time, such as `26h`, or is paused.
    #[arg(long, value_parser = positive_time, value_name = "TIME")]
    max_age: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct ResetArgs {
    /// The job's key.
    key: String,
    /// Overwrite the key's value even if it is not a job's record, or comes from a newer version.
    #[arg(long)]
    force: bool,
}

/// What the store knows about a job.
struct Findings {
    status: Option<JobStatus>,
    /// The only sign of a command that `lockctl run` is running, since it records just the end.
    holder: Option<Holder>,
    /// The time left of `--at-least`.
    pause: Option<Duration>,
    /// Whether the last run's occurrence has failed for good.
    is_given_up: bool,
}

/// `lockctl status`
pub(crate) async fn status(store: &Store, args: &StatusArgs, json: bool) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let key = &args.key;
    let status = job(&locks, key)?.status().await?;
    let holder_of = async |key: &str| match locks.inspect(key).await {
        Err(error) if error.is_unsupported() => Ok(None),
        found => found.map(|found| found.holder().cloned()),
    };
    let holder = holder_of(key).await?;
    let pause = match holder {
        None => holder_of(&format!("{key}/pause")).await?.as_ref().and_then(Holder::remaining),
        Some(_) => None,
    };

    let last = status.as_ref().and_then(|status| status.last.as_ref());
    let failed = last.filter(|run| run.outcome != Some(RunOutcome::Succeeded));
    let is_given_up = match failed.and_then(|run| run.occurrence.as_ref()) {
        // An ACL may predate this key.
        Some(name) => holder_of(&format!("{key}/fail/{name}")).await.is_ok_and(|it| it.is_some()),
        None => false,
    };

    let problem = match &status {
        Some(status) => check(status, args).map(|problem| format!("the job `{key}` {problem}")),
        None => Some(no_record(store, key)),
    };
    let findings = Findings { status, holder, pause, is_given_up };

    if json {
        say::json(&findings.to_json(store, key, problem.as_deref()));
    } else {
        for (label, text) in findings.rows() {
            say::line(&format!("{label:14}{text}"));
        }
    }

    problem.map_or(Ok(0), |problem| Err(Failure::new(1, problem)))
}

/// `lockctl history`
pub(crate) async fn history(store: &Store, key: &str, json: bool) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let status = job(&locks, key)?.status().await?;
    let status = status.ok_or_else(|| Failure::new(1, no_record(store, key)))?;

    let runs = status.running.iter().chain(&status.history);
    if json {
        runs.for_each(|run| say::json(&run_to_json(run)));
        return Ok(0);
    }

    let row = |run: &RunRecord| {
        let started = run.started.unwrap_or(status.now);
        let took = run.ended.unwrap_or(status.now).duration_since(started);
        let cells = [
            run.started.map(|time| local(time, &TimeZone::system())),
            run.started.and(took.ok()).map(say::brief),
            Some(run.outcome.map_or("running", RunOutcome::name).to_owned()),
            run.occurrence.clone(),
            Some(run.attempt.to_string()),
            run.runner.clone(),
            run.error.clone(),
        ];
        cells.map(|cell| text::escape(&cell.unwrap_or_else(|| "-".into()))).to_vec()
    };

    let headings = ["STARTED", "TOOK", "OUTCOME", "OCCURRENCE", "ATTEMPT", "REPLICA", "ERROR"];
    table::print(&headings, &runs.map(row).collect::<Vec<_>>());
    Ok(0)
}

/// `lockctl reset`
pub(crate) async fn reset(store: &Store, args: &ResetArgs, json: bool) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let key = &args.key;
    let job = job(&locks, key)?;
    if locks.value(key).await?.bytes().is_none() {
        return Err(Failure::new(1, format!("{}; nothing was changed", no_record(store, key))));
    }

    let before = match job.status().await {
        Ok(status) => status,
        Err(error) => match error.kind() {
            ErrorKind::Corrupt => None,
            ErrorKind::Foreign | ErrorKind::Unsupported if args.force => None,
            // The value may be an application's checkpoint, under a mistyped key.
            ErrorKind::Foreign | ErrorKind::Unsupported => {
                let message = format!(
                    "the value of `{key}` is not a job's record that this version can read; add \
                     `--force` to overwrite it"
                );
                return Err(Failure { message, ..error.into() });
            }
            _ => return Err(error.into()),
        },
    };
    drain(&locks, job.reset()).await?;

    if json {
        say::json(&json!({ "key": key, "reset": true }));
    } else {
        say::remark(&format!("reset the record of the job `{key}` in {store}"));
    }
    match &before {
        Some(status) => report_reset(status),
        None => say::remark("it replaces a value that could not be read as a job's record"),
    }
    Ok(0)
}

/// Says what a reset has discarded, and what it has not.
fn report_reset(before: &JobStatus) {
    let attempts = before.history.len();
    say::remark(&format!("discarded the counts ({}) and a history of {attempts}", counts(before)));
    if let Some(time) = before.retry_at {
        say::warn(&format!("cancelled the retry at {}", when(time, before.now)));
    }
    if let Some(request) = &before.request {
        say::warn(&format!("cancelled the request for {}", request.occurrence));
    }
    if before.pause.is_some() {
        say::remark("the job is still paused");
    }
}

fn counts(status: &JobStatus) -> String {
    let JobStatus { succeeded, failed, missed, paused, .. } = status;
    let mut counts = format!("{succeeded} succeeded, {failed} failed, {missed} missed");
    if *paused > 0 {
        let _ = write!(counts, ", {paused} paused");
    }
    counts
}

pub(crate) fn job(locks: &LockClient, key: &str) -> Result<Job> {
    locks.require([Capability::Values])?;
    Ok(Job::builder(locks, key).build()?)
}

pub(crate) fn no_record(store: &Store, key: &str) -> String {
    format!("no job `{key}` is recorded in {store}")
}

/// Returns how the job fails the checks that the arguments ask for, if it does.
fn check(status: &JobStatus, args: &StatusArgs) -> Option<String> {
    if let Some(limit) = args.max_overdue {
        if status.schedule.is_none() {
            return Some("has no recorded schedule to be checked against; use `--max-age`".into());
        }
        if let Some(late) = status.overdue().filter(|late| *late > limit) {
            return Some(format!("is overdue by {}", say::brief(late)));
        }
    }

    let limit = args.max_age.filter(|_| status.pause.is_none())?;
    let Some(ended) = status.last_success.as_ref().and_then(|run| run.ended) else {
        return Some("has no recorded success".into());
    };
    let age = status.now.duration_since(ended).ok().filter(|age| *age > limit)?;
    Some(format!("last succeeded {} ago", say::brief(age)))
}

impl Findings {
    fn rows(&self) -> Vec<(&'static str, String)> {
        let holder = self.holder.as_ref().map(say::name);
        let Some(status) = &self.status else {
            return Vec::from_iter(holder.map(|holder| ("lock held by", holder)));
        };

        let when = |time| when(time, status.now);
        let run = |run: &RunRecord| describe(run, status.now);
        let next = match (status.next, self.pause) {
            (Some(next), _) => when(next),
            (None, Some(pause)) => format!("not before {}", when(status.now + pause)),
            (None, None) if status.last.is_none() && status.schedule.is_none() => {
                "unknown until `lockctl cron` notices the reset".to_owned()
            }
            (None, None) => "not scheduled by `lockctl cron`".to_owned(),
        };
        let request = status.request.as_ref().map(|request| {
            let made = when(request.since);
            format!("for {}, made {made}", request.occurrence)
        });
        let pause = status.pause.as_ref();
        let given_up = self.is_given_up.then(|| "none, because the occurrence was given up".into());

        let rows = [
            ("schedule", status.schedule.clone()),
            ("paused since", pause.map(|pause| when(pause.since))),
            ("paused until", pause.map(|pause| pause.until.map_or_else(|| "resumed".into(), when))),
            ("reason", pause.map(|pause| pause.reason.clone()).filter(|text| !text.is_empty())),
            ("running", status.running.as_ref().map(run)),
            ("lock held by", holder.filter(|_| status.running.is_none())),
            ("request", request),
            ("last run", Some(status.last.as_ref().map_or_else(|| "none".into(), run))),
            ("error", status.last.as_ref().and_then(|last| last.error.clone())),
            ("last success", Some(status.last_success.as_ref().map_or_else(|| "none".into(), run))),
            ("retry", status.retry_at.map(when).or(given_up)),
            ("next", Some(next)),
            ("overdue by", status.overdue().map(say::brief)),
            ("occurrences", status.schedule.as_ref().map(|_| counts(status))),
        ];
        rows.into_iter().filter_map(|(label, text)| Some((label, text?))).collect()
    }

    fn to_json(&self, store: &Store, key: &str, problem: Option<&str>) -> Value {
        let status = self.status.as_ref();
        let holder = self.holder.as_ref().map(|holder| holder.metadata().as_bytes());
        let served = status.filter(|status| status.schedule.is_some());

        json!({
            "store": store.location(),
            "key": key,
            "problem": problem,
            "schedule": status.and_then(|status| status.schedule.as_ref()),
            "holder": holder.map(String::from_utf8_lossy),
            "running": status.and_then(|status| status.running.as_ref()).map(run_to_json),
            "last": status.and_then(|status| status.last.as_ref()).map(run_to_json),
            "last_success": status.and_then(|status| status.last_success.as_ref()).map(run_to_json),
            "retry_at": status.and_then(|status| utc(status.retry_at?)),
            "given_up": self.is_given_up,
            "next": status.and_then(|status| utc(status.next?)),
            "paused_for_s": self.pause.map(|pause| pause.as_secs_f64()),
            "overdue_s": status.and_then(JobStatus::overdue).map(|late| late.as_secs_f64()),
            "succeeded": served.map(|status| status.succeeded),
            "failed": served.map(|status| status.failed),
            "missed": served.map(|status| status.missed),
            "paused": served.map(|status| status.paused),
            "pause": status.and_then(|status| status.pause.as_ref()).map(pause_to_json),
            "request": status.and_then(|status| status.request.as_ref()).map(|request| json!({
                "occurrence": request.occurrence,
                "since": utc(request.since),
            })),
        })
    }
}

pub(crate) fn pause_to_json(pause: &JobPause) -> Value {
    json!({ "reason": pause.reason, "since": utc(pause.since), "until": pause.until.and_then(utc) })
}

pub(crate) fn run_to_json(run: &RunRecord) -> Value {
    json!({
        "occurrence": run.occurrence,
        "attempt": run.attempt,
        "runner": run.runner,
        "started": run.started.and_then(utc),
        "ended": run.ended.and_then(utc),
        "outcome": run.outcome.map(RunOutcome::name),
        "error": run.error,
    })
}

pub(crate) fn describe(run: &RunRecord, now: SystemTime) -> String {
    let mut text = run.outcome.map_or("started", RunOutcome::name).to_owned();
    if let Some(time) = run.ended.or(run.started) {
        let _ = write!(text, " {}", when(time, now));
    }
    if let (Some(started), Some(ended)) = (run.started, run.ended)
        && let Ok(took) = ended.duration_since(started)
    {
        let _ = write!(text, " after {}", say::brief(took));
    }
    if let Some(runner) = &run.runner {
        let _ = write!(text, " on {runner}");
    }
    if let Some(occurrence) = &run.occurrence {
        let _ = write!(text, ", for {occurrence}");
    }
    if run.attempt > 1 {
        let _ = write!(text, ", attempt {}", run.attempt);
    }
    text
}

/// Formats a time in the reader's zone, and relative to `now`.
pub(crate) fn when(time: SystemTime, now: SystemTime) -> String {
    let local = local(time, &TimeZone::system());
    match time.duration_since(now) {
        Ok(left) => format!("{local} (in {})", say::brief(left)),
        Err(past) => format!("{local} ({} ago)", say::brief(past.duration())),
    }
}

/// Formats a time as in `2027-03-29 02:30:00 CEST`.
pub(crate) fn local(time: SystemTime, zone: &TimeZone) -> String {
    let Ok(time) = Timestamp::try_from(time) else { return "an invalid time".into() };
    time.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
}

/// Formats a time for JSON. It has whole seconds, because `jq` cannot parse fractions.
pub(crate) fn utc(time: SystemTime) -> Option<String> {
    Some(format!("{:.0}", Timestamp::try_from(time).ok()?))
}
