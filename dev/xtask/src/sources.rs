//! Lists and reads the repository's files, and resolves paths between them.

use std::{collections::BTreeMap, fs, path::Path};

use crate::run::{Result, command, output};

/// Lists the files of the repository.
///
/// New files count before they are staged. Ignored files never do, since a clone lacks them.
pub(crate) fn list() -> Result<Vec<String>> {
    let listing = output(command("git ls-files -z --cached --others --exclude-standard"))?;
    Ok(listing.split('\0').filter(|path| Path::new(path).exists()).map(str::to_owned).collect())
}

/// Copies the files of the repository into a directory.
pub(crate) fn copy_to(directory: &Path) -> Result {
    list()?.iter().try_for_each(|path| {
        let file = directory.join(path);
        let copied =
            fs::create_dir_all(file.with_file_name("")).and_then(|()| fs::copy(path, file));
        copied.map(drop).map_err(|error| format!("failed to copy {path}: {error}"))
    })
}

pub(crate) fn read(file: impl AsRef<Path>) -> Result<String> {
    let file = file.as_ref();
    fs::read_to_string(file).map_err(|error| format!("failed to read {}: {error}", file.display()))
}

/// Reads the files under a directory whose names end in one of `suffixes`, by their paths.
pub(crate) fn read_all(directory: &str, suffixes: &[&str]) -> Result<BTreeMap<String, String>> {
    let mut paths = list()?;
    paths.retain(|path| path.starts_with(directory));
    paths.retain(|path| suffixes.iter().any(|suffix| path.ends_with(suffix)));
    paths.into_iter().map(|path| read(&path).map(|text| (path, text))).collect()
}

/// Resolves `path` against the directory of `file`, or against the workspace root if it starts with
/// `/`. The result starts with `..` if it is outside the workspace.
pub(crate) fn resolve(file: &str, path: &str) -> String {
    let mut segments: Vec<_> =
        if path.starts_with('/') { Vec::new() } else { file.split('/').collect() };
    segments.pop();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." if segments.last().is_some_and(|last| *last != "..") => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    segments.join("/")
}

/// Removes the tables of a manifest whose header line matches.
pub(crate) fn without_tables(manifest: &str, is_unwanted: impl Fn(&str) -> bool) -> String {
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
