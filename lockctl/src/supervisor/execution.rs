//! One run of the command: decides which processes must end and when, and tells the guardian.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use leasehold::clock::Moment;
use leasehold::loss::Loss;
use leasehold::{Lease, LockClient};
use nix::errno::Errno;
use rustix::process::Signal;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

use super::helpers::{HelperWait, outlasted, stopped_by};
use crate::end::{self, Failure, Result};
use crate::guardian::{Deadlines, Guardian, Instruction, Recipients, Report, Scope};
use crate::run_args::{CommandArgs, Limits, SignalTo};
use crate::say;
use crate::signals::{self, Delivery};

/// The default time between SIGTERM and SIGKILL, after `--at-most` and for leftover processes.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// How long leftover processes may take to exit by themselves, for example to flush a log, or to
/// start their own session.
const EXIT_TIME: Duration = Duration::from_millis(500);

const NEVER: Duration = Duration::MAX;

/// A signal that this process has received while the command was running.
pub(super) struct Forwarded {
    pub(super) delivery: Delivery,
    /// Whether it has asked this process to end.
    pub(super) is_shutdown: bool,
}

/// How the command has ended.
pub(super) struct Exit {
    pub(super) code: u8,
    /// The signal that has cut its work short, whatever the code says.
    pub(super) interrupted_by: Option<Signal>,
    /// Whether the code may be its reaction to a signal that this process has sent or received.
    pub(super) was_signalled: bool,
}

/// How processes that were still running had to be ended.
#[derive(Clone, Copy)]
enum Forced {
    EndedLeftovers,
    Killed,
}

impl Forced {
    fn warning(self) -> &'static str {
        match self {
            Self::EndedLeftovers => {
                "ended processes that the command left running; wait for them in the command, or \
                 start a daemon with `setsid`; after a success, `run` and `cron` end them with \
                 `--kill-leftovers`, and leave them running with `--close`"
            }
            Self::Killed => {
                "killed processes that were still running at the end of the grace period"
            }
        }
    }
}

pub(super) struct Execution<'a> {
    locks: &'a LockClient,
    lease: &'a Lease,
    args: &'a CommandArgs,
    limits: Limits,
    guardian: Guardian,
    /// The end of the lease that the guardian knows about.
    announced: Option<Moment>,
    has_started: bool,
    /// The signals that wait for the report of the start. Until then, the command may be running,
    /// but there is no telling which signals it ignores.
    early: Vec<Forwarded>,
    /// The last signal by which another process has asked for the command to end, if it was
    /// forwarded.
    stop: Option<Signal>,
    /// The last such signal that was withheld, so that the work can finish.
    withheld: Option<Signal>,
    /// When that work runs out of time.
    grace_ends: Option<Instant>,
    interrupted_by: Option<Signal>,
    /// Whether any signal was forwarded while the command was running.
    has_forwarded: bool,
    /// Set from the exit of a successful command until its helpers are told to end.
    helpers: Option<HelperWait>,
    /// Set once the guardian has had to end a process.
    forced: Option<Forced>,
    status: Option<ExitStatus>,
    /// Why the command is being stopped, if that overrides its exit code.
    failure: Option<Failure>,
}

impl<'a> Execution<'a> {
    pub(super) fn start(
        locks: &'a LockClient,
        lease: &'a Lease,
        args: &'a CommandArgs,
        limits: Limits,
        environment: &[(OsString, OsString)],
    ) -> Result<Self> {
        let announced = lease.held_until();
        let guardian = Guardian::start(args.command_line(), environment, deadlines(locks, lease));
        let guardian = guardian.map_err(|error| {
            Failure::new(end::OS, format!("failed to start the guardian process: {error}"))
        })?;

        Ok(Self {
            locks,
            lease,
            args,
            limits,
            guardian,
            announced,
            has_started: false,
            early: Vec::new(),
            stop: None,
            withheld: None,
            grace_ends: None,
            interrupted_by: None,
            has_forwarded: false,
            helpers: None,
            forced: None,
            status: None,
            failure: None,
        })
    }

