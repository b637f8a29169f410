//! Finds or installs the servers that the tests start.

use std::{
    env,
    path::{Path, PathBuf},
};

use crate::{
    run::{Result, command, output, run},
    tools,
};

/// The oldest major version of Redis that runs all tests.
const MINIMUM: u32 = 7;

/// The environment variable that selects a Redis server binary other than `redis-server`.
const VARIABLE: &str = "LOCK_TEST_REDIS_SERVER";

/// Installs the database servers and `openssl` if they are missing. Returns the environment
/// variable that the tests need to find Redis, if any.
///
/// # Errors
///
/// Fails if a missing program cannot be installed, or if Redis is too old.
pub(super) fn ensure() -> Result<Option<(&'static str, String)>> {
    let missing = missing();
    if !missing.is_empty() {
        install(&missing)?;
    }
    let (name, version) = server().ok_or("a server was installed, but it is not on the PATH")?;
    let version = version.trim();
    match major(version) {
        Some(major) if major >= MINIMUM => println!("{name}: {version}"),
        _ => return Err(format!("{name} is too old, {MINIMUM} or later is needed: {version}")),
    }
    Ok((name != "redis-server").then_some((VARIABLE, name)))
}

/// Installs Prometheus and `promtool` if they are missing.
pub(super) fn ensure_prometheus() -> Result {
    // Older Debian releases have both programs in the first package.
    for program in ["prometheus", "promtool"] {
        if !runs(&format!("{program} --version")) {
            install(&[program])?;
        }
    }
    Ok(())
}

/// Installs the Kubernetes programs if they are missing. Returns the environment variable
/// that the tests need to find them.
pub(super) fn ensure_kubernetes() -> Result<(&'static str, PathBuf)> {
    const VARIABLE: &str = "LOCK_TEST_KUBERNETES";
    let programs = match env::var_os(VARIABLE) {
        Some(programs) => programs.into(),
        None => tools::from_conda_forge(
            "kubernetes-1.34",
            "kubernetes-server=1.34 kubernetes-client=1.34",
        )
        .map_err(|error| {
            format!("{error}; or set {VARIABLE} to the directory with kube-apiserver")
        })?
        .join("bin"),
    };
    Ok((VARIABLE, programs))
}

/// Installs Valkey if it is missing. Returns the environment variable that makes the tests use it.
pub(super) fn ensure_valkey() -> Result<(&'static str, PathBuf)> {
    let program = match runs("valkey-server --version") {
        true => "valkey-server".into(),
        false => tools::from_conda_forge("valkey", "valkey-server")?.join("bin/valkey-server"),
    };
    Ok((VARIABLE, program))
}

fn runs(words: &str) -> bool {
    output(command(words)).is_ok()
}

/// Lists the Debian packages whose programs are missing.
fn missing() -> Vec<&'static str> {
    let has_etcd = env::var_os("LOCK_TEST_ETCD").is_some();
    let found = [
        ("redis-server", server().is_some()),
        ("postgresql", runs("postgres --version") || Path::new("/usr/lib/postgresql").is_dir()),
        ("pgbouncer", runs("pgbouncer --version")),
        ("mariadb-server-core", runs("mariadbd --version")),
        ("mariadb-client-core", runs("mariadb --version")),
        ("etcd-server", has_etcd || runs("etcd --version")),
        ("etcd-client", has_etcd || runs("etcdctl version")),
        ("openssl", runs("openssl version")),
    ];
    found.into_iter().filter(|(_, found)| !found).map(|(package, _)| package).collect()
}

/// Finds the Redis server and returns its name and version output.
fn server() -> Option<(String, String)> {
    let chosen = env::var(VARIABLE).ok();
    let known = ["redis-server", "valkey-server"].map(str::to_owned);
    chosen.into_iter().chain(known).find_map(|name| {
        let mut version = command(&name);
        version.arg("--version");
        Some((name, output(version).ok()?))
    })
}

/// Reads the major version of `Redis server v=7.0.15 …` or `Valkey server v=8.1.1 …`.
fn major(text: &str) -> Option<u32> {
    let version = text.split_whitespace().find_map(|word| word.strip_prefix("v="))?;
    version.split('.').next()?.parse().ok()
}

/// Installs Debian packages if that needs no password. Otherwise the error says what to run.
fn install(packages: &[&str]) -> Result {
    let debian = runs("apt-get --version");
    let root = output(command("id -u")).is_ok_and(|id| id.trim() == "0");
    let shell = if debian && root {
        "sh"
    } else if debian && runs("sudo -n true") {
        "sudo -n sh"
    } else {
        let packages = packages.join(" ");
        return Err(format!(
            "not found: {packages} (the tests start their own servers)\n\
             on Debian or Ubuntu, run: sudo apt-get install {packages}"
        ));
    };
    let mut install = command(shell);
    install.arg("dev/xtask/install.sh").args(packages);
    run(install)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_major_version_of_redis_and_valkey() {
        let redis = "Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64";
        assert_eq!(major(redis), Some(7));
        assert_eq!(major("Valkey server v=8.1.1 sha=00000000:0 malloc=libc bits=64"), Some(8));
        assert_eq!(major("Redis server v=unstable"), None);
        assert_eq!(major(""), None);
    }
}
