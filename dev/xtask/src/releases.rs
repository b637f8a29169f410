//! The release that the compatibility checks compare with.

use crate::run::{Result, command, output};

/// Returns the commit of the newest release.
pub(crate) fn newest() -> Result<&'static str> {
    let commit = include_str!("../../compat/RELEASED").lines().last().unwrap_or_default();
    output(command(&format!("git cat-file -e {commit}^{{commit}}"))).map(|_| commit).map_err(|_| {
        format!("released commit {commit} is not in the history; run `git fetch --unshallow`")
    })
}
