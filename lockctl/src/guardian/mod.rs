//! The guardian: a second process that ends the command before the lease can expire.
//!
//! ```text
//! lockctl ── lock-guardian ── command ── its descendants
//! ```
//!
//! `lockctl` holds the lock, and tells the guardian the lease's deadline after every renewal. The
//! guardian starts the command and, on Linux, adopts its orphans, so no descendant can leave its
//! subtree. It kills that subtree when `lockctl` dies or lets the deadline approach. If the
//! guardian dies instead, `lockctl` adopts the subtree and kills it.
//!
//! The guardian is this executable, started again with a hidden argument, because `fork` would need
//! unsafe code. It parses no arguments and starts no async runtime, which keeps it cheap.
//!
//! A process group would not do, because programs such as `timeout` leave their group, and a
//! separate group breaks job control. A cgroup would need privileges, and `PR_SET_PDEATHSIG`
//! reaches neither grandchildren nor the command of a stopped `lockctl`.

mod descendants;
mod handle;
mod process;
mod process_table;
mod protocol;
mod spawn;

use std::process::ExitCode;

use rustix::process::{WaitId, WaitIdOptions, waitid};

pub(crate) use handle::Guardian;
pub(crate) use protocol::{Deadlines, Instruction, Recipients, Report, Scope};

/// The guardian's process name. It does not contain `lockctl`, so that `pkill -9 lockctl` leaves
/// the guardian to clean up.
const NAME: &std::ffi::CStr = c"lock-guardian";

/// The argument that makes this executable act as a guardian.
const ARGUMENT: &str = "--internal-guardian";

/// Runs the guardian and returns its exit code, if this process was started as one.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    (std::env::args_os().nth(1)? == ARGUMENT).then(process::main)
}

/// Makes this process the parent of its orphaned descendants. Returns `false` if the system does
/// not support that.
fn adopt_orphans() -> bool {
    #[cfg(target_os = "linux")]
    return nix::sys::prctl::set_child_subreaper(true).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}

/// Returns whether this process has children, such as a daemon that an earlier command left behind.
fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(WaitId::All, options).is_ok()
}
