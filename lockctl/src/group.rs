//! A command in a process group of its own.

use std::io::{self, IsTerminal as _, stdin, stdout};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpgrp, kill_current_process_group, kill_process_group,
    waitid,
};

use crate::terminal::Terminal;

/// The time between two looks at processes that have to end.
const STEP: Duration = Duration::from_millis(10);

/// How long a killed process may take to end, while nothing else can be done. It takes longer only
/// if the system hangs.
const KILLED: Duration = Duration::from_secs(2);

/// A command, and all processes that it has started, unless they have left its group.
///
/// The number of a group can belong to another one as soon as its first process was waited for. So
/// that is the last step, and signals are sent before.
#[derive(Debug)]
pub(crate) struct Group {
    first: Child,
    id: Pid,
    terminal: Terminal,
    is_over: bool,
}

impl Group {
    /// Starts the command. It gets the terminal, unless it is part of a pipe, whose other parts may
    /// need it.
    pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
        let terminal = Terminal::open();
        let first = command.process_group(0).spawn()?;
        let group = Self { id: Pid::from_child(&first), first, terminal, is_over: false };
        if stdin().is_terminal() && stdout().is_terminal() {
            group.resume();
        }
        Ok(group)
    }

    /// Sends a signal to all processes of the group.
    pub(crate) fn signal(&self, signal: Signal) {
        // An error means that there are none left, or that they belong to another user.
        let _ = kill_process_group(self.id, signal);
    }

    /// Continues the processes. They get the terminal if it is ours.
    pub(crate) fn resume(&self) {
        if self.terminal.is_ours() {
            self.terminal.give_to(self.id);
        }
        self.signal(Signal::CONT);
    }

    /// Returns whether the command has ended. Others of its group may go on.
    pub(crate) fn has_ended(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        !matches!(waitid(WaitId::Pid(self.id), options), Ok(None))
    }

    /// If the command was stopped, does what its user expects. Returns whether this process was
    /// stopped as well, for any time. Then the command still has to be [resumed](Self::resume).
    pub(crate) fn heed_stop(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let Ok(Some(status)) = waitid(WaitId::Pid(self.id), options) else { return false };
        let by = status.stopping_signal();
        let asks = [Signal::TTIN, Signal::TTOU].iter().any(|signal| by == Some(signal.as_raw()));
        if asks && self.terminal.is_ours() {
            self.resume(); // it needs the terminal, for instance for a password
        } else if self.terminal.is_of(self.id) {
            return self.stop_with_it();
        }
        false
    }

    /// Stops the command and this process, so that the shell goes on. Returns when the shell
    /// continues this process.
    pub(crate) fn stop_with_it(&self) -> bool {
        self.signal(Signal::STOP);
        if self.terminal.is_of(self.id) {
            self.terminal.give_to(getpgrp());
        }
        if Terminal::has_shell() {
            // A script around this process stops too, as it would without us.
            let _ = kill_current_process_group(Signal::STOP);
        }
        true
    }

    /// Tells all processes to end, kills those that are left after this time, and waits until they
    /// have ended.
    pub(crate) async fn end(&self, grace: Duration) {
        let began = Instant::now();
        self.signal(Signal::TERM);
        self.signal(Signal::CONT); // a stopped process does not see the other signal
        while self.is_alive() {
            if began.elapsed() >= grace {
                self.signal(Signal::KILL);
            }
            tokio::time::sleep(STEP).await;
        }
    }

    /// Waits for a moment until what the command has left behind ends by itself, such as a program
    /// that writes its log.
    pub(crate) async fn settle(&self, limit: Duration) {
        let began = Instant::now();
        while self.is_alive() && began.elapsed() < limit {
            tokio::time::sleep(STEP).await;
        }
    }

    pub(crate) fn is_alive(&self) -> bool {
        !self.has_ended() || has_members(self.id)
    }

    /// Returns how the command has ended, and whether it had the terminal. After that, the group is
    /// not known any more.
    pub(crate) fn status(mut self) -> io::Result<(ExitStatus, bool)> {
        self.is_over = true;
        let had_terminal = self.return_terminal();
        self.first.wait().map(|status| (status, had_terminal))
    }

    fn return_terminal(&self) -> bool {
        let had = self.terminal.is_of(self.id);
        if had {
            self.terminal.give_to(getpgrp());
        }
        had
    }
}

impl Drop for Group {
    /// Kills what is left, because the lock is about to be somebody else's.
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let began = Instant::now();
        self.signal(Signal::KILL);
        while self.is_alive() && began.elapsed() < KILLED {
            std::thread::sleep(STEP / 10);
            self.signal(Signal::KILL);
        }
        if self.is_alive() {
            crate::say::note("some processes of the command cannot be killed, and may go on");
        }
        self.return_terminal();
        let _ = self.first.try_wait();
    }
}

/// Returns whether a group has processes that have not ended. On other systems than Linux, it says
/// no. Then the processes have got the signals, but are not waited for.
fn has_members(group: Pid) -> bool {
    let Ok(processes) = std::fs::read_dir("/proc") else { return false };
    processes.flatten().any(|process| {
        let name = process.file_name();
        name.as_encoded_bytes().first().is_some_and(u8::is_ascii_digit)
            && std::fs::read_to_string(process.path().join("stat"))
                .is_ok_and(|stat| is_member(&stat, group))
    })
}

/// Reads a line such as `7 (a name) S 1 7 …`: the state, the parent and the group follow the name.
fn is_member(stat: &str, group: Pid) -> bool {
    let Some((_, rest)) = stat.rsplit_once(") ") else { return false };
    let mut fields = rest.split(' ');
    let state = fields.next().unwrap_or_default();
    let id = fields.nth(1).and_then(|id| id.parse().ok());
    !matches!(state, "Z" | "X") && id == Some(group.as_raw_nonzero().get())
}

/// Returns the exit code that a shell would return.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    u8::try_from(code).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_known_by_its_group_whatever_its_name() {
        let group = Pid::from_raw(7).unwrap();
        assert!(is_member("9 (a) S 8 7) S 1 7 7 0", group));
        assert!(!is_member("9 (sh) Z 1 7 7 0", group));
        assert!(!is_member("9 (sh) S 7 8 7 0", group));
    }
}
