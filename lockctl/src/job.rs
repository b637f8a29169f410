//! `lockctl run` as a scheduled job, with `--once-per`, `--occurrence` or `--at-least`.

use std::cell::Cell;
use std::error::Error as _;
use std::fmt::Display;
use std::time::Duration;

use clap::{ArgGroup, Args};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use leasehold::recipes::{Job, Occurrence, Run, Skipped};
use leasehold::{CancellationToken, Capability, Holder, LockClient};
use rustix::process::getpid;

use crate::args::{positive_time, time};
use crate::calendar::{self, DAY, Period, Unit};
use crate::end::{self, Failure, Result};
use crate::lock::note;
use crate::outage::Patience;
use crate::run_args::RunArgs;
use crate::store::Store;
use crate::supervisor::{LIBRARY_GRACE, Supervisor};
use crate::{say, text};

/// The variable that tells the command its occurrence.
pub(crate) const OCCURRENCE: &str = "LOCK_HELD_OCCURRENCE";

/// A job's lock is always exclusive, and uses the default fairness.
const CONFLICTS: [&str; 3] = ["shared", "permits", "fairness"];

// The arguments that turn a run into a job.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("named").args(["once_per", "occurrence"]).multiple(true))]
pub(crate) struct JobArgs {
    /// Run the command once per `minute`, `hour`, `day`, `week` or `month`, across all hosts.
    ///
    /// The other hosts wait for the run to finish, so that one can take over if it fails. They wait
    /// for the length of one period, and at most a day. Weeks start on Monday.
    ///
    /// A duration such as `15m` means periods of equal length, counted from 1970 in UTC. The other
    /// hosts then wait for a day longer than the period.
    #[arg(long, value_parser = Period::parse, value_name = "PERIOD")]
    #[arg(conflicts_with_all = CONFLICTS)]
    once_per: Option<Period>,
    /// The time zone for `--once-per`, such as `Europe/Berlin`. Required if this host's zone
    /// would change the periods. [default: UTC]
    #[arg(long, value_parser = calendar::zone, value_name = "ZONE", requires = "once_per")]
    timezone: Option<TimeZone>,
    /// Run the command once for this name, across all hosts. The others wait for up to a day.
    #[arg(long, value_parser = occurrence_name, value_name = "NAME")]
    #[arg(conflicts_with_all = CONFLICTS, conflicts_with_all = ["once_per", "timezone"])]
    occurrence: Option<String>,
    /// How long to remember that `--occurrence` has succeeded. [default: 32d]
    #[arg(long, value_parser = positive_time, value_name = "TIME")]
    #[arg(requires = "occurrence", conflicts_with = "once_per")]
    remember: Option<Duration>,
    /// Let no other host attempt the occurrence if the command exits with this code. Can be
    /// repeated.
    #[arg(long, value_parser = failure_code, value_name = "CODE", requires = "named")]
    give_up_on: Vec<u8>,
    /// Skip the command if it started less than this long ago on any host, and do not wait for a
    /// run in progress. With `--once-per` or `--occurrence`, wait for the rest of the time.
    ///
    /// The time is extended by 1%, up to a minute, to allow for clock drift. Choose one that is
    /// clearly shorter than the time between two scheduled runs.
    #[arg(long, value_parser = time, value_name = "TIME", conflicts_with_all = CONFLICTS)]
    at_least: Option<Duration>,
}

fn occurrence_name(text: &str) -> std::result::Result<String, String> {
    // An empty name is probably an unset variable, and would make every later run a duplicate.
    if text.trim().is_empty() || text.len() > 200 || text.contains(char::is_control) {
        return Err("expected a name of 1 to 200 bytes without control characters".into());
    }
    Ok(text.to_owned())
}

pub(crate) fn failure_code(text: &str) -> std::result::Result<u8, &'static str> {
    text.parse().ok().filter(|code| *code != 0).ok_or("expected an exit code from 1 to 255")
}

/// The occurrence that this call is for.
struct Due {
    occurrence: Occurrence,
    /// How long a success is remembered.
    remember: Duration,
    /// How long to wait for the lock and the store, unless the arguments say otherwise.
    wait: Duration,
}

impl JobArgs {
    pub(crate) fn is_job(&self) -> bool {
        self.at_least.is_some() || self.has_occurrence()
    }

    pub(crate) fn has_occurrence(&self) -> bool {
        self.once_per.is_some() || self.occurrence.is_some()
    }

