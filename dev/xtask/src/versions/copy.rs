//! Copies the published crates into a workspace without a lock file or dev-dependencies.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    manifest,
    run::{Result, command, run},
    tools,
};

/// Makes a fresh copy in the tool directory `name`, and returns the path of its manifest.
///
/// Users' builds don't see our dev-dependencies, so they must not affect versions or features.
pub(super) fn published_crates(name: &str) -> Result<PathBuf> {
    let root = tools::directory(name)?.join("sources");
    let failed = |error: io::Error| format!("failed to prepare {}: {error}", root.display());
    if root.exists() {
        fs::remove_dir_all(&root).map_err(failed)?;
    }
    fs::create_dir_all(&root).map_err(failed)?;
    let crates = manifest::published()?;
    // `-p` keeps the modification times, so that Cargo can reuse an earlier build.
    let mut copy = command("cp -Rp");
    copy.args(&crates).arg(&root);
    run(copy)?;
    for name in &crates {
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

/// Removes the tables of a manifest whose header line matches.
fn without_tables(manifest: &str, is_unwanted: impl Fn(&str) -> bool) -> String {
    let mut skips = false;
    let kept = manifest.split_inclusive('\n').filter(|line| {
        if line.starts_with('[') {
            skips = is_unwanted(line);
        }
        !skips
    });
    kept.collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn removes_whole_tables() {
        let manifest = "[a]\nx = 1\n[b]\ny = [\n    2,\n]\n[c]\nz = 3\n";
        let rest = super::without_tables(manifest, |header| header.starts_with("[b]"));
        assert_eq!(rest, "[a]\nx = 1\n[c]\nz = 3\n");
    }
}
