//! The servers that Debian lacks, which are installed under the target directory.

use std::{env, path::PathBuf};

use crate::{run::Result, tools};

/// A server, and the variable with which the tests find it.
#[derive(Clone, Copy)]
pub(super) struct Download {
    variable: &'static str,
    install: fn() -> Result<PathBuf>,
}

pub(super) const KUBERNETES: Download = Download {
    variable: "LOCK_TEST_KUBERNETES",
    install: || programs("kubernetes-1.34", "kubernetes-server=1.34 kubernetes-client=1.34"),
};

pub(super) const DYNALITE: Download =
    Download { variable: "LOCK_TEST_DYNALITE", install: || tools::from_npm("dynalite", "4.0.0") };

pub(super) const AZURITE: Download =
    Download { variable: "LOCK_TEST_AZURITE", install: || tools::from_npm("azurite", "3.38.0") };

pub(super) const MINIO: Download = Download {
    variable: "LOCK_TEST_MINIO",
    install: || programs("minio-2025.01.20", "minio-server=2025.01.20"),
};

pub(super) const ALL: [Download; 4] = [KUBERNETES, DYNALITE, AZURITE, MINIO];

/// Returns whether there is a Kubernetes server to be had. conda-forge has none for Linux on Arm.
pub(super) fn has_kubernetes() -> bool {
    !cfg!(all(target_os = "linux", target_arch = "aarch64"))
        || env::var_os(KUBERNETES.variable).is_some()
}

fn programs(name: &str, packages: &str) -> Result<PathBuf> {
    Ok(tools::from_conda_forge(name, packages)?.join("bin"))
}

/// Installs any of the servers that are missing. Returns the variables that the tests need.
pub(super) fn ensure(servers: &[Download]) -> Result<Vec<(&'static str, PathBuf)>> {
    let ensure = |&Download { variable, install }| match env::var_os(variable) {
        Some(directory) => Ok((variable, directory.into())),
        None => match install() {
            Ok(directory) => Ok((variable, directory)),
            Err(error) => Err(format!("{error}; or set {variable}, as `cargo xtask` describes")),
        },
    };
    servers.iter().map(ensure).collect()
}
