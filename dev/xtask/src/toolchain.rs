//! Builds for another target than this program's.

use std::{path::PathBuf, process::Command};

use crate::{
    run::{Result, cargo, command, run},
    tools,
};

pub(crate) const ARM: &str = "aarch64-unknown-linux-gnu";
pub(crate) const MACOS: &str = "aarch64-apple-darwin";
pub(crate) const WINDOWS: &str = "x86_64-pc-windows-msvc";

/// Returns the build directory of these builds.
pub(crate) fn target_directory() -> Result<PathBuf> {
    tools::directory("cross")
}

/// Installs the standard library for `target`, and prepares a cargo command that builds for it.
pub(crate) fn cargo_for(target: &str, words: &str) -> Result<Command> {
    run(command(&format!("rustup target add {target}")))?;
    let mut cargo = cargo(&format!("{words} --target {target}"));
    cargo.env("CARGO_TARGET_DIR", target_directory()?);
    Ok(cargo)
}
