//! Pausing a job that `lockctl cron` serves, and asking its replicas for a run.

use std::time::{Duration, SystemTime};

use clap::Args;
use jiff::Timestamp;
use leasehold::observe::RunOutcome;
use leasehold::recipes::Job;
use leasehold::{Error, ErrorKind, LockClient};
use serde_json::json;

use crate::args::positive_time;
use crate::end::{self, Failure, Result};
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

#[derive(Args, Debug)]
pub(crate) struct RequestArgs {
    /// The job's key.
    key: String,
    /// Exit as soon as a replica has started the command, without waiting for the result.
    #[arg(long)]
    no_wait: bool,
}

/// What a request asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request {
    Run,
    Retry,
}

fn timestamp(text: &str) -> std::result::Result<SystemTime, &'static str> {
    let time = text.parse::<Timestamp>().ok().and_then(|time| time.try_into().ok());
    time.ok_or("expected a date and time with an offset, such as `2027-03-29T06:00Z`")
}

/// `lockctl pause`
pub(crate) async fn pause(store: &Store, args: &PauseArgs, json: bool) -> Result<u8> {
    let (locks, key) = (store.connect_existing().await?, &args.key);
    let (job, now) = served_job(&locks, store, key).await?;
    let until = match args.length {
        Some(length) => {
            let end = now.checked_add(length).filter(|end| status::utc(*end).is_some());
            Some(end.ok_or_else(|| Failure::usage("`--for` is too long; the limit is 365 days"))?)
        }
        None => args.until,
    };
    drain(&locks, job.pause(args.reason.clone().unwrap_or_default(), until)).await?;
    if json {
        say::json(&json!({ "key": key, "paused": true, "until": until.and_then(status::utc) }));
    } else {
        let end = until.map_or_else(|| "`lockctl resume`".into(), |end| status::when(end, now));
        say::remark(&format!("paused the job `{key}` until {end}"));
    }
    Ok(0)
}

/// `lockctl resume`
pub(crate) async fn resume(store: &Store, key: &str, json: bool) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let was_paused = drain(&locks, status::job(&locks, key)?.resume()).await?;
    if json {
        say::json(&json!({ "key": key, "resumed": was_paused }));
    } else if was_paused {
        say::remark(&format!("resumed the job `{key}`"));
    }
    let problem = format!("no job `{key}` is paused in {store}; nothing was changed");
    if was_paused { Ok(0) } else { Err(Failure::new(1, problem)) }
}

/// `lockctl trigger` and `lockctl retry`
pub(crate) async fn request(
    store: &Store,
    args: &RequestArgs,
    what: Request,
    json: bool,
) -> Result<u8> {
    let (locks, key) = (store.connect_existing().await?, &args.key);
    let (job, _) = served_job(&locks, store, key).await?;
    let request = match what {
        Request::Run => drain(&locks, job.request_run()).await,
        Request::Retry => drain(&locks, job.request_retry()).await,
    };
    let request = request.map_err(refusal)?;
    say::remark(&format!("waiting for a replica to run `{key}` for {}", request.occurrence()));
    let mut run = drain(&locks, request.started()).await.map_err(|error| match error.kind() {
        ErrorKind::TimedOut => Failure::new(end::UNAVAILABLE, format!("{error:#}")),
        _ => refusal(error),
    })?;
    if run.outcome.is_none() && !args.no_wait {
        say::remark(&format!("started on {}", run.runner.as_deref().unwrap_or("a replica")));
        run = request.finished().await.map_err(refusal)?;
    }
    if json {
        say::json(&status::run_to_json(&run));
    } else {
        say::line(&status::describe(&run, SystemTime::now()));
    }
    match run.outcome {
        Some(outcome) if outcome != RunOutcome::Succeeded && !args.no_wait => {
            let error = run.error.unwrap_or_default();
            Err(Failure::new(1, format!("the job `{key}` did not succeed: {error}")))
        }
        _ => Ok(0),
    }
}

fn refusal(error: Error) -> Failure {
    if error.is_conflict() { Failure::new(1, format!("{error:#}")) } else { error.into() }
}

/// Returns the job and the store's time. A mistyped key must not seem to have worked.
async fn served_job(locks: &LockClient, store: &Store, key: &str) -> Result<(Job, SystemTime)> {
    let job = status::job(locks, key)?;
    let problem = match job.status().await? {
        Some(status) if status.schedule.is_some() => return Ok((job, status.now)),
        Some(_) => format!("the job `{key}` is not served by `lockctl cron`"),
        None => status::no_record(store, key),
    };
    Err(Failure::new(1, format!("{problem}; nothing was changed")))
}
