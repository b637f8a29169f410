//! Makes copies of the published crates.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    run::{Result, command, run},
    sources::without_tables,
    tools,
};

/// Copies crates into a fresh workspace in the tool directory `name`, without a lock file or
/// dev-dependencies. Returns the path of its manifest.
///
/// Users' builds don't see our dev-dependencies, so they must not affect versions or features.
pub(super) fn workspace(name: &str, crates: &[String]) -> Result<PathBuf> {
    let root = tools::empty_directory(&format!("{name}/sources"))?;
    let failed = |error: io::Error| format!("failed to prepare {}: {error}", root.display());
    // `-p` keeps the modification times, so that Cargo can reuse an earlier build.
    let mut copy = command("cp -Rp");
    copy.args(crates).arg(&root);
    run(copy)?;
    for name in crates {
        let file = Path::new(name).join("Cargo.toml");
        let text = fs::read_to_string(&file).map_err(failed)?;
        let text = without_tables(&text, |header| header.contains("dev-dependencies"));
        fs::write(root.join(file), text).map_err(failed)?;
    }
    let text = fs::read_to_string("Cargo.toml").map_err(failed)?;
    let shared = without_tables(&text, |header| !header.starts_with("[workspace."));
    let text = format!("[workspace]\nresolver = \"3\"\nmembers = {crates:?}\n\n{shared}");
    fs::write(root.join("Cargo.toml"), text).map_err(failed)?;
    Ok(root.join("Cargo.toml"))
}

/// Makes the copy with the manifest `dependent` take some crates from the one with `source`.
pub(super) fn link(dependent: &Path, crates: &[String], source: &Path) -> Result {
    let failed = |error: io::Error| format!("failed to edit {}: {error}", dependent.display());
    let mut text = fs::read_to_string(dependent).map_err(failed)?;
    for name in crates {
        let elsewhere = format!("path = {:?}", source.with_file_name(name));
        text = text.replace(&format!("path = {name:?}"), &elsewhere);
    }
    fs::write(dependent, text).map_err(failed)
}
