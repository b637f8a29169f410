//! A directory that stands in for crates.io, with our packages and the crates that they depend on.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;

use super::install::users_cargo;
use crate::{
    manifest,
    run::{Result, command, output, run},
    tools,
};

pub(super) struct Registry {
    directory: PathBuf,
    /// The version of our packages.
    version: String,
}

impl Registry {
    /// Packages and verifies the crates of a prepared repository, and creates a registry with them.
    pub(super) fn publish(repository: &Path, version: &str) -> Result<Self> {
        let packages = tools::directory("rehearsal/owner/package")?;
        let _ = fs::remove_dir_all(&packages); // it may not exist
        run(Self::owners_cargo(repository, "publish --workspace --dry-run")?)?;

        // A dry run does not keep the packages.
        let crates = manifest::published()?;
        let package = format!("package --quiet --no-verify -p {}", crates.join(" -p "));
        run(Self::owners_cargo(repository, &package)?)?;

        // This also removes the packages of an earlier run.
        let directory = tools::directory("rehearsal/registry")?;
        let mut vendor =
            Self::owners_cargo(repository, "vendor --quiet --locked --versioned-dirs")?;
        vendor.arg(&directory);
        run(vendor)?;

        let registry = Self { directory, version: version.to_owned() };
        for name in &crates {
            registry.add(name, &packages.join(format!("{name}-{version}.crate")))?;
        }
        Ok(registry)
    }

    /// Prepares a cargo command in the repository that is being published.
    pub(super) fn owners_cargo(repository: &Path, words: &str) -> Result<Command> {
        let mut cargo = users_cargo(words)?;
        cargo.current_dir(repository).env("CARGO_TARGET_DIR", tools::directory("rehearsal/owner")?);
        Ok(cargo)
    }

    /// Prepares a cargo command that takes all crates from this registry.
    pub(super) fn users_cargo(&self, directory: &Path, words: &str) -> Result<Command> {
        // Cargo ignores every `--config` before the subcommand if there is another after it.
        let (subcommand, arguments) = words.split_once(' ').unwrap_or((words, ""));
        let mut cargo = users_cargo(subcommand)?;
        cargo.args(["--config", "source.crates-io.replace-with='rehearsal'", "--config"]);
        cargo.arg(format!("source.rehearsal.directory={:?}", self.directory));
        cargo.args(arguments.split_whitespace());

        cargo.current_dir(directory).env("CARGO_TARGET_DIR", Self::users_target()?);
        Ok(cargo)
    }

    /// Returns the target directory of [`users_cargo`](Self::users_cargo).
    pub(super) fn users_target() -> Result<PathBuf> {
        tools::directory("rehearsal/user")
    }

    /// Returns the directory with the contents of one of our packages.
    pub(super) fn sources_of(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}-{}", self.version))
    }

    fn add(&self, name: &str, package: &Path) -> Result {
        let mut tar = command("tar -xzf");
        tar.arg(package).arg("-C").arg(&self.directory);
        run(tar)?;

        // Cargo compares this with the lock files in the other packages.
        let mut sum = command("sha256sum");
        sum.arg(package);
        let checksums = json!({ "files": {}, "package": output(sum)?.split(' ').next() });
        let file = self.sources_of(name).join(".cargo-checksum.json");
        let failed = |error: io::Error| format!("failed to write {}: {error}", file.display());
        fs::write(&file, checksums.to_string()).map_err(failed)
    }
}
