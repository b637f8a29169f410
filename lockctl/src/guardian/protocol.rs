//! The messages between `lockctl` and its guardian: one JSON value per line, over a socket pair.
//!
//! Both ends run the same executable, so the format needs no versioning.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::RawFd;
use std::time::Duration;

use leasehold::clock::{Clock as _, SystemClock};
use serde::{Deserialize, Serialize};

/// The first message to the guardian.
///
/// The command line travels here rather than in the guardian's arguments, where `pkill -f` would
/// match it and kill the guardian together with `lockctl`.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Start {
    pub(super) command: Vec<OsString>,
    /// The path of this program. Without `/proc`, the guardian could not find it.
    pub(super) executable: OsString,
    /// The process ID of `lockctl`.
    pub(super) lockctl: i32,
    /// The inherited descriptor that becomes the command's standard input. The guardian's own
    /// standard input is the socket.
    pub(super) stdin: RawFd,
    /// Whether the command stays in the process group of `lockctl`, as job control requires.
    pub(super) shares_group: bool,
    pub(super) lease: Deadlines,
}

/// A later message to the guardian. Closing the socket tells it to kill every descendant.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Instruction {
    /// The lease was renewed, and has these new deadlines.
    Renewed(Deadlines),
    /// Forward a signal.
    Forward {
        signal: i32,
        to: Recipients,
        /// The terminal has already sent the signal to the process group of `lockctl`.
        from_terminal: bool,
    },
    /// End these processes. A later `End` can widen the scope or shorten the deadlines, but not the
    /// reverse.
    End(Scope, Deadlines),
    /// Leave what the command has left behind running, unless it is already being ended.
    Leave,
}

/// A message from the guardian.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Report {
    /// The command is running, with this process ID, and in this group unless it shares
    /// `lockctl`'s.
    Started { id: i32, group: Option<i32> },
    /// The command could not be started, with this `errno`. No report follows.
    Failed(i32),
    /// No renewal was announced in time, so the guardian is ending every descendant.
    Expired,
    /// The command has exited, with this wait status. Unless it was the last process, its
    /// descendants may still be running.
    Exited { status: i32, was_last: bool },
    /// Processes that the command left running have been sent SIGTERM.
    EndedLeftovers,
    /// Processes have been sent SIGKILL.
    Killed,
    /// Everything that had to end has ended. No report follows.
    Done,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Recipients {
    Command,
    Descendants(Scope),
}

/// A selection of the command and its descendants.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum Scope {
    /// Those in the command's session, which leaves out daemons.
    Session,
    All,
}

/// When to send SIGTERM and SIGKILL, as readings of [`now`].
///
/// The times are absolute, so a message that is delayed cannot extend a lease.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Deadlines {
    pub(crate) terminate: Duration,
    pub(crate) kill: Duration,
}

impl Deadlines {
    /// Returns the deadlines that are these times from now. `Duration::MAX` means never.
    pub(crate) fn after(terminate: Duration, kill: Duration) -> Self {
        let now = now();
        Self { terminate: now.saturating_add(terminate), kill: now.saturating_add(kill) }
    }

    pub(super) fn earliest(self, other: Self) -> Self {
        Self { terminate: self.terminate.min(other.terminate), kill: self.kill.min(other.kill) }
    }
}

/// Reads a monotonic clock that all processes of this host share, and that counts suspended time.
pub(super) fn now() -> Duration {
    SystemClock.now().since_start()
}

pub(super) fn send(mut socket: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line)
}