    /// Returns the present occurrence. Its marker outlasts the period by a day, which allows for
    /// waiting hosts and for differences between their clocks.
    fn due(&self) -> Result<Option<Due>> {
        Ok(match self.once_per {
            None => self.occurrence.as_ref().map(|name| {
                let remember = self.remember.unwrap_or(Unit::Month.length() + DAY);
                Due { occurrence: Occurrence::named(name), remember, wait: remember.min(DAY) }
            }),
            Some(Period::Calendar(unit)) => {
                if self.timezone.is_none() {
                    let length = unit.length().as_secs();
                    calendar::require_same_as_utc(|by| by.as_secs() % length != 0)?;
                }

                let zone = self.timezone.clone().unwrap_or(TimeZone::UTC);
                let occurrence = unit.occurrence(Timestamp::now(), &zone);
                let length = unit.length();
                // After one period, the next call takes over, so waiters do not pile up.
                Some(Due { occurrence, remember: length + DAY, wait: length.min(DAY) })
            }
            Some(Period::Fixed { .. }) if self.timezone.is_some() => {
                return Err(Failure::usage(
                    "`--timezone` needs a calendar period such as `--once-per day`, not a duration",
                ));
            }
            Some(Period::Fixed { length, is_average }) => {
                if is_average {
                    say::warn(
                        "`--once-per` counts a month as 30.44 days and a year as 365.25, so some \
                         scheduled runs will be skipped; use `--once-per month`, even for a \
                         quarterly or yearly schedule",
                    );
                }

                let remember = length.saturating_add(DAY).min(365 * DAY);
                Some(Due { occurrence: Occurrence::every(length), remember, wait: remember })
            }
        })
    }
}

pub(crate) async fn run(supervisor: &Supervisor<'_>, store: &Store, args: &RunArgs) -> Result<u8> {
    // This comes first, because the period may end while the store is unavailable.
    let due = args.job.due()?;
    let patience = Patience::start(&args.wait, due.as_ref().map_or(Duration::ZERO, |due| due.wait));
    let name = due.as_ref().map(|due| due.occurrence.to_string());
    let variables = Vec::from_iter(name.as_deref().map(|name| (OCCURRENCE, name)));
    let exit_code = Cell::new(None);
    let is_etcd = Cell::new(false);

    let run_on_store = async |locks: &LockClient| {
        is_etcd.set(locks.info().name() == "etcd");
        let job = build(locks, args, due.as_ref(), patience)?;
        let work = async |lease| {
            let result = supervisor.run_job(locks, lease, &variables, &args.job.give_up_on).await;
            let code = match (result, &due) {
                (Err(mut failure), Some(Due { occurrence, .. })) if failure.is_final => {
                    if give_up(&job, occurrence).await {
                        failure.message += &format!("; {}", way_out(locks, args, occurrence).await);
                    }
                    return Err(failure);
                }
                (result, _) => result?,
            };
            exit_code.set(Some(code));
            // A failed run gets no marker, so another host may try again.
            if code == 0 { Ok(()) } else { Err(Failure::new(code, "")) }
        };

        let run_job = async {
            let Some(due) = &due else { return job.run_now(work).await };
            match job.run_detailed(due.occurrence.clone(), work).await? {
                Run::Skipped(Skipped::GaveUp) => {
                    let message = format!(
                        "`{}` has failed for {}: its command exited with a code of \
                         `--give-up-on`, or left background processes that had to be ended (see \
                         `--kill-leftovers` and `--close`); {}",
                        args.key,
                        due.occurrence,
                        way_out(locks, args, &due.occurrence).await
                    );
                    Err(Failure::new(end::LOST, message))
                }
                Run::Skipped(why) => Ok(Run::Skipped(why)),
                Run::Done(finished) => {
                    if let Err(error) = &finished.recorded {
                        warn_unrecorded(error.source().unwrap_or(error));
                    }
                    Ok(Run::Done(finished.held?))
                }
            }
        };
        supervisor.attend(locks, run_job).await
    };
    let result = supervisor.with_store(store, patience, run_on_store).await;

    // What happens to the store after the command has ended does not change the exit code.
    match (result, exit_code.get()) {
        (_, Some(code @ 1..)) => Ok(code),
        (Ok(Run::Done(())), _) => Ok(0),
        (Ok(Run::Skipped(Skipped::TooSoon)), _) if is_etcd.get() => {
            say::remark(&format!(
                "skipped: the {} gap after the last run of `{}` has not ended; etcd restarts it \
                 whenever it elects a leader, so use `--once-per` for work that must not be late",
                say::brief(args.job.at_least.unwrap_or_default()),
                args.key
            ));
            Ok(0)
        }
        (Ok(Run::Skipped(why)), _) => skip(args, name.as_deref(), why),
        (Err(failure), Some(0)) if failure.code != end::LOST => {
            warn_unrecorded(failure);
            Ok(0)
        }
        (Err(failure), _) => Err(args.wait.recode(failure)),
    }
}

