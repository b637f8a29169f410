//! Checks that adding or updating `leasehold` does not conflict with a program's own dependencies.
//!
//! A new application cannot show such a conflict, because it accepts the newest version of
//! everything. These checks only resolve dependencies, and compile nothing.

use std::{collections::BTreeSet, fmt::Write as _, path::Path, process::Command};

use super::{
    copy,
    program::{Program, facade},
};
use crate::{
    manifest,
    releases::RELEASED,
    run::{Result, output, try_all},
};

/// The first release whose lower bounds are compared with ours. All later ones are, too.
const FIRST_COMPARED: &str = "93b407bc";

/// The packages of which we now need a higher version than a release did, each with the reason.
const RAISED: [(&str, &str, &str); 0] = [];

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
    let mut outcomes = vec![
        beside_old_libraries(&program),
        ring_needs_tls(&program),
        proptest_is_optional(&program),
    ];

    let mut compared = Vec::new();
    for commit in RELEASED.lines().skip_while(|commit| !commit.starts_with(FIRST_COMPARED)) {
        outcomes.push(lowest_versions_of(&program, commit));
        compared.push(format!("{commit:.8}"));
    }

    try_all(outcomes, |outcome| outcome)?;
    Ok(format!("the lowest versions of {}", compared.join(" and ")))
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

/// Checks that a program can update from a release without changing any other version, even if it
/// has the lowest ones that the release accepted.
fn lowest_versions_of(program: &Program, commit: &str) -> Result {
    let release = copy::release(commit)?;
    // A program that names a deleted feature has to drop it first, as the changelog says.
    let current = manifest::features("leasehold")?;
    let mut features = manifest::features_in(&release, "leasehold")?;
    features.retain(|feature| current.contains(feature));
    let raised: Vec<_> = RAISED.iter().filter(|(since, ..)| commit.starts_with(since)).collect();
    for (_, name, reason) in &raised {
        println!("{name} is exempt for {commit:.8}: {reason}");
    }

    // A single feature allows the lowest versions, and all together show what they do to each other.
    let all = features.join(",");
    try_all(features.iter().chain([&all]), |features| {
        let failed = |why| format!("`{features}` of {commit:.8}: {why}");
        program.depend_on(&facade(&release, features)?)?;
        let mut lowest = program.cargo("generate-lockfile -Z minimal-versions")?;
        // This unlocks the unstable flag on stable Cargo.
        lowest.env("RUSTC_BOOTSTRAP", "1");
        resolve(lowest).map_err(failed)?;

        let mut pinned = BTreeSet::from_iter(program.locked()?);
        pinned.retain(|(name, _)| !raised.iter().any(|(_, exempt, _)| exempt == name));
        program.depend_on(&(facade(Path::new("."), features)? + &exactly(&pinned)))?;
        resolve(program.cargo("generate-lockfile")?).map_err(failed)
    })
}

/// Returns the lines of a manifest that require exactly these versions.
fn exactly(packages: &BTreeSet<(String, String)>) -> String {
    let mut lines = String::new();
    // The keys are made up, because a package can appear in several versions.
    for (index, (name, version)) in packages.iter().enumerate() {
        let requirement = format!("={}", version.split('+').next().unwrap_or_default());
        let _ = writeln!(
            lines,
            "pin{index} = {{ package = {name:?}, version = {requirement:?}, default-features = false }}"
        );
    }
    lines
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
