//! Runs a command while a lock is held.

use std::cell::Cell;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io::ErrorKind as Io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use leasehold::recipes::{Job, Occurrence, Run, Skipped};
use leasehold::{Acquire, CancellationToken, Lease, LockClient};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::{Mutex, mpsc};

use crate::end::{self, Failure, Result};
use crate::group::{Group, exit_code};
use crate::lock::{describe, note};
use crate::run_args::{CommandArgs, LeadArgs, RunArgs};
use crate::say;
use crate::signals::{Interrupt, Signals, ends, is_passed_on, stop_waiting};

/// How long a command may take to end, if nothing else limits it.
const GRACE: Duration = Duration::from_secs(10);

/// How long what a command has left behind may go on by itself.
const SETTLES: Duration = Duration::from_millis(500);

/// Longer than the rest of any lease, which limits it then.
const AS_LONG_AS_HELD: Duration = Duration::from_secs(24 * 60 * 60);

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The pause before a candidate asks a store again that does not answer.
const PAUSE: Duration = Duration::from_secs(1);

/// `lockctl run`
pub(crate) async fn run(locks: &LockClient, args: RunArgs) -> Result<u8> {
    let task = Task::new(locks, &args.key, &args.command, args.at_most)?;
    if args.at_least.is_none() && args.once_per.is_none() {
        let acquire = describe(locks, &args.key, &args.lock, &args.wait)?;
        return task.heed(task.run(acquire)).await.map_err(|failure| args.wait.recode(failure));
    }
    let mut job = Job::builder(locks, &*args.key).at_least(args.at_least.unwrap_or_default());
    job = job.note(note(&args.lock, getpid())).cancelled_by(CancellationToken::new(), task.grace());
    if let Some(ttl) = args.lock.ttl {
        job = job.ttl(ttl);
    }
    if let Some(period) = args.once_per {
        // Clocks and timers of the hosts may differ.
        job = job.remember((period + DAY).min(365 * DAY));
    }
    if let Some(wait) = args.wait.time() {
        job = job.wait_at_most(wait);
    }
    let job = job.build()?;
    let work = async |lease| match task.work(lease).await? {
        0 => Ok(0),
        // Somebody else may try this one again.
        code => Err(Failure::new(code, "")),
    };
    let done = async {
        match args.once_per {
            Some(period) => job.run(Occurrence::every(period), work).await,
            None => job.run_now(work).await,
        }
    };
    match task.heed(done).await.map_err(|failure| args.wait.recode(failure))? {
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

fn reason(why: Skipped) -> &'static str {
    match why {
        Skipped::DoneAlready => "it was done already",
        Skipped::TooSoon => "the last run began a short time ago",
        Skipped::TooOld => "its period is over",
        _ => "another host is at work",
    }
}

/// `lockctl lead`
pub(crate) async fn lead(locks: &LockClient, args: LeadArgs) -> Result<u8> {
    let task = Task::new(locks, &args.key, &args.command, None)?;
    loop {
        let mut acquire =
            locks.lock(&*args.key).wait_forever().metadata(note(&args.lock, getpid()));
        if let Some(ttl) = args.lock.ttl {
            acquire = acquire.ttl(ttl);
        }
        let failure = match task.heed(task.run(acquire)).await {
            Err(failure) if [end::LOST, end::UNAVAILABLE].contains(&failure.code) => failure,
            result => return result,
        };
        if task.ended_by.get().is_some() {
            return Err(failure);
        }
        say::note(&format!("{failure}; trying to lead again"));
        task.has_started.set(false);
        task.heed(async {
            tokio::time::sleep(PAUSE).await;
            Ok(())
        })
        .await?;
    }
}

/// A command, and the signals that it gets.
struct Task<'a> {
    locks: &'a LockClient,
    key: &'a str,
    command: &'a CommandArgs,
    at_most: Option<Duration>,
    /// The last signal that asks this process to end.
    ended_by: Cell<Option<Signal>>,
    has_started: Cell<bool>,
    signals: Mutex<Signals>,
    pass_on: mpsc::UnboundedSender<Signal>,
    passed_on: Mutex<mpsc::UnboundedReceiver<Signal>>,
}

impl<'a> Task<'a> {
    fn new(
        locks: &'a LockClient,
        key: &'a str,
        command: &'a CommandArgs,
        at_most: Option<Duration>,
    ) -> Result<Self> {
        let signals = Signals::new()
            .map_err(|error| Failure::new(71, format!("cannot listen to signals: {error}")))?;
        let (pass_on, passed_on) = mpsc::unbounded_channel();
        Ok(Self {
            locks,
            key,
            command,
            at_most,
            ended_by: Cell::new(None),
            has_started: Cell::new(false),
            signals: Mutex::new(signals),
            pass_on,
            passed_on: Mutex::new(passed_on),
        })
    }

    fn grace(&self) -> Duration {
        self.command.grace.unwrap_or(AS_LONG_AS_HELD)
    }

    /// Acquires the lock and runs the command.
    async fn run(&self, acquire: Acquire) -> Result<u8> {
        acquire.grace(self.grace()).run(|lease| self.work(lease)).await?
    }

