//! This process's relation to its controlling terminal.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt as _;

use nix::libc::O_NONBLOCK;

/// Returns whether this process has a controlling terminal, which need not be a standard stream.
pub(crate) fn is_present() -> bool {
    open().is_some()
}

/// Returns whether this process is in the terminal's foreground process group.
#[cfg(not(target_os = "linux"))]
pub(crate) fn is_in_foreground() -> bool {
    let foreground = open().and_then(|terminal| rustix::termios::tcgetpgrp(terminal).ok());
    foreground == Some(rustix::process::getpgrp())
}

/// Returns whether this process leads its session, and is therefore the only one that the kernel
/// notifies of a hangup.
#[cfg(target_os = "linux")]
pub(crate) fn is_session_leader() -> bool {
    nix::unistd::getsid(None) == Ok(nix::unistd::getpid())
}

fn open() -> Option<File> {
    // Opening a serial line could otherwise wait for a carrier.
    OpenOptions::new().read(true).custom_flags(O_NONBLOCK).open("/dev/tty").ok()
}
