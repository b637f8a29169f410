//! `lockctl cron`: runs a command on a schedule, on one of several replicas.

mod report;

use std::path::Path;
use std::time::{Duration, SystemTime};

use clap::{Args, ValueEnum};
use jiff::tz::TimeZone;
use leasehold::memory::MemoryProvider;
use leasehold::recipes::{CatchUp, Job, JobRun, Schedule};
use leasehold::{CancellationToken, LockClient};
use rustix::process::{Signal, getpid};
use serde_json::json;
use tokio::sync::Mutex;

use self::report::{Attempt, Reporter};
use crate::args::{LockArgs, positive_time, time};
use crate::calendar::{self, DAY, Period};
use crate::end::{Failure, Result};
use crate::job::{OCCURRENCE, failure_code, give_up};
use crate::lock::note;
use crate::outage::Patience;
use crate::run_args::{CommandArgs, LeftoverArgs, Limits, SignalTo};
use crate::store::Store;
use crate::supervisor::{LIBRARY_GRACE, Supervisor};
use crate::{drain, say, signals, status};

const DEFAULT_MAX_BACKOFF: Duration = Duration::from_mins(6);

/// The longest delay. A marker must outlast it, and lasts a year at most.
const MAX_DELAY: Duration = Duration::from_secs(300 * DAY.as_secs());

/// The library's default for how long markers last. Attempts start within nine tenths of that.
const REMEMBER: Duration = Duration::from_hours(26);

