//! `lockctl trigger` and `lockctl retry`: asking the replicas of `lockctl cron` for a run.

use std::time::{Duration, SystemTime};

use clap::Args;
use leasehold::observe::RunOutcome;
use leasehold::recipes::{JobRequest, JobStatus, RunRecord};
use leasehold::{Error, ErrorKind, LockClient};
use rustix::process::Signal;
use serde_json::json;

use crate::control::recorded_job;
use crate::end::{self, Failure, Result};
use crate::signals::{self, Signals, until_signal};
use crate::store::Store;
use crate::{drain, say, status};

/// How long to wait for a run that can no longer be withdrawn, in order to say where it is.
const START_WAIT: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub(crate) struct RequestArgs {
    /// The job's key.
    key: String,
    /// Exit as soon as a replica has started the command, without waiting for the result.
    #[arg(long)]
    no_wait: bool,
    /// Withdraw the job's pending request instead of making one. Exits with 1 if there is none.
    #[arg(long, conflicts_with = "no_wait")]
    withdraw: bool,
}

#[derive(Args, Debug)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    pub(crate) request: RequestArgs,
    /// The failed occurrence, as `history` shows it. [default: the latest]
    #[arg(long, value_name = "NAME", conflicts_with = "withdraw")]
    pub(crate) occurrence: Option<String>,
}

/// What a request asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wanted<'a> {
    Run,
    /// Another attempt of this occurrence, or else of the latest.
    Retry(Option<&'a str>),
}

/// `lockctl trigger` and `lockctl retry`
pub(crate) async fn request(
    store: &Store,
    args: &RequestArgs,
    wanted: Wanted<'_>,
    json: bool,
) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let key = &args.key;
    if args.withdraw {
        return drain(&locks, withdraw_pending(&locks, store, key, json)).await;
    }

    let run = drain(&locks, ask_and_wait(&locks, store, args, wanted)).await?;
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

async fn ask_and_wait(
    locks: &LockClient,
    store: &Store,
    args: &RequestArgs,
    wanted: Wanted<'_>,
) -> Result<RunRecord> {
    let key = &args.key;
    let (job, before) = recorded_job(locks, store, key).await?;
    let obstacle = obstacle(locks, key, &before).await;

    // From here on, a signal must not end this process and leave the request behind.
    let mut signals = Signals::new()?;

    // The first signal lets the request complete, so that it can be withdrawn below. Only a second
    // signal abandons it.
    let ask = async {
        match wanted {
            Wanted::Run => job.request_run().await,
            Wanted::Retry(None) => job.request_retry().await,
            Wanted::Retry(Some(name)) => job.request_retry_of(name).await,
        }
    };
    let mut ask = std::pin::pin!(ask);
    let (request, early_signal) = match until_signal(&mut signals, ask.as_mut()).await {
        Ok(request) => (request, None),
        Err(signal) => (until_signal(&mut signals, ask).await.map_err(abandoned)?, Some(signal)),
    };
    let request = request.map_err(|error| {
        let has_choices = error.is_conflict() && matches!(wanted, Wanted::Retry(None));
        let mut failure = refusal(error);
        if has_choices && before.failed > 0 {
            failure.message += "; choose an occurrence with `--occurrence`";
        }
        failure
    })?;

    say::remark(&format!("waiting for a replica to run `{key}` for {}", request.occurrence()));
    if let Some(obstacle) = obstacle {
        say::remark(&obstacle);
    }

    // Until a replica starts the run, a signal withdraws the request.
    let started = match early_signal {
        Some(signal) => Err(signal),
        None => until_signal(&mut signals, request.started()).await,
    };
    let run = match started {
        Ok(run) => run.map_err(failed_wait)?,
        Err(signal) => {
            let outcome = until_signal(&mut signals, withdraw(&request)).await;
            let (Ok(message) | Err(message)) = outcome.map_err(abandoned)?;
            return Err(stopped(signal, message));
        }
    };
    if run.outcome.is_some() || args.no_wait {
        return Ok(run);
    }

    let runner = run.runner.as_deref().unwrap_or("a replica");
    say::remark(&format!("started on {runner}"));
    match until_signal(&mut signals, request.finished()).await {
        Ok(run) => run.map_err(failed_wait),
        Err(signal) => {
            Err(stopped(signal, format!("stopped waiting, but {runner} continues the run")))
        }
    }
}

/// Says what a request has to wait for, if the job is busy.
async fn obstacle(locks: &LockClient, key: &str, status: &JobStatus) -> Option<String> {
    if let Some(run) = &status.running {
        return Some(format!("it follows the run that {}", status::describe(run, status.now)));
    }
    let holder = say::name(locks.inspect(key).await.ok()?.holder()?);
    Some(format!("the job's lock is held by {holder}"))
}

/// Withdraws a request, and says what became of it. That is an error unless this withdrew it.
async fn withdraw(request: &JobRequest) -> std::result::Result<String, String> {
    let occurrence = request.occurrence();
    match request.withdraw().await {
        Ok(true) => Ok(format!("withdrew the request for {occurrence}, so it will not run")),
        Ok(false) => match tokio::time::timeout(START_WAIT, request.started()).await {
            Ok(Ok(run)) => {
                let run = status::describe(&run, SystemTime::now());
                Err(format!("too late to withdraw the request: its run {run}"))
            }
            Ok(Err(error)) => Err(format!("{error:#}")),
            Err(_) => Err("too late to withdraw the request: a replica has taken it up".into()),
        },
        Err(error) => {
            Err(format!("failed to withdraw the request, so it may still run: {error:#}"))
        }
    }
}

/// `--withdraw`
async fn withdraw_pending(locks: &LockClient, store: &Store, key: &str, json: bool) -> Result<u8> {
    let (job, _) = recorded_job(locks, store, key).await?;
    let Some(request) = job.pending_request().await? else {
        let problem = format!("the job `{key}` has no pending request; nothing was changed");
        return Err(Failure::new(1, problem));
    };
    let message = withdraw(&request).await.map_err(|problem| Failure::new(1, problem))?;
    if json {
        say::json(&json!({ "key": key, "withdrawn": request.occurrence() }));
    } else {
        say::remark(&message);
    }
    Ok(0)
}

fn stopped(signal: Signal, message: String) -> Failure {
    Failure::new(signals::exit_code(signal.as_raw()), message)
}

/// Returns the failure for a second signal, which does not wait for the store.
fn abandoned(signal: Signal) -> Failure {
    stopped(signal, "the request may still be carried out; check `lockctl status`".into())
}

fn refusal(error: Error) -> Failure {
    if error.is_conflict() { Failure::new(1, format!("{error:#}")) } else { error.into() }
}

/// Returns the failure for a wait, which times out if no replica takes up the request.
fn failed_wait(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::TimedOut => {
            let advice = "`lockctl cron` accepts requests unless it has `--ignore-requests`";
            Failure::new(end::UNAVAILABLE, format!("{error:#}; {advice}"))
        }
        ErrorKind::Conflict => refusal(error),
        _ => {
            let mut failure = Failure::from(error);
            failure.message += "; the run may still take place, so check `lockctl status`";
            failure
        }
    }
}
