//! Builds `lockctl` as `cargo install` does for a user who leaves out `--locked`.

use std::{
    env,
    path::{self, PathBuf},
    process::Command,
};

use super::copy;
use crate::{
    manifest,
    run::{Result, cargo, run},
    tools,
};

/// Prepares a cargo command outside the checkout, without what `.cargo/config.toml` and the tests
/// have added to the environment.
pub(super) fn users_cargo(words: &str) -> Result<Command> {
    let mut cargo = cargo(words);
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        let ours = ["CARGO_RESOLVER_", "K8S_", "LOCK_", "RUST_TEST_", "RUSTFLAGS"];
        if ours.iter().any(|prefix| text.starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(env::temp_dir()).env("CARGO_TARGET_DIR", tools::directory("user")?);
    cargo.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_INCREMENTAL", "0");
    Ok(cargo)
}

/// Installs `lockctl` from this repository's latest commit, and returns the path of the binary.
///
/// Cargo then honours the workspace's minimum Rust version when it selects dependencies.
pub(crate) fn install_lockctl() -> Result<PathBuf> {
    let repository = path::absolute(".").map_err(|error| format!("invalid checkout: {error}"))?;
    let root = tools::directory("lockctl")?;
    let mut install = users_cargo("install lockctl --all-features --debug --force --git")?;
    install.arg(format!("file://{}", repository.display())).arg("--root").arg(&root);
    run(install).map(|()| root.join("bin/lockctl"))
}

/// Compiles `lockctl` with the dependencies that an installation from a registry selects: the
/// newest, whatever compiler they need.
pub(super) fn check_lockctl_from_a_registry() -> Result {
    let mut check = users_cargo("check --package lockctl --manifest-path")?;
    check.arg(copy::workspace("new-application", &manifest::published()?)?);
    check.env("CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS", "allow");
    run(check)
}