#[derive(Args, Debug)]
pub(crate) struct CronArgs {
    /// The job's key, which must be the same on every replica.
    key: String,
    /// A quoted cron expression such as '30 2 * * *', or `@hourly`, `@daily` or '@every 90s'.
    ///
    /// The fields are the minute, hour, day of the month, month and weekday. With six fields, the
    /// first is the second.
    schedule: String,
    /// Catches the rest of an expression that the shell has split.
    #[arg(hide = true)]
    unquoted: Vec<String>,
    /// A further expression for the same job. Can be repeated, and coinciding times run once.
    #[arg(long, value_name = "SCHEDULE")]
    also: Vec<String>,
    /// The schedule's time zone, such as `Europe/Berlin`. Required if this host's zone would
    /// change the times. [default: UTC]
    #[arg(long, value_parser = calendar::zone, value_name = "ZONE")]
    timezone: Option<TimeZone>,
    /// How often to attempt each occurrence, across all replicas. With 1, it runs at most once.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    #[arg(default_value_t = 3)]
    attempts: u32,
    /// Make no further attempt if the command exits with this code. Can be repeated.
    #[arg(long, value_parser = failure_code, value_name = "CODE")]
    give_up_on: Vec<u8>,
    /// The delay after the first failed attempt, which doubles with each further one.
    #[arg(long, value_parser = backoff, value_name = "TIME", default_value = "10s")]
    backoff: Duration,
    /// The longest delay between two attempts. [default: 6m, or `--backoff` if that is longer]
    #[arg(long, value_parser = backoff, value_name = "TIME")]
    max_backoff: Option<Duration>,
    /// Which occurrences to run when several are due, as after an outage or a slow run.
    #[arg(long, value_enum, value_name = "WHICH", default_value = "latest")]
    catch_up: Which,
    /// Skip an occurrence that cannot start within this time. [default: 23h 24m, or for the
    /// latest occurrence until the next is due]
    #[arg(long, value_parser = start_within, value_name = "TIME")]
    start_within: Option<Duration>,
    /// Stop the command if it runs for longer than this. That counts as a failed attempt.
    #[arg(long, value_parser = positive_time, value_name = "TIME")]
    at_most: Option<Duration>,
    #[command(flatten)]
    leftovers: LeftoverArgs,
    /// Do not look for `lockctl trigger` and `lockctl retry`, which saves a read every 5 seconds.
    #[arg(long)]
    ignore_requests: bool,
    /// Print the next five scheduled times and exit, without connecting.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    lock: LockArgs,
    #[command(flatten)]
    command: CommandArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Which {
    /// Only the most recent one. A new occurrence also ends the retries of the previous one.
    Latest,
    /// Each one, in order.
    All,
}

fn backoff(text: &str) -> std::result::Result<Duration, String> {
    delay(text, Duration::from_millis(1))
}

fn start_within(text: &str) -> std::result::Result<Duration, String> {
    delay(text, Duration::from_secs(1))
}

fn delay(text: &str, min: Duration) -> std::result::Result<Duration, String> {
    let delay = Some(time(text)?).filter(|delay| (min..=MAX_DELAY).contains(delay));
    delay.ok_or_else(|| format!("the duration must be between `{min:?}` and `300d`"))
}

/// `lockctl cron`
pub(crate) async fn cron(store: &Store, args: &CronArgs, json: bool) -> Result<u8> {
    let schedule = args.schedule()?;
    // Connecting may take indefinitely, so the settings are checked against a stand-in first.
    args.job(&LockClient::new(MemoryProvider::new()), CancellationToken::new())?;
    warn_if_missing(&args.command);

    let times = std::iter::successors(schedule.after(SystemTime::now()), |at| schedule.after(*at));
    let times: Vec<_> = times.take(5).collect();
    let local = |time| status::local(time, args.timezone.as_ref().unwrap_or(&TimeZone::UTC));
    if args.dry_run {
        for time in times {
            if json {
                say::json(&json!({ "time": status::utc(time) }));
            } else {
                say::line(&local(time));
            }
        }
        return Ok(0);
    }

    let limits = Limits { is_job: true, ..args.leftovers.limits(args.at_most) };
    let supervisor = Supervisor::new(store, &args.key, &args.command, limits)?;
    let next = times.first().map_or_else(|| "never".into(), |time| local(*time));
    say::remark_later(&format!(
        "scheduling `{}` at `{schedule}` in {store}; next: {next}",
        args.key
    ));
    match supervisor.attend_service(serve(&supervisor, store, args, schedule)).await {
        Ok(()) => say::remark_later("stopped"),
        Err(failure) if !supervisor.shutdown().is_cancelled() => return Err(failure),
        Err(_) => tracing::warn!("stopped without waiting any longer for the store"),
    }

    // A stop is how this subcommand normally ends, but Ctrl-C should also end a calling script.
    let is_interrupted = signals::was_received(Signal::INT);
    Ok(if is_interrupted { signals::exit_code(Signal::INT.as_raw()) } else { 0 })
}

/// Connects, and serves the job until a signal asks this process to end.
async fn serve(
    supervisor: &Supervisor<'_>,
    store: &Store,
    args: &CronArgs,
    schedule: Schedule,
) -> Result<()> {
    let shutdown = supervisor.shutdown();
    let connect = async || store.connect_with(|client| client.observer(Reporter)).await;
    let connected = shutdown.run_until_cancelled(Patience::FOREVER.retry(connect)).await;
    let Some(locks) = &connected.transpose()? else { return Ok(()) };

    // The library blames a shutdown for any failure that follows it, so it learns of one only once
    // the command has ended.
    let stop = &CancellationToken::new();
    let running = &Mutex::new(());
    let stop_when_idle = async {
        shutdown.cancelled().await;
        let _idle = running.lock().await;
        stop.cancel();
        std::future::pending().await
    };

    let job = &args.job(locks, stop.clone())?;
    let work = |run: JobRun| async move {
        let _running = running.lock().await;
        let occurrence = run.occurrence().to_string();
        let attempt_number = run.attempt().to_string();
        let scheduled = status::utc(run.scheduled()).unwrap_or_default();
        let variables = [
            (OCCURRENCE, &*occurrence),
            ("LOCK_HELD_ATTEMPT", &*attempt_number),
            ("LOCK_HELD_SCHEDULED", &*scheduled),
            ("LOCK_HELD_REQUESTED", if run.is_requested() { "1" } else { "0" }),
        ];

        let attempt = Attempt::start(&run, args.attempts);
        let result =
            supervisor.run_job(locks, run.lease().clone(), &variables, &args.give_up_on).await;

        // A shutdown is not to blame for the exit code of a command that was not told about it.
        let is_own_failure = match &result {
            Ok(code) => args.command.signal_to == SignalTo::None && (1..128).contains(code),
            Err(failure) => failure.is_final,
        };
        let result = match result {
            Ok(0) => Ok(()),
            Ok(code) => Err(format!("exit code {code}")),
            Err(failure) if failure.is_final => {
                give_up(job, run.occurrence()).await;
                Err(format!("{failure}; to attempt it again, use `lockctl retry`"))
            }
            Err(failure) => Err(failure.message),
        };
        if supervisor.shutdown().is_cancelled() && !is_own_failure {
            stop.cancel();
        }
        attempt.end(&result, stop.is_cancelled());
        result
    };

    tokio::select! {
        biased;
        never = stop_when_idle => never,
        served = drain(locks, job.serve(schedule, work)) => Ok(served?),
    }
}

impl CronArgs {
    fn schedule(&self) -> Result<Schedule> {
        if !self.unquoted.is_empty() {
            return Err(Failure::usage(
                "the schedule must be a single argument; put it in quotes, as in '30 2 * * *'",
            ));
        }

        let is_interval = |text: &String| text.trim().starts_with("@every");
        let uses_zone = !is_interval(&self.schedule) || !self.also.iter().all(is_interval);
        if !uses_zone && self.timezone.is_some() {
            return Err(Failure::usage("`@every` ignores time zones; omit `--timezone`"));
        }

        let mut schedule = self.parse(&self.schedule)?;
        let mut expressions = (!is_interval(&self.schedule)).then(|| schedule.clone());
        for text in &self.also {
            let more = self.parse(text)?;
            if !is_interval(text) {
                expressions = expressions.into_iter().chain([more.clone()]).reduce(Schedule::or);
            }
            schedule = schedule.or(more);
        }

        if let Some(expressions) = expressions.filter(|_| self.timezone.is_none()) {
            calendar::require_same_as_utc(|shift| calendar::shifts_times(&expressions, shift))?;
        }
        Ok(schedule)
    }

