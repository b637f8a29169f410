//! The terminal, and which process group has it.

use std::fs::{File, OpenOptions};

use nix::sys::signal::{SigSet, SigmaskHow, Signal as Blocked};
use rustix::process::{Pid, getpgrp, getppid, getsid};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

/// The terminal of this session, if it has one. It may be none of the standard streams.
#[derive(Debug)]
pub(crate) struct Terminal(Option<File>);

impl Terminal {
    pub(crate) fn open() -> Self {
        Self(OpenOptions::new().read(true).write(true).open("/dev/tty").ok())
    }

    /// Whether this group has the terminal.
    pub(crate) fn is_of(&self, group: Pid) -> bool {
        self.0.as_ref().is_some_and(|terminal| tcgetpgrp(terminal).is_ok_and(|id| id == group))
    }

    /// Whether the group of this process has the terminal.
    pub(crate) fn is_ours(&self) -> bool {
        self.is_of(getpgrp())
    }

    /// Gives the terminal to a group.
    pub(crate) fn give_to(&self, group: Pid) {
        let Some(terminal) = &self.0 else { return };
        // Who does this in the background would be stopped by this signal.
        let mut blocked = SigSet::empty();
        blocked.add(Blocked::SIGTTOU);
        let Ok(before) = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK) else { return };
        let _ = tcsetpgrp(terminal, group);
        let _ = before.thread_set_mask();
    }

    /// Whether a shell can continue this process after it was stopped. Below `ssh`, for instance,
    /// there may be none.
    pub(crate) fn has_shell() -> bool {
        getsid(getppid()).is_ok_and(|theirs| getsid(None).is_ok_and(|ours| ours == theirs))
    }
}
