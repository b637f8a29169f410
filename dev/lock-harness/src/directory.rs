//! Temporary directories, and the unprivileged user that database servers run as.

use std::ffi::OsStr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use tempfile::TempDir;

use crate::process::{Watchdog, run};

const NOBODY: u32 = 65_534;

/// Creates a directory that is removed on drop or, failing that, when the test process ends.
pub fn directory() -> TempDir {
    static ROOT: LazyLock<(PathBuf, Watchdog)> = LazyLock::new(|| {
        let root = readable_in(&std::env::temp_dir(), "lock-test-").keep();
        // The first attempt can race with a server that is still writing.
        let remove = r#"rm -rf "$0" || { sleep 2; rm -rf "$0"; }"#;
        let watchdog = Watchdog::new(remove, root.as_os_str());
        (root, watchdog)
    });
    readable_in(&ROOT.0, "")
}

fn readable_in(parent: &Path, prefix: &str) -> TempDir {
    let directory = tempfile::Builder::new().prefix(prefix).tempdir_in(parent);
    let directory = directory.expect("a temporary directory");
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755)).unwrap();
    directory
}

/// Creates a directory that an [`unprivileged`] program can write to.
pub(crate) fn server_directory() -> TempDir {
    let directory = directory();
    if rustix::process::geteuid().is_root() {
        chown(&directory, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    directory
}

/// Prepares a command that never runs as root, which the database servers do not allow.
pub(crate) fn unprivileged(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir("/").env("LC_ALL", "C");
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// Copies a file or directory. The copy belongs to the [`unprivileged`] user.
pub(crate) fn copy(from: &Path, to: &Path) {
    run(unprivileged("cp").arg("-R").arg(from).arg(to));
}
