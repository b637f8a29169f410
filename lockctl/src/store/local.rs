//! The local file, which is the store unless another one is selected.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold::LockProvider;
use nix::unistd::{Uid, User};
use rustix::fs::{Access, access};

use crate::end::{Failure, Result};
use crate::say;

const FILE_IN_STATE_HOME: &str = "lockctl/locks.db";

/// Returns the file's path, under the first usable one of `XDG_STATE_HOME`, `HOME` and the home
/// directory in the user database. Nothing is created.
pub(super) fn path() -> Result<PathBuf> {
    if cfg!(not(feature = "sqlite")) {
        return Err(no_sqlite());
    }

    let absolute_path_in =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute_path_in("XDG_STATE_HOME");
    let home = absolute_path_in("HOME");
    let is_unset = state.is_none() && home.is_none();

    let path = state.map(|state| state.join(FILE_IN_STATE_HOME)).filter(|path| is_usable(path));
    path.or_else(|| in_home(&home?)).or_else(cron_path).ok_or_else(|| {
        let message = "there is no place for the local file, because this user has no writable \
                       home directory; set XDG_STATE_HOME, or pass `--url sqlite:///path/locks.db`";
        if is_unset { Failure::usage(message) } else { Failure::config(message) }
    })
}

/// Returns the path that a cron job gets, since cron sets `HOME` from the user database.
fn cron_path() -> Option<PathBuf> {
    in_home(&User::from_uid(Uid::effective()).ok()??.dir)
}

fn in_home(home: &Path) -> Option<PathBuf> {
    let path = home.join(".local/state").join(FILE_IN_STATE_HOME);
    // Even root should not create a home such as `/nonexistent`.
    (home.is_absolute() && home.is_dir() && is_usable(&path)).then_some(path)
}

/// Returns whether the file's directory exists or can be created.
///
/// An existing directory counts even if it is read-only. It may contain locks, so failing is safer
/// than moving on to another file.
fn is_usable(file: &Path) -> bool {
    let mut directories = file.ancestors().skip(1).enumerate();
    directories.find(|(_, directory)| directory.exists()).is_some_and(|(depth, directory)| {
        directory.is_dir() && (depth == 0 || access(directory, Access::WRITE_OK).is_ok())
    })
}

/// Warns if this user's cron jobs would use another file, and thus not be excluded.
///
/// `--quiet` hides this, so that a crontab with its own `HOME` does not send mail on every run.
pub(super) fn warn_if_cron_differs(path: &Path) {
    if let Some(cron) = cron_path().filter(|cron| resolve(cron) != resolve(path)) {
        say::remark(&format!(
            "warning: XDG_STATE_HOME or HOME selects {}, but cron would use {}, and locks in \
             different files do not exclude each other; pass `--local` if this is intended",
            path.display(),
            cron.display()
        ));
    }
}

/// Resolves the symbolic links in the part of a path that exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|ancestor| {
        Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?))
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

/// Opens the file, creating it and its directory if necessary.
#[cfg(feature = "sqlite")]
pub(super) async fn open(path: &Path) -> Result<Arc<dyn LockProvider>> {
    if Uid::effective().is_root() && !path.exists() {
        create_for_owner(path)?;
    }
    create_directory(path).map_err(|error| {
        let directory = path.parent().unwrap_or(path).display();
        Failure::config(format!("failed to create the directory {directory}: {error}"))
    })?;
    Ok(Arc::new(leasehold::sqlite::SqliteProvider::open(path).await?))
}

#[cfg(feature = "sqlite")]
fn create_directory(file: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;

    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(file.parent().unwrap_or(file))
}

/// Has root create the file as the user whose directory it is in, as after `sudo -E`. That user
/// would be locked out of root's files. SQLite gives its other files the same owner.
///
/// Unlike a `chown`, this cannot be redirected to someone else's file by a symbolic link.
#[cfg(feature = "sqlite")]
fn create_for_owner(file: &Path) -> Result<()> {
    use std::os::unix::fs::MetadataExt as _;

    use nix::unistd::{Gid, setegid, seteuid};

    let directory = file.ancestors().find_map(|ancestor| ancestor.metadata().ok());
    let Some(owner) = directory.filter(|directory| directory.uid() != 0) else { return Ok(()) };

    // If the owner cannot create the file, root's does them no harm.
    let group = Gid::effective();
    if setegid(owner.gid().into()).and_then(|()| seteuid(owner.uid().into())).is_ok() {
        let _ = create_directory(file).and_then(|()| std::fs::File::create_new(file));
    }
    seteuid(0.into()).and_then(|()| setegid(group)).map_err(|error| {
        Failure::new(crate::end::OS, format!("failed to become root again: {error}"))
    })
}

#[cfg(not(feature = "sqlite"))]
pub(super) async fn open(_: &Path) -> Result<Arc<dyn LockProvider>> {
    Err(no_sqlite())
}

fn no_sqlite() -> Failure {
    Failure::usage(
        "this build has no local file, because it lacks the `sqlite` feature; select a store with \
         `--url`, `--provider` or LOCK_DEFAULT",
    )
}
