//! Reads the source files and documents in a directory tree.

use std::{collections::BTreeMap, fs, io, path::Path};

use crate::run::Result;

/// Recursively reads every file whose name ends in one of `suffixes`, skipping hidden entries and
/// `target` directories.
///
/// The keys are `/`-separated paths relative to the current directory.
pub(super) fn read_all(directory: &str, suffixes: &[&str]) -> Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    walk(Path::new(directory), suffixes, &mut files)
        .map_err(|error| format!("failed to read the sources in {directory}: {error}"))?;
    Ok(files)
}

fn walk(
    directory: &Path,
    suffixes: &[&str],
    files: &mut BTreeMap<String, String>,
) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with('.') || name == "target" {
            continue;
        }
        if entry.file_type()?.is_dir() {
            walk(&path, suffixes, files)?;
        } else if suffixes.iter().any(|suffix| name.ends_with(suffix)) {
            let parts = path.strip_prefix(".").unwrap_or(&path).components();
            let parts: Vec<_> = parts.map(|part| part.as_os_str().to_string_lossy()).collect();
            files.insert(parts.join("/"), fs::read_to_string(&path)?);
        }
    }
    Ok(())
}
