//! The guardian process itself.
//!
//! It is started with all signals blocked and never unblocks them, so only SIGKILL can end it and
//! only SIGSTOP can suspend it. It writes only to its socket, because writing to a terminal or a
//! full pipe could block past the deadline.

use std::io::{self, BufRead as _, BufReader};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::{Pid, close, getpgid, getpgrp, getppid, setsid};
use rustix::process::{WaitOptions, wait};
use serde::de::DeserializeOwned;

use super::descendants::Descendants;
use super::protocol::{self, Deadlines, Instruction, Recipients, Report, Scope, Start, now};
use super::spawn::{NEW_GROUP, Spawn};

/// The bounds of the interval between two checks on processes that are ending. The interval
/// doubles, since most processes end immediately and a few never do.
const MIN_POLL: Duration = Duration::from_millis(2);
const MAX_POLL: Duration = Duration::from_millis(100);

/// The longest sleep. Timeouts do not advance while the host is suspended, but leases do.
const MAX_SLEEP: Duration = Duration::from_millis(500);

enum Event {
    Instruction(Instruction),
    /// `lockctl` has died, or has abandoned the command.
    Disconnected,
    /// The command has exited, with this wait status.
    Exited {
        status: i32,
        was_last: bool,
    },
    /// This process has no children left.
    Childless,
}

pub(super) fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_name(super::NAME);
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from) else {
        return ExitCode::FAILURE;
    };
    match guard(&socket).and_then(|last| protocol::send(&socket, &last)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Starts the command, and guards it to its end. Returns the last report.
fn guard(socket: &UnixStream) -> io::Result<Report> {
    let mut reader = BufReader::new(socket.try_clone()?);
    let start: Start = receive(&mut reader).ok_or(io::ErrorKind::InvalidData)?;

    // Everything that can fail comes before the command starts.
    let (sender, events) = mpsc::channel();
    let (started, on_start) = mpsc::channel();
    if let Err(error) = start_threads(reader, Pid::from_raw(start.lockctl), on_start, sender) {
        return Ok(Report::Failed(error.raw_os_error().unwrap_or(Errno::EAGAIN as i32)));
    }
    let mut descendants = Descendants::track();
    let shared_group = start.shares_group.then(getpgrp);

    // The lease may have run out while the guardian was starting.
    if now() >= start.lease.terminate {
        protocol::send(socket, &Report::Expired)?;
        return Ok(Report::Done);
    }
    let (command, group) = match start_command(&start) {
        Ok(started) => started,
        Err(errno) => return Ok(Report::Failed(errno as i32)),
    };
    if start.shares_group {
        // The command has inherited the caller's group, which the guardian must now leave. A new
        // group is not enough: a parent in another group of the same session tells the kernel that
        // a shell can resume the job, so Ctrl-Z would stop it even where there is no shell.
        let _ = setsid();
    }

    let _ = started.send(command);
    let _ = close(start.stdin);
    let id = command.as_raw();
    let group = group.map(Pid::as_raw);
    descendants.add_command(id, group);

    let mut watch = Watch {
        socket,
        descendants,
        shared_group,
        command: Some(command),
        is_childless: false,
        lease: Some(start.lease),
        ending: None,
        terminated: None,
        is_killing: false,
        has_left: false,
        poll: MIN_POLL,
    };

    watch.report(Report::Started { id, group });
    watch.run(&events);
    Ok(Report::Done)
}

fn start_threads(
    reader: BufReader<UnixStream>,
    lockctl: Pid,
    on_start: Receiver<Pid>,
    events: Sender<Event>,
) -> io::Result<()> {
    let instructions = events.clone();
    thread::Builder::new().spawn(move || read_instructions(reader, &instructions))?;
    thread::Builder::new().spawn(move || on_start.recv().map(|command| reap(command, &events)))?;
    thread::Builder::new().spawn(move || relay_signals(lockctl)).map(drop)
}

/// Starts the command, and returns its ID and the group that was created for it, if any.
fn start_command(start: &Start) -> nix::Result<(Pid, Option<Pid>)> {
    let environment = &std::env::vars_os().collect::<Vec<_>>();
    let spawn = |stdin, blocked, group| Spawn { environment, stdin, blocked, group };
    if start.shares_group {
        let command = spawn(start.stdin, SigSet::empty(), None).start_command(&start.command)?;
        return Ok((command, None));
    }

    // A command that leads its group behaves differently: `setsid` then forks, and exits at once.
    // The group is therefore created by a second guardian, which never gets an instruction.
    let (_ours, theirs) = UnixStream::pair().map_err(|_| Errno::EMFILE)?;
    let leader = spawn(theirs.as_raw_fd(), SigSet::all(), Some(NEW_GROUP))
        .start_guardian(&start.executable)?;
    let command = spawn(start.stdin, SigSet::empty(), Some(leader)).start_command(&start.command);

    // The group outlives its leader for as long as it has other members.
    let _ = kill(leader, Signal::SIGKILL);
    let _ = waitpid(leader, None);
    Ok((command?, Some(leader)))
}

fn receive<T: DeserializeOwned>(reader: &mut BufReader<UnixStream>) -> Option<T> {
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

fn read_instructions(mut reader: BufReader<UnixStream>, events: &Sender<Event>) {
    while let Some(instruction) = receive(&mut reader) {
        let _ = events.send(Event::Instruction(instruction));
    }
    let _ = events.send(Event::Disconnected);
}

/// Passes signals on to `lockctl`, so that the command can reach it with `kill $PPID`.
fn relay_signals(lockctl: Pid) {
    use Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
    let relayed = SigSet::from_iter([SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2]);
    while let Ok(signal) = relayed.wait() {
        // Once `lockctl` has died, its ID may belong to another process.
        if getppid() == lockctl {
            let _ = kill(lockctl, signal);
        }
    }
}

/// Reaps the command and all adopted orphans.
fn reap(command: Pid, events: &Sender<Event>) {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((child, status))) if child.as_raw_nonzero().get() == command.as_raw() => {
                let was_last = !super::has_children();
                let _ = events.send(Event::Exited { status: status.as_raw(), was_last });
            }
            Err(error) if error.raw_os_error() == Errno::ECHILD as i32 => break,
            _ => {}
        }
    }
    let _ = events.send(Event::Childless);
}

