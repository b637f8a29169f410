//! Pausing and resuming a job that `lockctl cron` serves.

use std::time::{Duration, SystemTime};

use clap::Args;
use jiff::Timestamp;
use leasehold::LockClient;
use leasehold::recipes::{Job, JobPause, JobStatus};
use serde_json::json;

use crate::args::positive_time;
use crate::end::{Failure, Result};
use crate::store::Store;
use crate::{drain, say, status};

#[derive(Args, Debug)]
pub(crate) struct PauseArgs {
    /// The job's key.
    key: String,
    /// Why the job is paused, as shown by `status`.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// End the pause after this long, such as `2h`.
    #[arg(long = "for", value_parser = positive_time, value_name = "TIME")]
    length: Option<Duration>,
    /// End the pause at this time, such as `2027-03-29T06:00+02:00`.
    #[arg(long, value_parser = timestamp, value_name = "DATE", conflicts_with = "length")]
    until: Option<SystemTime>,
}

fn timestamp(text: &str) -> std::result::Result<SystemTime, &'static str> {
    let time = text.parse::<Timestamp>().ok().and_then(|time| time.try_into().ok());
    time.ok_or("expected a date and time with an offset, such as `2027-03-29T06:00Z`")
}

/// `lockctl pause`
pub(crate) async fn pause(store: &Store, args: &PauseArgs, json: bool) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let key = &args.key;
    let (job, before) = recorded_job(&locks, store, key).await?;

    // A record with neither a schedule nor a run is accepted: a reset leaves it like that until a
    // replica reads it.
    if before.schedule.is_none() && before.last.is_some() {
        let problem = format!(
            "the job `{key}` has no schedule on record, so it is probably not served by \
             `lockctl cron`; nothing was changed"
        );
        return Err(Failure::new(1, problem));
    }

    let now = before.now;
    let until = match args.length {
        Some(length) => {
            let end = now.checked_add(length).filter(|end| status::utc(*end).is_some());
            Some(end.ok_or_else(|| Failure::usage("`--for` is too long; the limit is 365 days"))?)
        }
        None => args.until,
    };
    drain(&locks, job.pause(args.reason.clone().unwrap_or_default(), until)).await?;

    if json {
        let until = until.and_then(status::utc);
        let replaced = before.pause.as_ref().map(status::pause_to_json);
        say::json(&json!({ "key": key, "paused": true, "until": until, "replaced": replaced }));
    } else {
        say::remark(&format!("paused the job `{key}` until {}", end_of_pause(until, now)));
    }

    if let Some(old) = &before.pause {
        say::warn(&format!("this replaces the pause {}", describe(old, now)));
    }
    if let Some(request) = &before.request {
        say::warn(&format!(
            "a pause does not stop the pending request for {}; use `lockctl trigger --withdraw`",
            request.occurrence
        ));
    }
    Ok(0)
}

/// `lockctl resume`
pub(crate) async fn resume(store: &Store, key: &str, json: bool) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let job = status::job(&locks, key)?;

    // A pause can be ended even if the job's record is missing or damaged.
    let before = job.status().await.ok().flatten();
    let was_paused = drain(&locks, job.resume()).await?;

    let ended = before.filter(|_| was_paused).and_then(|status| Some((status.pause?, status.now)));
    if json {
        say::json(&json!({ "key": key, "resumed": was_paused }));
    } else if was_paused {
        say::remark(&format!("resumed the job `{key}`"));
    }
    if let Some((pause, now)) = ended {
        say::remark(&format!("this ends the pause {}", describe(&pause, now)));
    }

    let problem = format!("no job `{key}` is paused in {store}; nothing was changed");
    if was_paused { Ok(0) } else { Err(Failure::new(1, problem)) }
}

/// Describes a pause in words that follow "the pause".
fn describe(pause: &JobPause, now: SystemTime) -> String {
    let since = status::when(pause.since, now);
    let period = format!("from {since} until {}", end_of_pause(pause.until, now));
    if pause.reason.is_empty() { period } else { format!("{period}: {}", pause.reason) }
}

fn end_of_pause(until: Option<SystemTime>, now: SystemTime) -> String {
    until.map_or_else(|| "`lockctl resume`".into(), |end| status::when(end, now))
}

/// Returns the job and its status. A mistyped key must not seem to have worked.
pub(crate) async fn recorded_job(
    locks: &LockClient,
    store: &Store,
    key: &str,
) -> Result<(Job, JobStatus)> {
    let job = status::job(locks, key)?;
    let Some(status) = job.status().await? else {
        let problem = status::no_record(store, key);
        return Err(Failure::new(1, format!("{problem}; nothing was changed")));
    };
    Ok((job, status))
}
