//! Checks that adding `leasehold` does not conflict with a program's own dependencies.
//!
//! A new application cannot show such a conflict, because it accepts the newest version of
//! everything. These checks only resolve dependencies, and compile nothing.

use std::{path::Path, process::Command};

use super::program::{Program, facade};
use crate::run::{Result, output, try_all};

/// Versions that are too old for the cloud stores and Kubernetes, but that a program may use for
/// its own purposes.
const OLD_LIBRARIES: [&str; 4] = [
    r#"aws-config = "=1.5.11""#,
    r#"object_store = "=0.14.0""#,
    r#"hyper = "=1.11.0""#,
    r#"kube = "=3.1.0""#,
];

/// The crates that only the features of their own stores may bring into a lock file.
const HEAVY: [&str; 4] = ["aws-config", "hyper", "kube", "object_store"];

/// The features that work with TLS, and whether each is a store that connects to a server.
const BESIDE_TLS: [(&str, bool); 10] = [
    ("azure", true),
    ("dynamodb", true),
    ("etcd", true),
    ("gcs", true),
    ("kubernetes", true),
    ("mysql", true),
    ("postgres", true),
    ("redis", true),
    ("s3", true),
    ("sqlite", false),
];

/// Runs the checks of this module.
pub(crate) fn pinned_programs() -> Result<String> {
    let program = Program::create("pinned-program")?;
    let checks = [beside_old_libraries, ring_needs_tls, proptest_is_optional];
    try_all(checks, |check| check(&program)).map(|()| String::new())
}

/// Checks that only the feature `testkit-proptest` puts proptest into a lock file.
fn proptest_is_optional(program: &Program) -> Result {
    program.depend_on(&facade(Path::new("."), "recipes,testkit")?)?;
    resolve(program.cargo("generate-lockfile")?)?;
    match program.locked()?.iter().any(|(name, _)| name == "proptest") {
        true => Err("`recipes,testkit` makes Cargo resolve proptest".to_owned()),
        false => Ok(()),
    }
}

/// Checks that Redis and PostgreSQL impose nothing on behalf of the stores that are switched off.
fn beside_old_libraries(program: &Program) -> Result {
    try_all(["redis,tls", "postgres,tls"], |features| {
        let ours = facade(Path::new("."), features)?;
        program.depend_on(&ours)?;
        resolve(program.cargo("generate-lockfile")?)?;
        let locked = program.locked()?;
        println!("`{features}` locks {} packages from the registry", locked.len());

        let mut outcomes = Vec::new();
        for (name, _) in locked.iter().filter(|(name, _)| HEAVY.contains(&name.as_str())) {
            outcomes.push(Err(format!("`{features}` makes Cargo resolve {name}")));
        }
        for library in OLD_LIBRARIES {
            program.depend_on(&format!("{ours}{library}\n"))?;
            let resolved = resolve(program.cargo("generate-lockfile")?);
            outcomes.push(resolved.map_err(|why| format!("`{features}` with {library}: {why}")));
        }
        try_all(outcomes, |outcome| outcome)
    })
}

/// Checks that rustls gets its feature `ring` only from `tls` together with a store that uses it.
///
/// A program that relies on rustls's default of aws-lc panics as soon as both are enabled.
fn ring_needs_tls(program: &Program) -> Result {
    try_all(BESIDE_TLS, |(store, has_server)| {
        try_all([("tls", has_server), ("tls-no-provider", false)], |(tls, is_expected)| {
            let ours = facade(Path::new("."), &format!("{store},{tls}"))?;
            program.depend_on(&format!("{ours}rustls = \"0.23\"\n"))?;

            let tree = "tree --edges normal --depth 0 --package rustls --format {f}";
            let features = output(program.cargo(tree)?)?;
            let has_ring = features.trim().split(',').any(|feature| feature == "ring");
            match has_ring == is_expected {
                true => Ok(()),
                false => Err(format!("`{store},{tls}` gives rustls {}", features.trim())),
            }
        })
    })
}

/// Runs a command that resolves dependencies. The error is the first line of Cargo's.
fn resolve(mut cargo: Command) -> Result {
    let output = cargo.output().map_err(|error| format!("failed to run cargo: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let messages = String::from_utf8_lossy(&output.stderr);
    eprint!("{messages}");
    let error = messages.lines().find_map(|line| line.strip_prefix("error: "));
    Err(error.unwrap_or("Cargo failed").trim_end_matches('.').to_owned())
}