fn build(locks: &LockClient, args: &RunArgs, due: Option<&Due>, patience: Patience) -> Result<Job> {
    let mut job = Job::builder(locks, &*args.key)
        .at_least(args.job.at_least.unwrap_or_default())
        .wait_at_most(patience.left())
        .allow_giving_up()
        .note(note(locks, &args.lock, getpid()))
        // This sets only the grace period, since the supervisor handles signals.
        .cancelled_by(CancellationToken::new(), LIBRARY_GRACE);

    if let Some(ttl) = args.lock.ttl {
        job = job.ttl(ttl);
    }
    if let Some(due) = due {
        job = job.remember(due.remember);
    }
    if locks.require([Capability::Fencing, Capability::Values]).is_ok() {
        job = job.record_runs();
    }
    Ok(job.build()?)
}

/// Keeps every host from attempting an occurrence again, and returns whether that has worked.
pub(crate) async fn give_up(job: &Job, occurrence: &Occurrence) -> bool {
    let Err(error) = job.give_up(occurrence).await else { return true };
    tracing::warn!("failed to mark {occurrence} as failed, so it may run again: {error:#}");
    false
}

/// Says how to allow another attempt of an occurrence that was given up.
async fn way_out(locks: &LockClient, args: &RunArgs, occurrence: &Occurrence) -> String {
    let key = format!("{}/fail/{occurrence}", args.key);
    let found = locks.inspect(&*key).await.ok();
    let token = found.as_ref().and_then(|found| found.holder()).and_then(Holder::fencing);

    let for_terminal = true;
    let key = text::quote_key(&key, for_terminal);
    let remedy = match token.filter(|_| locks.capabilities().has(Capability::Revoke)) {
        Some(token) => {
            format!("run `lockctl release {key} --force --fencing-token {token}` on this store")
        }
        None => format!("free the key {key}, or use another name with `--occurrence`"),
    };
    format!("no host repeats this occurrence by itself; to allow another attempt, {remedy}")
}

fn warn_unrecorded(cause: impl Display) {
    say::warn(&format!(
        "the command succeeded, but that was not recorded, so it may run again: {cause:#}"
    ));
}

/// Reports a command that was not started. That is an error unless it was not needed.
fn skip(args: &RunArgs, occurrence: Option<&str>, why: Skipped) -> Result<u8> {
    let key = &args.key;
    let occurrence = occurrence.unwrap_or_default();
    let busy = |message: String| Err(Failure::new(args.wait.busy_code, message));

    let remark = match why {
        Skipped::DoneAlready => format!("skipped: `{key}` was done already for {occurrence}"),
        Skipped::TooSoon => format!(
            "skipped: the last run of `{key}` began less than {} ago, plus 1% (at most a minute) \
             for clock drift",
            say::brief(args.job.at_least.unwrap_or_default())
        ),
        Skipped::TooOld => {
            return busy(format!("`{key}` waited too long to still run for {occurrence}"));
        }
        _ => return busy(format!("`{key}` is running elsewhere")),
    };
    say::remark(&remark);
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(period: &str) -> Due {
        let once_per = Some(Period::parse(period).unwrap());
        let args = JobArgs {
            once_per,
            timezone: None,
            occurrence: None,
            remember: None,
            give_up_on: Vec::new(),
            at_least: None,
        };
        args.due().unwrap().unwrap()
    }

    #[test]
    fn waiters_for_a_calendar_period_give_up_when_the_next_call_is_due() {
        let waits = ["minute", "hour", "day", "month"].map(|period| due(period).wait.as_secs());
        assert_eq!(waits, [60, 3_600, 86_400, 86_400]);
        assert_eq!(due("1m").wait, DAY + Duration::from_secs(60));
    }
}
