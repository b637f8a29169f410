//! `lockctl run` as a scheduled job, with `--once-per` or `--at-least`.

use std::time::Duration;

use clap::Args;
use leasehold::recipes::{Job, Occurrence, Run, Skipped};
use leasehold::{CancellationToken, LockClient};
use rustix::process::getpid;

use crate::duration::{positive_time, time};
use crate::end::{Failure, Result};
use crate::lock::note;
use crate::outage::Patience;
use crate::run_args::RunArgs;
use crate::say;
use crate::store::Store;
use crate::supervisor::{LIBRARY_GRACE, Supervisor};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The arguments that turn a run into a job.
#[derive(Args, Debug)]
pub(crate) struct JobArgs {
    /// Skip the command if it started less than this long ago on any host, and do not wait for a
    /// run in progress. With `--once-per`, wait for the rest of this time instead.
    #[arg(long, value_parser = time, value_name = "TIME", conflicts_with_all = ["shared", "permits", "fairness"])]
    pub(crate) at_least: Option<Duration>,
    /// Run the command once per period across all hosts, such as `1h`. Periods are aligned to UTC.
    /// The other hosts wait for the run to finish, so that one can take over if it fails.
    #[arg(long, value_parser = positive_time, value_name = "PERIOD", conflicts_with_all = ["shared", "permits", "fairness"])]
    pub(crate) once_per: Option<Duration>,
}

impl JobArgs {
    pub(crate) fn is_job(&self) -> bool {
        self.at_least.is_some() || self.once_per.is_some()
    }

    /// Returns how long a successful run is recorded. The extra day allows for differences between
    /// the hosts' clocks and timers.
    fn remember(&self) -> Option<Duration> {
        self.once_per.map(|period| period.saturating_add(DAY).min(365 * DAY))
    }
}

pub(crate) async fn run(supervisor: &Supervisor<'_>, store: &Store, args: &RunArgs) -> Result<u8> {
    let patience = Patience::start(&args.wait, args.job.remember().unwrap_or_default());
    let run = async |locks: &LockClient| {
        let job = build(locks, args, patience)?;
        let work = async |lease| match supervisor.run_command(locks, lease, &[]).await? {
            0 => Ok(0),
            // A failed run is not recorded, so another host may try again.
            code => Err(Failure::new(code, "")),
        };
        let run = async {
            match args.job.once_per {
                Some(period) => job.run(Occurrence::every(period), work).await,
                None => job.run_now(work).await,
            }
        };
        supervisor.attend(locks, run).await
    };
    let result = supervisor.with_store(store, patience, run).await;
    match result.map_err(|failure| args.wait.recode(failure))? {
        Run::Done(code) => Ok(code),
        Run::Skipped(Skipped::RunningElsewhere) => {
            Err(Failure::new(args.wait.busy_code, format!("`{}` is running elsewhere", args.key)))
        }
        Run::Skipped(why) => {
            say::remark(&format!("skipped: {}", reason(why)));
            Ok(0)
        }
    }
}

fn build(locks: &LockClient, args: &RunArgs, patience: Patience) -> Result<Job> {
    let mut job = Job::builder(locks, &*args.key)
        .at_least(args.job.at_least.unwrap_or_default())
        .note(note(&args.lock, getpid()))
        // This sets only the grace period, since the supervisor handles signals.
        .cancelled_by(CancellationToken::new(), LIBRARY_GRACE);
    if let Some(ttl) = args.lock.ttl {
        job = job.ttl(ttl);
    }
    if let Some(time) = args.job.remember() {
        job = job.remember(time);
    }
    if args.wait.time().is_some() {
        job = job.wait_at_most(patience.left());
    }
    Ok(job.build()?)
}

fn reason(why: Skipped) -> &'static str {
    match why {
        Skipped::DoneAlready => "it was done already",
        Skipped::TooSoon => "the last run began a short time ago",
        Skipped::TooOld => "its period is over",
        _ => "it is running on another host",
    }
}
