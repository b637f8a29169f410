//! Finds the tools that some tasks need, or installs them under the target directory.

use std::{
    env, fs,
    path::{self, PathBuf},
};

use crate::run::{Result, cargo, command, output, run};

/// The variable that moves the tools and their builds out of the target directory.
const VARIABLE: &str = "LOCK_TEST_TOOLS";

/// Returns Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from)
}

/// Returns the absolute path of a tool's installation directory.
pub(crate) fn directory(name: &str) -> Result<PathBuf> {
    let tools = env::var_os(VARIABLE).map_or_else(|| target().join("tools"), PathBuf::from);
    let directory = tools.join(name);
    path::absolute(&directory).map_err(|error| format!("{}: {error}", directory.display()))
}

/// Like [`directory`], but leaves the directory empty.
pub(crate) fn empty_directory(name: &str) -> Result<PathBuf> {
    let path = directory(name)?;
    let removed = if path.exists() { fs::remove_dir_all(&path) } else { Ok(()) };
    let created = removed.and_then(|()| fs::create_dir_all(&path));
    created.map_err(|error| format!("failed to empty {}: {error}", path.display())).map(|()| path)
}

/// Finds a program on the `PATH`, or builds it from crates.io, which takes minutes.
pub(crate) fn from_crates_io(name: &str) -> Result<PathBuf> {
    if output(command(&format!("{name} --version"))).is_ok() {
        return Ok(name.into());
    }
    let root = directory(name)?;
    let program = root.join("bin").join(name);
    if !program.exists() {
        let mut install = cargo(&format!("install {name} --locked --root"));
        install.arg(root);
        run(install)?;
    }
    Ok(program)
}

/// Installs conda-forge packages into the tool directory `name`, unless an earlier run did so.
/// `arguments` lists the packages, and any options for `micromamba create`.
pub(crate) fn from_conda_forge(name: &str, arguments: &str) -> Result<PathBuf> {
    let prefix = directory(name)?;
    // An interrupted installation leaves the directory behind, but not this file.
    let marker = prefix.join("installed");
    if marker.exists() {
        return Ok(prefix);
    }
    if output(command("micromamba --version")).is_err() {
        return Err(format!("installing {name} from conda-forge needs `micromamba` on the PATH"));
    }
    let mut create = command("micromamba create --yes --quiet --override-channels -c conda-forge");
    create.arg("--prefix").arg(&prefix).args(arguments.split_whitespace());
    run(create)?;
    fs::write(&marker, arguments).map_err(|error| format!("{}: {error}", marker.display()))?;
    Ok(prefix)
}

/// Installs a version of an npm package, unless an earlier run did so. Returns its directory.
pub(crate) fn from_npm(name: &str, version: &str) -> Result<PathBuf> {
    let prefix = directory(&format!("{name}-{version}"))?;
    let marker = prefix.join("installed");
    if !marker.exists() {
        if output(command("npm --version")).is_err() {
            return Err(format!("installing {name} needs Node.js 26 and `npm` on the PATH"));
        }
        let options = "--ignore-scripts --no-audit --no-fund --prefix";
        let mut install = command(&format!("npm install {name}@{version} {options}"));
        install.arg(&prefix);
        run(install)?;
        fs::write(&marker, "").map_err(|error| format!("{}: {error}", marker.display()))?;
    }
    Ok(prefix.join("node_modules").join(name))
}
