//! Finds or installs Rust for another version or target than this program's.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    run::{Result, cargo, command, output, run},
    tools,
};

pub(crate) const ARM: &str = "aarch64-unknown-linux-gnu";
pub(crate) const MACOS: &str = "aarch64-apple-darwin";
pub(crate) const WINDOWS: &str = "x86_64-pc-windows-msvc";

/// The features that the published crates use, and that are unstable in a fallback compiler.
const NEWER_FEATURES: &str = "atomic_try_update,drop_guard,never_type";

/// A compiler, with a build directory of its own.
pub(crate) struct Toolchain {
    /// The directory with `cargo` and `rustc`.
    programs: PathBuf,
    version: String,
    /// Whether it is older than our minimum.
    is_fallback: bool,
}

impl Toolchain {
    /// Uses rustup's toolchain of this version if it is installed, and otherwise conda-forge's.
    pub(crate) fn find(version: &str) -> Result<Self> {
        let installed = output(command("rustup toolchain list")).unwrap_or_default();
        let programs = match name_in(&installed, version) {
            Some(name) => {
                let cargo = output(command(&format!("rustup which --toolchain {name} cargo")))?;
                Path::new(cargo.trim()).with_file_name("")
            }
            None => tools::from_conda_forge(&format!("rust-{version}"), &format!("rust={version}"))
                .map_err(|error| format!("{error}; or run `rustup toolchain install {version}`"))?
                .join("bin"),
        };
        Ok(Self { programs, version: version.to_owned(), is_fallback: false })
    }

    /// Adds these targets to the current toolchain. Where rustup cannot download them, installs
    /// conda-forge's compiler of the version `fallback` instead.
    pub(crate) fn cross(targets: &[&str], fallback: &str) -> Result<Self> {
        if run(command(&format!("rustup target add {}", targets.join(" ")))).is_ok() {
            let cargo = output(command("rustup which cargo"))?;
            let programs = Path::new(cargo.trim()).with_file_name("");
            let version = output(command("rustc --version"))?;
            let version = version.split_whitespace().nth(1).ok_or("rustc printed no version")?;
            return Ok(Self { programs, version: version.to_owned(), is_fallback: false });
        }

        let mut packages = format!("rust={fallback}");
        for target in targets {
            packages += &format!(" rust-std-{target}={fallback}");
        }
        let prefix = tools::from_conda_forge(&format!("rust-{fallback}-targets"), &packages)?;
        Ok(Self { programs: prefix.join("bin"), version: fallback.to_owned(), is_fallback: true })
    }

    pub(crate) fn version(&self) -> &str {
        &self.version
    }

    pub(crate) fn target_directory(&self) -> Result<PathBuf> {
        tools::directory(&format!("target-{}", self.version))
    }

    /// Prepares a command of this toolchain's Cargo.
    pub(crate) fn cargo(&self, words: &str) -> Result<Command> {
        let path = env::var_os("PATH").unwrap_or_default();
        let path = [self.programs.clone()].into_iter().chain(env::split_paths(&path));
        let path = env::join_paths(path).map_err(|error| format!("invalid PATH: {error}"))?;

        let mut cargo = cargo(words);
        cargo.env("PATH", path);
        cargo.env("CARGO_TARGET_DIR", self.target_directory()?);
        // Rustup and Cargo have pointed these at the current toolchain.
        for name in ["CARGO", "LD_LIBRARY_PATH", "RUSTC", "RUSTUP_TOOLCHAIN"] {
            cargo.env_remove(name);
        }

        if self.is_fallback {
            cargo.arg("--ignore-rust-version").env("RUSTC_BOOTSTRAP", "1");
            let features = format!("-Zcrate-attr=feature({NEWER_FEATURES})");
            cargo.env("RUSTFLAGS", features + " --allow=stable_features");
        }
        Ok(cargo)
    }
}

/// Finds the installed toolchain for a version, such as `1.100.1-x86_64-…` for `1.100`.
fn name_in<'a>(installed: &'a str, version: &str) -> Option<&'a str> {
    let mut names = installed.lines().filter_map(|line| line.split_whitespace().next());
    names.find(|name| {
        name.strip_prefix(version)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '-']))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_toolchain_by_version_prefix() {
        let installed = "stable-x86_64 (active, default)\n1.100.1-x86_64\n1.95-x86_64\n";
        assert_eq!(name_in(installed, "1.100"), Some("1.100.1-x86_64"));
        assert_eq!(name_in(installed, "1.95"), Some("1.95-x86_64"));
        assert_eq!(name_in(installed, "1.10"), None);
        assert_eq!(name_in("", "1.100"), None);
    }
}
