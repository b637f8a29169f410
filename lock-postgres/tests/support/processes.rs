//! Finds the programs of PostgreSQL, runs them without privileges, and sends them signals.

use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Ends a server when this process ends without dropping it, as after a test that hangs.
pub(super) struct Guard(Child);

impl Guard {
    pub(super) fn new(server: &Child) -> Self {
        // `read` returns when this process has closed the pipe.
        let end = ["-c", "read -r _; kill -CONT $0; kill -QUIT $0", &server.id().to_string()];
        let guard = Command::new("sh").args(end).stdin(Stdio::piped()).spawn();
        Self(guard.expect("`sh` runs"))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn signal(name: &str, process: u32) {
    assert!(send(name, &[process]), "the process {process} is there");
}

/// Sends a signal to processes, and returns whether all of them were there.
pub(super) fn send(signal: &str, processes: &[u32]) -> bool {
    let mut kill = Command::new("kill");
    kill.arg(format!("-{signal}")).args(processes.iter().map(u32::to_string));
    kill.stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Lists the processes that a process has started.
pub(super) fn children(parent: u32) -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").expect("this test needs `/proc`").flatten();
    let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    all.filter(|&process| stat(process).is_some_and(|(_, its)| its == parent)).collect()
}

/// Returns the state of a process, which is `T` if it is stopped, and its parent.
pub(super) fn stat(process: u32) -> Option<(String, u32)> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The name of the program comes first. It is in parentheses, and may contain parentheses.
    let mut fields = stat.rsplit(')').next()?.split_whitespace();
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}

/// Prepares the command for a PostgreSQL program.
pub(super) fn program(name: &str) -> Command {
    let mut command = unprivileged(Command::new(programs().join(name)));
    command.stdin(Stdio::null()).stdout(Stdio::null()).env("LC_ALL", "C");
    command
}

/// Makes a program run as `nobody` if this process is root, because the servers refuse to run as
/// root.
pub(crate) fn unprivileged(mut command: Command) -> Command {
    command.current_dir("/");
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

const NOBODY: u32 = 65_534;

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

/// Gives a file to the user that the server runs as.
pub(crate) fn give_away(path: &Path) {
    if is_root() {
        chown(path, Some(NOBODY), Some(NOBODY)).expect("root may give files away");
    }
}

/// Returns the folder in `LOCK_TEST_POSTGRES`, or that of the newest installed version where Debian
/// puts it. Otherwise, returns an empty path, and the programs are found on the `PATH`.
fn programs() -> PathBuf {
    if let Some(folder) = std::env::var_os("LOCK_TEST_POSTGRES") {
        return folder.into();
    }
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let number = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
    let newest = versions.map(|entry| entry.path()).max_by_key(number);
    newest.map(|version| version.join("bin")).unwrap_or_default()
}
