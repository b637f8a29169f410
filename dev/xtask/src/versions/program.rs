//! A user's program that depends on `leasehold`, in a directory outside the checkout.

use std::{
    env, fs, io,
    path::{self, Path, PathBuf},
    process::{self, Command},
};

use super::install::users_cargo;
use crate::{
    manifest,
    run::{Result, run},
    sources::read,
};

/// A directory outside the checkout, which is removed on drop.
pub(super) struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    pub(super) fn create(name: &str) -> Result<Self> {
        let path = env::temp_dir().join(format!("{name}-{}", process::id()));
        fs::create_dir(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

pub(super) struct Program(TemporaryDirectory);

impl Program {
    /// Creates a program without dependencies.
    pub(super) fn create(name: &str) -> Result<Self> {
        let directory = TemporaryDirectory::create(name)?;
        let mut init = users_cargo("init --quiet --vcs none --name application")?;
        init.arg(directory.path());
        run(init).map(|()| Self(directory))
    }

    pub(super) fn directory(&self) -> &Path {
        self.0.path()
    }

    /// Prepares a cargo command in the program's directory.
    pub(super) fn cargo(&self, words: &str) -> Result<Command> {
        let mut cargo = users_cargo(words)?;
        cargo.current_dir(self.directory());
        Ok(cargo)
    }

    /// Runs a cargo command from the manual, but takes our crates from this checkout.
    pub(super) fn follow(&self, words: &str) -> Result {
        let clone = path::absolute(".").map_err(|error| format!("invalid checkout: {error}"))?;
        let mut cargo = self.cargo("--quiet")?;
        for word in words.split_whitespace() {
            match word.split_once("path/to/clone/") {
                Some((_, directory)) => cargo.arg(clone.join(directory)),
                None => cargo.arg(word),
            };
        }

        // Once the crates are published, the manual adds them from the registry instead.
        let is_named = |name: &&String| words.split_whitespace().any(|word| word == *name);
        if let Some(name) = manifest::published()?.iter().find(is_named)
            && words.starts_with("add ")
            && !words.contains("--path")
        {
            cargo.arg("--path").arg(clone.join(name));
        }
        run(cargo)
    }

    /// Writes a file of the program.
    pub(super) fn write(&self, file: &str, text: &str) -> Result {
        let file = self.directory().join(file);
        let failed = |error: io::Error| format!("failed to write {}: {error}", file.display());
        fs::create_dir_all(file.with_file_name("")).map_err(failed)?;
        fs::write(&file, text).map_err(failed)
    }

    /// Replaces the program's dependencies with these lines of a manifest, and forgets the
    /// versions that Cargo has selected.
    pub(super) fn depend_on(&self, dependencies: &str) -> Result {
        let package = "[package]\nname = \"application\"\nedition = \"2024\"\n";
        self.write("Cargo.toml", &format!("{package}\n[dependencies]\n{dependencies}"))?;
        self.write("Cargo.lock", "version = 4\n")
    }

    /// Returns the packages from a registry in the program's lock file, with their versions.
    pub(super) fn locked(&self) -> Result<Vec<(String, String)>> {
        Ok(registry_packages(&read(self.directory().join("Cargo.lock"))?))
    }
}

/// Returns the line of a manifest that adds the facade of a checkout, with features that are
/// separated by commas.
pub(super) fn facade(checkout: &Path, features: &str) -> Result<String> {
    let path = path::absolute(checkout.join("leasehold"))
        .map_err(|error| format!("invalid checkout: {error}"))?;
    let features: Vec<_> = features.split(',').collect();
    Ok(format!("leasehold = {{ path = {path:?}, features = {features:?} }}\n"))
}

fn registry_packages(lock_file: &str) -> Vec<(String, String)> {
    let package = |entry: &str| {
        let field = |key: &str| {
            let line = entry.lines().find_map(|line| line.strip_prefix(key))?;
            Some(line.split('"').nth(1)?.to_owned())
        };
        field("source = ")?;
        Some((field("name = ")?, field("version = ")?))
    };
    lock_file.split("[[package]]").filter_map(package).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_from_a_path_are_not_listed() {
        let lock_file = "version = 4\n\n[[package]]\nname = \"ours\"\nversion = \"0.1.0\"\n\n\
                         [[package]]\nname = \"url\"\nversion = \"2.5.0\"\nsource = \"registry+x\"\n";
        assert_eq!(registry_packages(lock_file), [("url".to_owned(), "2.5.0".to_owned())]);
    }
}