    fn parse(&self, text: &str) -> Result<Schedule> {
        if let Some(interval) = text.trim().strip_prefix("@every") {
            if matches!(Period::parse(interval), Ok(Period::Fixed { is_average: true, .. })) {
                return Err(Failure::usage(
                    "months and years vary in length; use `@monthly`, `@yearly` or an expression",
                ));
            }
            let interval = delay(interval, Duration::from_secs(1)).map_err(|cause| {
                Failure::usage(format!("invalid interval after `@every`: {cause}"))
            })?;
            return Ok(Schedule::every(interval));
        }

        if text.contains("TZ=") {
            return Err(Failure::usage(
                "pass the time zone with `--timezone`, not in the schedule",
            ));
        }
        let zone = self.timezone.as_ref().and_then(TimeZone::iana_name);
        let schedule = Schedule::cron(text, zone.unwrap_or("UTC"))?;

        let fields: Vec<_> = text.split_whitespace().collect();
        if let ["*", minute, _, _, _, _] = fields[..]
            && minute != "*"
        {
            say::warn(
                "the first of six fields is the second, so the command runs up to 60 times in each \
                 matching minute; remove the first field, or write `0-59` if that is intended",
            );
        }
        Ok(schedule)
    }

    /// The supervisor enforces `--at-most` and `--grace`, so that the command gets SIGTERM first.
    fn job(&self, locks: &LockClient, shutdown: CancellationToken) -> Result<Job> {
        let max_backoff = self.max_backoff.unwrap_or(DEFAULT_MAX_BACKOFF.max(self.backoff));
        if max_backoff < self.backoff {
            return Err(Failure::usage("`--max-backoff` must be at least `--backoff`"));
        }

        let mut job = Job::builder(locks, &*self.key)
            .note(note(locks, &self.lock, getpid()))
            .cancelled_by(shutdown, LIBRARY_GRACE)
            .attempts(self.attempts)
            .allow_giving_up()
            .backoff(self.backoff, max_backoff)
            .catch_up(match self.catch_up {
                Which::Latest => CatchUp::Latest,
                Which::All => CatchUp::All,
            });

        if let Some(time) = self.start_within {
            job = job.start_within(time).remember(REMEMBER.max(time + time / 8));
        }
        if !self.ignore_requests {
            job = job.accept_requests();
        }
        if let Some(ttl) = self.lock.ttl {
            job = job.ttl(ttl);
        }

        Ok(job.build()?)
    }
}

/// Warns about a mistyped program now rather than at its first run. It may yet be installed.
fn warn_if_missing(command: &CommandArgs) {
    let (Some(program), Some(path)) = (command.command.first(), std::env::var_os("PATH")) else {
        return;
    };
    let exists = if program.as_encoded_bytes().contains(&b'/') {
        Path::new(program).is_file()
    } else {
        std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
    };
    if !exists {
        say::warn(&format!("the command `{}` was not found", program.to_string_lossy()));
    }
}