    /// Waits until the command and its leftovers have ended.
    ///
    /// Until then, nothing waits for standard error, because printing can block indefinitely.
    pub(super) async fn finish(
        mut self,
        signals: &mut UnboundedReceiver<Forwarded>,
    ) -> Result<Exit> {
        let time_limit = tokio::time::sleep(self.limits.at_most.unwrap_or(NEVER));
        tokio::pin!(time_limit);
        // A lease does not announce its renewals, so poll it many times per TTL.
        let interval = (self.lease.ttl() / 50).min(Duration::from_millis(500));

        let mut is_lost = false;
        loop {
            tokio::select! {
                biased;
                report = self.guardian.next() => {
                    if let Some(result) = self.handle(report) {
                        return result;
                    }
                }
                loss = self.lease.lost(), if !is_lost => {
                    is_lost = true;
                    self.helpers = None;
                    self.failure = Some(lost(loss.as_ref()));
                    // The guardian shortens this to what is left of the lease.
                    self.end(Scope::All, Duration::ZERO, self.args.grace.unwrap_or(NEVER));
                }
                () = &mut time_limit, if self.is_working() => self.enforce_time_limit(),
                () = HelperWait::due(self.helpers.as_ref()) => {
                    let failure = self.helpers.as_mut().and_then(|one| one.advance(&self.guardian));
                    failure.into_iter().for_each(|failure| self.end_helpers(failure));
                }
                () = tokio::time::sleep_until(self.grace_ends.unwrap_or_else(Instant::now)),
                    if self.grace_ends.is_some() => self.enforce_grace(),
                Some(forwarded) = signals.recv() => self.receive(forwarded),
                () = tokio::time::sleep(interval) => {}
            }
            // This comes last, because finding the lease lost keeps a finished job from being
            // recorded.
            self.announce_renewal();
        }
    }

    /// Returns whether the command or its helpers are running, and the run can still succeed.
    fn is_working(&self) -> bool {
        self.failure.is_none() && (self.status.is_none() || self.helpers.is_some())
    }

    fn enforce_time_limit(&mut self) {
        if self.helpers.is_some() {
            return self.end_helpers(outlasted(&self.guardian, "at `--at-most`"));
        }
        let message = "the command was stopped because it exceeded `--at-most`";
        self.failure = Some(Failure::new(end::LOST, message));
        self.end(Scope::All, Duration::ZERO, self.args.grace.unwrap_or(DEFAULT_GRACE));
    }

    /// Kills the work that has not finished in time after a signal was withheld from it.
    fn enforce_grace(&mut self) {
        self.grace_ends = None;
        if self.helpers.take().is_some() {
            self.failure = self.withheld.map(stopped_by);
        } else if self.status.is_none() {
            self.interrupted_by = self.withheld;
        }
        self.end(Scope::All, NEVER, Duration::ZERO);
    }

    fn announce_renewal(&mut self) {
        let held_until = self.lease.held_until();
        if held_until.is_some() && held_until != self.announced {
            self.announced = held_until;
            self.guardian.send(Instruction::Renewed(deadlines(self.locks, self.lease)));
        }
    }

    /// Handles a report, and returns the result of the run if it was the last one.
    fn handle(&mut self, report: Option<Report>) -> Option<Result<Exit>> {
        match report {
            Some(Report::Started { .. }) => {
                self.has_started = true;
                std::mem::take(&mut self.early).into_iter().for_each(|one| self.receive(one));
            }
            Some(Report::EndedLeftovers) => {
                self.forced = self.forced.or(Some(Forced::EndedLeftovers));
            }
            Some(Report::Killed) => self.forced = Some(Forced::Killed),
            Some(Report::Expired) => {
                self.helpers = None;
                self.failure.get_or_insert_with(|| lost(None));
            }
            Some(Report::Exited { status, was_last }) => {
                self.record_exit(ExitStatus::from_raw(status));
                if !was_last {
                    self.handle_leftovers(ExitStatus::from_raw(status));
                }
            }
            Some(Report::Failed(errno)) => return Some(Err(self.start_failure(errno))),
            Some(Report::Done) => return Some(self.conclude()),
            None => {
                let message = "the guardian process died, so the command was killed";
                return Some(Err(Failure::new(end::OS, message)));
            }
        }
        None
    }