/// The guardian's state while the command or its descendants are running.
struct Watch<'a> {
    socket: &'a UnixStream,
    descendants: Descendants,
    /// The process group of `lockctl`, if the command was started in it.
    shared_group: Option<Pid>,
    /// `None` once the command has exited.
    command: Option<Pid>,
    is_childless: bool,
    /// `None` once the lease has run out, after which a renewal changes nothing.
    lease: Option<Deadlines>,
    ending: Option<(Scope, Deadlines)>,
    /// The widest scope that has been sent SIGTERM to end it.
    terminated: Option<Scope>,
    is_killing: bool,
    /// Whether the descendants are no longer guarded.
    has_left: bool,
    poll: Duration,
}

impl Watch<'_> {
    fn run(&mut self, events: &Receiver<Event>) {
        loop {
            let sleep = self.sleep_time();
            match events.recv_timeout(sleep) {
                Ok(event) => self.handle(event),
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => thread::sleep(sleep),
            }
            events.try_iter().for_each(|event| self.handle(event));
            if self.is_done() {
                return;
            }
            self.enforce_deadlines();
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            _ if self.has_left => {}
            Event::Instruction(Instruction::Leave) => self.has_left = self.ending.is_none(),
            Event::Instruction(Instruction::Renewed(lease)) => {
                // A renewal cannot bring back a lease that has already expired here.
                self.lease = self.lease.and(Some(lease));
            }
            Event::Instruction(Instruction::Forward { signal, to, from_terminal }) => {
                if let Ok(signal) = Signal::try_from(signal) {
                    // A signal from the terminal has already reached the shared group.
                    let skipped = self.shared_group.filter(|_| from_terminal);
                    self.forward(signal, to, skipped);
                }
            }
            Event::Instruction(Instruction::End(scope, deadlines)) => self.end(scope, deadlines),
            Event::Disconnected => {
                // `lockctl` has died or given up, so skip SIGTERM and kill everything at once.
                self.end(Scope::All, Deadlines::after(Duration::MAX, Duration::ZERO));
            }
            Event::Exited { status, was_last } => {
                self.command = None;
                self.poll = MIN_POLL;
                self.descendants.remove_command();
                let was_last = was_last && self.descendants.is_complete();
                self.report(Report::Exited { status, was_last });
            }
            Event::Childless => self.is_childless = true,
        }
    }

    /// Delivers a signal to its recipients, except for those in the group `skipped`.
    fn forward(&mut self, signal: Signal, to: Recipients, skipped: Option<Pid>) {
        // A stopped process cannot act on a request to end.
        let must_resume = matches!(signal, Signal::SIGINT | Signal::SIGQUIT | Signal::SIGTERM);

        for signal in [signal].into_iter().chain(must_resume.then_some(Signal::SIGCONT)) {
            match (to, self.command) {
                (Recipients::Descendants(scope), _) => {
                    self.descendants.signal(signal, scope, skipped);
                }
                (Recipients::Command, Some(command))
                    if skipped.is_none() || getpgid(Some(command)).ok() != skipped =>
                {
                    let _ = kill(command, signal);
                    if signal == Signal::SIGTERM {
                        self.descendants.note_command_terminated();
                    }
                }
                (Recipients::Command, _) => {}
            }
        }
    }

    fn end(&mut self, scope: Scope, deadlines: Deadlines) {
        let (old_scope, old_deadlines) = self.ending.unwrap_or((scope, deadlines));
        self.ending = Some((scope.max(old_scope), deadlines.earliest(old_deadlines)));
    }

    fn enforce_deadlines(&mut self) {
        let now = now();
        if let Some(lease) = self.lease.take_if(|lease| now >= lease.terminate) {
            self.report(Report::Expired);
            self.end(Scope::All, lease);
        }

        let Some((scope, deadlines)) = self.ending else { return };
        if now >= deadlines.kill {
            // This repeats until they are gone, because a process may fork just before it dies.
            let were_alive = self.descendants.signal(Signal::SIGKILL, scope, None);
            if !self.is_killing {
                self.is_killing = true;
                self.poll = MIN_POLL;
                if were_alive {
                    self.report(Report::Killed);
                }
            }
        } else if now >= deadlines.terminate {
            let is_first = self.terminated.replace(scope) != Some(scope);
            // After the command's exit, a process that shuts down may leave orphans in turn.
            let has_exited = self.command.is_none();
            if (is_first || has_exited) && self.descendants.terminate(scope) {
                self.poll = MIN_POLL;
                if has_exited {
                    self.report(Report::EndedLeftovers);
                }
            }
        }
    }

    fn is_done(&mut self) -> bool {
        self.descendants.forget_dead();
        if self.command.is_some() {
            return false;
        }
        match self.ending {
            _ if self.has_left => true,
            _ if !self.descendants.is_complete() => !self.descendants.any_alive(Scope::All),
            // Unlike a scan of the process table, this cannot miss a descendant.
            _ if self.is_childless => true,
            Some((Scope::Session, _)) => !self.descendants.any_alive(Scope::Session),
            _ => false,
        }
    }

    /// Returns the time until the next deadline or check.
    fn sleep_time(&mut self) -> Duration {
        let now = now();
        let mut next = now.saturating_add(MAX_SLEEP);
        if self.is_killing || self.command.is_none() {
            next = now.saturating_add(self.poll);
            self.poll = (2 * self.poll).min(MAX_POLL);
        }

        if let Some(lease) = self.lease {
            next = next.min(lease.terminate);
        }
        if let Some((scope, deadlines)) = self.ending.filter(|_| !self.is_killing) {
            next = next.min(deadlines.kill);
            if self.terminated != Some(scope) {
                next = next.min(deadlines.terminate);
            }
        }
        next.saturating_sub(now)
    }

    fn report(&self, report: Report) {
        // If `lockctl` is gone, the thread that reads its instructions notices.
        let _ = protocol::send(self.socket, &report);
    }
}
