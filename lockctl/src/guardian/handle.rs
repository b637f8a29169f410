//! The side of `lockctl`: starting a guardian, talking to it, and standing in if it dies.

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpid};
use tokio::io::Interest;

use super::descendants::Descendants;
use super::process_table;
use super::protocol::{self, Deadlines, Instruction, Report, Scope, Start};
use super::spawn::{NEW_GROUP, Spawn, executable};
use crate::{say, signals, terminal};

/// How long dropping a [`Guardian`] blocks for processes that SIGKILL has not ended.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// How many processes a message names.
const MAX_NAMED: usize = 5;

/// A running guardian and its command. Dropping it kills the command and all its descendants, and
/// blocks until they are gone.
#[derive(Debug)]
pub(crate) struct Guardian {
    id: Pid,
    socket: BufReader<UnixStream>,
    /// The same socket, registered with the runtime. `Drop` has to read without it.
    readiness: tokio::net::UnixStream,
    /// The part of the next report that has arrived.
    line: Vec<u8>,
    /// Used only if the guardian dies.
    descendants: Descendants,
    /// Whether the last report has arrived.
    is_finished: bool,
}

impl Guardian {
    /// Starts a guardian, which starts `command` with exactly this environment.
    pub(crate) fn start(
        command: Vec<OsString>,
        environment: &[(OsString, OsString)],
        lease: Deadlines,
    ) -> io::Result<Self> {
        let mut descendants = Descendants::track();
        if super::has_children() {
            descendants.exclude_current_children();
        }
        signals::reap_children()?;

        // Job control works only within the caller's group. Without a terminal a separate group is
        // better, since a signal to the caller's group then reaches the command only once.
        let shares_group = terminal::is_present();
        let (socket, theirs) = UnixStream::pair()?;
        // Unlike the descriptors that `std` creates, this one stays open across `exec`.
        let stdin = rustix::io::dup(io::stdin())?;
        socket.set_nonblocking(true)?;
        let readiness = tokio::net::UnixStream::from_std(socket.try_clone()?)?;

        let spawn = Spawn {
            environment,
            stdin: theirs.as_raw_fd(),
            blocked: SigSet::all(),
            group: (!shares_group).then_some(NEW_GROUP),
        };
        let executable = executable();
        let id = spawn.start_guardian(&executable)?;
        drop(theirs);

        let lockctl = getpid().as_raw();
        let start =
            Start { command, executable, lockctl, stdin: stdin.as_raw_fd(), shares_group, lease };
        let socket = BufReader::new(socket);
        let line = Vec::new();
        let guardian = Self { id, socket, readiness, line, descendants, is_finished: false };

        // This is the only message that may exceed the socket's buffer.
        guardian.socket.get_ref().set_nonblocking(false)?;
        let sent = protocol::send(guardian.socket.get_ref(), &start);
        guardian.socket.get_ref().set_nonblocking(true)?;
        sent.map(|()| guardian)
    }

    /// Sends an instruction. If that fails, the guardian is gone or keeps its earlier deadlines.
    pub(crate) fn send(&self, instruction: Instruction) {
        if protocol::send(self.socket.get_ref(), &instruction).is_ok() {
            self.resume();
        }
    }

    /// Waits for the next report. Returns `None` if the guardian has died.
    ///
    /// This method is cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Report> {
        let read = || read_report(&mut self.socket, &mut self.line);
        let report = self.readiness.async_io(Interest::READABLE, read).await.ok()?;
        self.note(report);
        Some(report)
    }

    /// Returns whether the command will act on a signal, or `None` if this host does not tell.
    ///
    /// A command that is not running counts as doing so, since it may have just obeyed the signal.
    pub(crate) fn command_heeds(&self, signal: rustix::process::Signal) -> Option<bool> {
        if !process_table::has_proc() {
            return None;
        }
        let Some(command) = self.descendants.command() else { return Some(true) };
        match signals::Ignored::by(command) {
            Some(ignored) => Some(!ignored.contains(signal)),
            None => (kill(Pid::from_raw(command), None) == Err(Errno::ESRCH)).then_some(true),
        }
    }

    /// Lists the first few processes in the command's session, by name and ID.
    pub(crate) fn describe_session(&self) -> String {
        let describe = |id| match process_table::name(id) {
            Some(name) => format!("{name} {id}"),
            None => id.to_string(),
        };
        let alive = self.descendants.alive(Scope::Session);
        let mut names: Vec<_> = alive.iter().copied().take(MAX_NAMED).map(describe).collect();
        match alive.len() {
            0 => names.push("they cannot be listed".to_owned()),
            1..=MAX_NAMED => {}
            count => names.push(format!("and {} more", count - MAX_NAMED)),
        }
        names.join(", ")
    }

    fn note(&mut self, report: Report) {
        match report {
            Report::Started { id, group } => self.descendants.add_command(id, group),
            Report::Exited { .. } => self.descendants.remove_command(),
            Report::Failed(_) | Report::Done => self.is_finished = true,
            Report::Expired | Report::EndedLeftovers | Report::Killed => {}
        }
    }

    /// Undoes a SIGSTOP, which would keep the guardian from doing its job.
    fn resume(&self) {
        let _ = kill(self.id, Signal::SIGCONT);
    }

    /// Kills the command and all its descendants, and waits for them to end.
    fn kill_all(&mut self) {
        let began = Instant::now();

        // The guardian kills everything when it reads the end of its instructions.
        self.resume();
        let _ = self.socket.get_ref().shutdown(Shutdown::Write);

        while !self.is_finished {
            match read_report(&mut self.socket, &mut self.line) {
                Ok(report) => {
                    self.note(report);
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // The guardian has died. On Linux, this process has adopted its children.
                Err(_) => {
                    self.descendants.signal(Signal::SIGKILL, Scope::All, None);
                    // Outside Linux nothing else reaps the guardian, and it would count as alive.
                    let _ = waitpid(self.id, Some(WaitPidFlag::WNOHANG));
                    if !self.descendants.any_alive(Scope::All) {
                        return;
                    }
                }
            }

            if began.elapsed() > KILL_TIMEOUT {
                return say::note("some of the command's processes survived SIGKILL");
            }
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for Guardian {
    fn drop(&mut self) {
        if !self.is_finished {
            self.kill_all();
        }
        if self.is_finished {
            // The guardian is exiting. If it outlived this process, it would stay a zombie in a
            // container whose PID 1 does not reap orphans.
            while waitpid(self.id, Some(WaitPidFlag::WUNTRACED)) == Err(Errno::EINTR) {}
        }
    }
}

/// Reads a report without blocking. `line` keeps an incomplete one for the next call.
fn read_report(socket: &mut BufReader<UnixStream>, line: &mut Vec<u8>) -> io::Result<Report> {
    socket.read_until(b'\n', line)?;
    Ok(serde_json::from_slice(&std::mem::take(line))?)
}