    /// Explains why the command could not be started. The codes 126 and 127 are those of a shell.
    fn start_failure(&self, errno: i32) -> Failure {
        let error = io::Error::from_raw_os_error(errno);
        let code = match Errno::from_raw(errno) {
            Errno::ENOENT => 127,
            Errno::EAGAIN | Errno::ENOMEM | Errno::EMFILE | Errno::ENFILE => end::OS,
            _ => 126,
        };

        let program = self.args.command_line().into_iter().next().unwrap_or_default();
        let message = format!("cannot run {}: {error}", program.to_string_lossy());
        Failure::new(code, message)
    }

    /// Returns the result of a run that has ended. A failure overrides the command's exit code.
    fn conclude(&mut self) -> Result<Exit> {
        let missed = self.helpers.as_ref().and_then(HelperWait::missed_signal);
        let missed = missed.filter(|signal| !self.is_withheld(*signal));
        match (self.failure.take().or(missed.map(stopped_by)), self.status) {
            (None, Some(status)) => {
                self.forced.map(Forced::warning).into_iter().for_each(say::warn);
                // The command may have ignored the signal, but its helpers were ended all the same.
                let has_cut_helpers = self.limits.waits_for_helpers && self.forced.is_some();
                let stop = self.stop.or(self.withheld);
                let interrupted_by = self.interrupted_by.or(stop.filter(|_| has_cut_helpers));

                // A signal to the whole service or terminal can overtake the forwarded one.
                let may_have_had =
                    |signal| signals::was_received(signal) && !self.is_withheld(signal);
                let was_signalled = self.has_forwarded
                    || self.interrupted_by.is_some()
                    || signals::STOP.into_iter().any(may_have_had);
                Ok(Exit { code: exit_code(status), interrupted_by, was_signalled })
            }
            (failure, _) => Err(failure.unwrap_or_else(|| lost(None))),
        }
    }

    fn record_exit(&mut self, status: ExitStatus) {
        self.status = Some(status);
        // A signal to the whole service can end the command before it has been forwarded.
        if self.stop.is_none() && self.may_have_had_sigterm() {
            self.record_interruption(Signal::TERM);
        }
    }

    /// Waits for what the command has left behind, or ends it, so that it cannot overlap with the
    /// next holder.
    fn handle_leftovers(&mut self, status: ExitStatus) {
        // Only a command that has finished normally can have meant to leave a daemon running. An
        // interactive one may have carried on after Ctrl-C.
        let was_stopped = status.signal().is_some()
            || self.stop.is_some()
            || self.may_have_had_sigterm()
            || self.limits.closes && self.withheld.is_some() && !self.forwards_no_stop()
            || !status.success() && signals::STOP.into_iter().any(signals::was_received);
        if self.limits.waits_for_helpers
            && status.success()
            && !was_stopped
            && self.failure.is_none()
        {
            if self.limits.closes && !signals::STOP.into_iter().any(signals::was_received) {
                return self.guardian.send(Instruction::Leave);
            }
            self.helpers = Some(HelperWait::begin());
            return self.end(Scope::Session, NEVER, NEVER);
        }

        let scope = if was_stopped { Scope::All } else { Scope::Session };
        // Processes that were sent the same signal as the command get the same time.
        let were_asked = self.stop.is_some() && matches!(self.args.signal_to, SignalTo::All);
        let grace = self.args.grace.unwrap_or(if were_asked { NEVER } else { DEFAULT_GRACE });
        self.end(scope, EXIT_TIME, EXIT_TIME.saturating_add(grace));
    }

    fn end_helpers(&mut self, failure: Failure) {
        self.helpers = None;
        self.failure = Some(failure);
        self.end(Scope::Session, Duration::ZERO, self.args.grace.unwrap_or(DEFAULT_GRACE));
    }

    /// Notes that the command is being told to stop, unless it ignores this signal.
    fn record_interruption(&mut self, signal: Signal) {
        if self.guardian.command_heeds(signal) == Some(true) {
            self.interrupted_by = Some(signal);
        }
    }

    fn forwards_no_stop(&self) -> bool {
        self.args.signal_to == SignalTo::None
    }

    /// Returns whether a signal that this process has received is known to be withheld. Any but
    /// SIGTERM may have come from the terminal, and then it has reached the command anyway.
    fn is_withheld(&self, signal: Signal) -> bool {
        self.withheld == Some(signal) || signal == Signal::TERM && self.forwards_no_stop()
    }

