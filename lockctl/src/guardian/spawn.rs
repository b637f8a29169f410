//! Starting a process with a given signal mask and standard input.
//!
//! `std::process::Command` can neither set the mask nor use an inherited descriptor without unsafe
//! code, so this calls `posix_spawn` directly.

use std::ffi::{CString, OsStr, OsString};
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt as _;

use nix::errno::Errno;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;

use super::process_table::has_proc;

/// The [`Spawn::group`] of a process that leads a group of its own.
pub(super) const NEW_GROUP: Pid = Pid::from_raw(0);

/// The settings of a new process. It inherits everything else, including ignored signals.
#[derive(Debug)]
pub(super) struct Spawn<'a> {
    pub(super) environment: &'a [(OsString, OsString)],
    /// The descriptor to move to standard input.
    pub(super) stdin: RawFd,
    pub(super) blocked: SigSet,
    /// The process group to join. `None` stands for the parent's.
    pub(super) group: Option<Pid>,
}

impl Spawn<'_> {
    /// Starts `program`, searching `PATH` for it if necessary. `arguments` begins with the name.
    fn start(&self, program: &OsStr, arguments: &[OsString]) -> nix::Result<Pid> {
        let mut actions = PosixSpawnFileActions::init()?;
        actions.add_dup2(self.stdin, 0)?;
        actions.add_close(self.stdin)?;

        let mut flags =
            PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF;
        flags.set(PosixSpawnFlags::POSIX_SPAWN_SETPGROUP, self.group.is_some());
        let mut attributes = PosixSpawnAttr::init()?;
        attributes.set_pgroup(self.group.unwrap_or(NEW_GROUP))?;
        attributes.set_flags(flags)?;
        attributes.set_sigmask(&self.blocked)?;
        // The Rust runtime ignores SIGPIPE, which other programs do not expect.
        attributes.set_sigdefault(&SigSet::from(Signal::SIGPIPE))?;

        let arguments = arguments.iter().map(|argument| c_string(&[argument]));
        let arguments = arguments.collect::<nix::Result<Vec<_>>>()?;
        let environment =
            self.environment.iter().map(|(name, value)| c_string(&[name, "=".as_ref(), value]));
        let environment = environment.collect::<nix::Result<Vec<_>>>()?;
        posix_spawnp(&c_string(&[program])?, &actions, &attributes, &arguments, &environment)
    }

    /// Starts this program's [`executable`] as a guardian.
    pub(super) fn start_guardian(&self, executable: &OsStr) -> nix::Result<Pid> {
        let name = OsStr::from_bytes(super::NAME.to_bytes());
        self.start(executable, &[name.into(), super::ARGUMENT.into()])
    }

    /// Starts a command line. Like `execvp`, this passes a script without a `#!` line to the shell.
    pub(super) fn start_command(&self, command: &[OsString]) -> nix::Result<Pid> {
        match self.start(command.first().ok_or(Errno::ENOENT)?, command) {
            Err(Errno::ENOEXEC) => {
                let shell = ["sh", "-c", r#"exec "$0" "$@""#].map(OsString::from);
                let started = self.start("/bin/sh".as_ref(), &[&shell, command].concat());
                started.map_err(|_| Errno::ENOEXEC)
            }
            started => started,
        }
    }
}

fn c_string(parts: &[&OsStr]) -> nix::Result<CString> {
    let bytes = parts.iter().map(|part| part.as_bytes()).collect::<Vec<_>>().concat();
    CString::new(bytes).map_err(|_| Errno::EINVAL)
}

pub(super) fn executable() -> OsString {
    if has_proc() {
        // This is the running version, even after an upgrade has replaced or deleted the file.
        return "/proc/self/exe".into();
    }
    let path = std::env::current_exe().map(OsString::from).ok();
    path.or_else(|| std::env::args_os().next()).unwrap_or_default()
}