    /// Does something, and heeds signals meanwhile. Before the command has started, a signal ends
    /// it.
    async fn heed<T>(&self, doing: impl Future<Output = Result<T>>) -> Result<T> {
        let result = tokio::select! {
            biased;
            result = doing => result,
            signal = self.hear() => Err(stop_waiting(signal)),
            never = self.show_progress() => match never {},
        };
        say::end_progress();
        result
    }

    /// Passes signals on to the command. Returns the one that ends the wait for the lock.
    async fn hear(&self) -> Signal {
        let mut signals = self.signals.lock().await;
        loop {
            let signal = signals.next().await;
            // After SIGHUP, many programs read their settings again.
            if ends(signal) && signal != Signal::HUP {
                self.ended_by.set(Some(signal));
            }
            if self.has_started.get() {
                let _ = self.pass_on.send(signal);
            } else if ends(signal) {
                return signal;
            } else if signal == Signal::TSTP {
                let _ = kill_process(getpid(), Signal::STOP);
            }
        }
    }

    /// Says now and then for whom the lock is waited for.
    async fn show_progress(&self) -> Infallible {
        let began = Instant::now();
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if self.has_started.get() || !say::wants_progress() {
                continue;
            }
            if let Ok(occupancy) = self.locks.inspect(self.key).await
                && !self.has_started.get()
                && let Some(holder) = occupancy.holder()
            {
                say::progress(began.elapsed(), holder, occupancy.waiting());
            }
        }
    }

    /// Runs the command until it ends, or until it has to stop. It is killed if this future is
    /// dropped.
    async fn work(&self, lease: Lease) -> Result<u8> {
        self.has_started.set(true);
        say::end_progress();
        let mut passed_on = self.passed_on.lock().await;
        while passed_on.try_recv().is_ok() {} // those for an earlier command
        let group = Group::start(&mut self.command(&lease)).map_err(|error| {
            let code = if error.kind() == Io::NotFound { 127 } else { 126 };
            Failure::new(code, format!("cannot run {}: {error}", self.program().to_string_lossy()))
        })?;
        let too_long = tokio::time::sleep(self.at_most.unwrap_or(Duration::MAX));
        tokio::pin!(too_long);
        while !group.has_ended() {
            tokio::select! {
                biased;
                loss = lease.lost() => {
                    // Nothing is printed before, because that may take any time.
                    group.end(self.grace()).await;
                    let why = loss.map_or_else(String::new, |loss| format!(": {loss}"));
                    return Err(Failure::new(end::LOST, format!("the lock was lost{why}")));
                }
                () = &mut too_long => {
                    group.end(self.command.grace.unwrap_or(GRACE)).await;
                    let message = "the command was stopped, because it took longer than `--at-most`";
                    return Err(Failure::new(end::LOST, message));
                }
                Some(signal) = passed_on.recv() => self.pass(signal, &group, &lease)?,
            }
        }
        // The next holder must not meet what the command has left behind.
        group.settle(SETTLES).await;
        group.end(self.command.grace.unwrap_or(GRACE)).await;
        let (status, had_terminal) = group
            .status()
            .map_err(|error| Failure::new(71, format!("cannot wait for the command: {error}")))?;
        if status.signal() == Some(Signal::INT.as_raw()) {
            match self.ended_by.get() {
                Some(Signal::INT) => Interrupt::OfThisProcess.record(),
                None if had_terminal => Interrupt::OfTheCommand.record(),
                _ => {}
            }
        }
        Ok(exit_code(status))
    }

    /// Does with a signal what a shell would do.
    fn pass(&self, signal: Signal, group: &Group, lease: &Lease) -> Result<()> {
        let was_stopped = match signal {
            Signal::CHILD => group.heed_stop(),
            Signal::TSTP => group.stop_with_it(),
            _ => {
                if is_passed_on(signal) {
                    group.signal(signal);
                }
                if ends(signal) {
                    group.signal(Signal::CONT); // a stopped process does not see the other signal
                }
                false
            }
        };
        if was_stopped {
            if !lease.is_held() {
                let message = "the lock was lost while the command was stopped";
                return Err(Failure::new(end::LOST, message));
            }
            group.resume();
        }
        Ok(())
    }

    fn program(&self) -> OsString {
        match &self.command.shell {
            Some(_) => "sh".into(),
            None => self.command.command.first().cloned().unwrap_or_default(),
        }
    }

    /// Describes the command, with what it has to know about the lock.
    fn command(&self, lease: &Lease) -> Command {
        let mut command = Command::new(self.program());
        match &self.command.shell {
            Some(text) => command.arg("-c").arg(text),
            None => command.args(&self.command.command[1..]),
        };
        command
            .env("LOCK_HELD_KEY", lease.key().as_str())
            .env("LOCK_HELD_OWNER", lease.owner().to_string())
            .env("LOCK_HELD_PROVIDER", self.locks.info().name());
        let numbers = [
            ("LOCK_HELD_FENCING_TOKEN", lease.fencing_token().map(|token| token.as_u64())),
            ("LOCK_HELD_SEAT", lease.seat().map(u64::from)),
        ];
        for (name, number) in numbers {
            match number {
                Some(number) => command.env(name, number.to_string()),
                None => command.env_remove(name),
            };
        }
        command
    }
}