    fn may_have_had_sigterm(&self) -> bool {
        signals::was_received(Signal::TERM) && !self.is_withheld(Signal::TERM)
    }

    /// Returns whether the work should run on without hearing of a signal from another process.
    fn must_withhold(&self, signal: Signal) -> bool {
        if self.forwards_no_stop() {
            return signals::STOP.contains(&signal);
        }
        // Descendants such as `pg_dump` install their own handlers, and would stop.
        let is_ignored = || match self.status {
            None => self.guardian.command_heeds(signal) == Some(false),
            Some(_) => self.withheld.is_some(),
        };
        self.limits.is_job && signal == Signal::TERM && is_ignored()
    }

    fn receive(&mut self, forwarded: Forwarded) {
        let Forwarded { delivery, is_shutdown } = forwarded;
        let Delivery { signal, from_terminal } = delivery;

        if !from_terminal && !self.has_started {
            self.early.push(forwarded);
        } else if !from_terminal && self.must_withhold(signal) {
            self.withheld = Some(signal);
            let grace_ends = self.args.grace.and_then(|grace| Instant::now().checked_add(grace));
            self.grace_ends = self.grace_ends.or(grace_ends);
        } else if is_shutdown && self.helpers.is_some() {
            self.end_helpers(stopped_by(signal));
        } else if !(self.forwards_no_stop() && signals::STOP.contains(&signal)) {
            self.forward(delivery);
        }
    }

    fn forward(&mut self, Delivery { signal, from_terminal }: Delivery) {
        self.has_forwarded |= self.status.is_none();
        let is_stop = signals::STOP.contains(&signal);
        let to = match self.args.signal_to {
            // The terminal misses descendants in other groups, such as those under `timeout`.
            _ if is_stop && from_terminal => Recipients::Descendants(Scope::Session),
            SignalTo::All if is_stop => Recipients::Descendants(Scope::All),
            _ => Recipients::Command,
        };

        // An interactive program may well carry on after Ctrl-C, so that starts no grace period.
        if is_stop && !from_terminal {
            self.stop = Some(signal);
            if self.status.is_none() {
                self.record_interruption(signal);
            }
            self.end(Scope::All, NEVER, self.args.grace.unwrap_or(NEVER));
        }

        // The command may not have existed yet when the terminal sent the signal.
        let from_terminal = from_terminal && self.has_started;
        self.guardian.send(Instruction::Forward { signal: signal.as_raw(), to, from_terminal });
    }

    fn end(&self, scope: Scope, terminate: Duration, kill: Duration) {
        self.guardian.send(Instruction::End(scope, Deadlines::after(terminate, kill)));
    }
}

/// Returns when the command must be ended unless the lease is renewed again.
fn deadlines(locks: &LockClient, lease: &Lease) -> Deadlines {
    // The guardian's clock is read first, so that a pause here can only shorten the time.
    let now = Deadlines::after(Duration::ZERO, Duration::ZERO).kill;
    let left = lease.held_until().map(|until| until.since(locks.clock().now()));
    let end = now.saturating_add(left.unwrap_or_default());
    // SIGTERM coincides with the library's stop margin. SIGKILL leaves time to take effect.
    Deadlines {
        terminate: end.saturating_sub((lease.ttl() / 10).min(Duration::from_secs(5))),
        kill: end.saturating_sub((lease.ttl() / 20).min(Duration::from_millis(500))),
    }
}

/// Returns the failure for a lost lock. `None` means that the guardian noticed it first.
pub(crate) fn lost(loss: Option<&Loss>) -> Failure {
    let reason = match loss {
        None | Some(Loss::Expired { stalled: true, .. }) => {
            "the lease was not renewed in time".to_owned()
        }
        Some(loss) => match loss.cause() {
            Some(cause) => format!("{loss}: {cause:#}"),
            None => loss.to_string(),
        },
    };
    Failure::new(end::LOST, format!("the lock was lost: {reason}"))
}

/// Returns the exit code that a shell would report.
fn exit_code(status: ExitStatus) -> u8 {
    match status.signal() {
        Some(signal) => signals::exit_code(signal),
        None => status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX),
    }
}
