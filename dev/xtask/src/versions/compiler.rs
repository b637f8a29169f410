//! Builds and tests with the oldest compiler that the crates support.

use crate::{
    manifest,
    run::{Result, output, run},
    toolchain::Toolchain,
};

/// Compiles every crate with the minimum Rust version, and runs the README's test command with it.
pub(crate) fn minimum_rust() -> Result<String> {
    let compiler = Toolchain::find(&manifest::rust_version()?)?;
    run(compiler.cargo("check --locked --workspace --all-features")?)?;
    run(compiler.cargo("check --locked --workspace --no-default-features")?)?;
    run(compiler.cargo("xtask test")?)?;
    let version = output(compiler.cargo("--version")?)?;
    Ok(version.trim().to_owned())
}
