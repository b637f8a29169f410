//! Packages the published crates, and compiles what a user would download.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

use crate::{
    manifest,
    run::{Result, cargo, command, run},
};

/// Packages every published crate and compiles the packages against each other.
///
/// This bypasses Cargo's verification, which caches unpacked sibling crates by name and version and
/// would compile against stale copies as long as the version is unchanged.
pub(crate) fn package() -> Result<String> {
    let directory = packages()?;
    let mut check = cargo("check --workspace --all-features --manifest-path");
    check.arg(directory.join("Cargo.toml")).arg("--target-dir").arg(target());
    run(check).map(|()| String::new())
}

/// Copies a crate from outside the workspace and makes the copy depend on the packages instead of
/// the sources. Returns the copy's directory.
pub(crate) fn with_packages(directory: &Path) -> Result<PathBuf> {
    let packages = packages()?;
    let failed = |error: io::Error| format!("failed to copy {}: {error}", directory.display());
    let copy = packages.join("outside");
    fs::create_dir(&copy).map_err(failed)?;
    for entry in fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if !["target", "Cargo.lock"].map(Into::into).contains(&entry.file_name()) {
            let mut cp = command("cp -R");
            cp.arg(entry.path()).arg(&copy);
            run(cp)?;
        }
    }
    let manifest = copy.join("Cargo.toml");
    let text = fs::read_to_string(&manifest).map_err(failed)?;
    let version = manifest::version()?;
    fs::write(&manifest, redirect_to_packages(&text, &version)).map_err(failed)?;
    fs::copy("Cargo.lock", copy.join("Cargo.lock")).map_err(failed)?;
    Ok(copy)
}

/// Redirects path dependencies on our crates to the unpacked packages.
fn redirect_to_packages(manifest: &str, version: &str) -> String {
    let line = |line: &str| match line.split_once("\"../../") {
        Some((start, rest)) => {
            let (name, end) = rest.split_once('"').unwrap_or((rest, ""));
            format!("{start}\"../package/{name}-{version}\"{end}\n")
        }
        None => format!("{line}\n"),
    };
    manifest.lines().map(line).collect()
}

/// Returns Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from)
}

/// Packages every published crate and unpacks them into a workspace. Returns its directory.
fn packages() -> Result<PathBuf> {
    let directory = target().join("published");
    recreate(&directory)
        .map_err(|error| format!("failed to clear {}: {error}", directory.display()))?;

    let mut package = cargo("package --allow-dirty --no-verify");
    for name in manifest::published()? {
        package.args(["--package", &name]);
    }
    package.arg("--target-dir").arg(&directory);
    run(package)?;
    unpack(&directory)?;
    Ok(directory)
}

fn recreate(directory: &Path) -> io::Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory)
}

/// Unpacks every package in `directory` and writes a workspace manifest that contains them.
fn unpack(directory: &Path) -> Result {
    let failed = |error: io::Error| format!("failed to unpack in {}: {error}", directory.display());
    let version = manifest::version()?;
    let packages = directory.join("package");
    let mut text = format!(
        "[workspace]\nresolver = \"3\"\nmembers = [\"package/*-{version}\"]\n\n\
         [patch.crates-io]\n"
    );
    for entry in fs::read_dir(&packages).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(name) = file.strip_suffix(&format!("-{version}.crate")) else { continue };
        text += &format!("{name}.path = \"package/{name}-{version}\"\n");
        // Packaged files have a fixed modification time, which would hide changes from Cargo. `-m`
        // sets it to the current time.
        let mut tar = command("tar -xmzf");
        tar.arg(&path).arg("-C").arg(&packages);
        run(tar)?;
    }
    fs::write(directory.join("Cargo.toml"), text).map_err(failed)?;
    fs::copy("Cargo.lock", directory.join("Cargo.lock")).map_err(failed)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_workspace_paths_to_packages() {
        let manifest = "[patch.crates-io]\nlock-core = { path = \"../../lock-core\" }\n";
        let expected = "[patch.crates-io]\nlock-core = { path = \"../package/lock-core-0.1.0\" }\n";
        assert_eq!(redirect_to_packages(manifest, "0.1.0"), expected);
    }
}
