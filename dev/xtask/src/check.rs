//! The static checks behind `cargo xtask check`. None of them modifies a tracked file.

mod citations;
mod crates;
mod facade;
mod includes;
mod installed;
mod jitter;
pub(crate) mod links;
mod order;

use std::{fs, process::ExitCode, time::Instant};

use crate::{
    manifest,
    run::{Result, cargo, output, run, show, try_all},
    tools,
};

/// Crates that `lock-core` must not depend on, because only backends need them.
const FORBIDDEN_IN_CORE: [&str; 6] =
    ["redis", "rustls", "openssl", "native-tls", "ring", "aws-lc-sys"];

/// The facade's features that compile `ring` for signatures. The release part `pinned-programs`
/// checks that they do not enable it in rustls.
const SIGN_WITH_RING: [&str; 3] = ["azure", "gcs", "s3"];

/// Crates that build against the workspace without being members.
const OUTSIDE: [&str; 3] = ["examples/backend", "dev/compat/peer", "dev/any-host-name"];

/// A check: its name in the summary, and a function that returns a remark for the summary.
type Step = (&'static str, fn() -> Result<String>);

const STEPS: [Step; 16] = [
    ("format", || run_cargo("fmt --all --check")),
    ("lints", lints),
    ("lints, no features", no_features),
    ("crates outside the workspace", outside),
    ("benchmarks", benchmarks),
    ("docs", docs),
    ("imports run one way", imports),
    ("the facade is complete", || report(&facade::check()?)),
    ("lock-harness is a dev-dependency", || report(&crates::harness_dependents()?)),
    ("#[path] stays in its crate", || report(&includes::foreign_paths()?)),
    ("jitter has one source", || report(&jitter::other_sources()?)),
    ("links", || report(&links::check()?)),
    ("citations", || report(&citations::check()?)),
    ("dependencies of lock-core", core_dependencies),
    ("crypto providers", crypto_providers),
    ("features of an installed lockctl", || report(&installed::check()?)),
];

/// Runs every check whose name contains `filter`, continuing after failures, and prints a summary.
pub(crate) fn check(filter: &str) -> Result<ExitCode> {
    let steps: Vec<_> = STEPS.into_iter().filter(|(name, _)| name.contains(filter)).collect();
    if steps.is_empty() {
        let names = STEPS.map(|(name, _)| name).join("; ");
        return Err(format!("no check matches `{filter}`; available checks: {names}"));
    }
    let mut outcomes = Vec::new();
    for (name, step) in steps {
        println!("\n== {name}");
        let start = Instant::now();
        let outcome = step().inspect_err(|error| println!("{error}"));
        outcomes.push((format!("{name}, {} s", start.elapsed().as_secs()), outcome));
    }

    println!("\n== summary");
    for (name, outcome) in &outcomes {
        match outcome {
            Ok(remark) if remark.is_empty() => println!("ok      {name}"),
            Ok(remark) => println!("ok      {name}: {remark}"),
            Err(error) => println!("FAILED  {name}: {error}"),
        }
    }
    let passed = outcomes.iter().all(|(_, outcome)| outcome.is_ok());
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs a cargo command as a check that has no remark for the summary.
fn run_cargo(args: &str) -> Result<String> {
    run(cargo(args)).map(|()| String::new())
}

/// Runs clippy on every target, including tests with `test = false`.
fn lints() -> Result<String> {
    run(cargo("clippy --workspace --all-targets --all-features -- -D warnings"))?;
    run_cargo("clippy --workspace --test * --all-features -- -D warnings")
}

/// Runs clippy with default features disabled. No code of `lock-dynamodb` depends on a feature, and
/// it would make Cargo check the AWS SDK a second time.
fn no_features() -> Result<String> {
    run_cargo("clippy --workspace --exclude lock-dynamodb --no-default-features -- -D warnings")
}

/// Checks the formatting and lints of the crates in [`OUTSIDE`].
fn outside() -> Result<String> {
    try_all(OUTSIDE, |directory| {
        // Their lock files are not tracked. Starting from ours pins the same dependency versions.
        fs::copy("Cargo.lock", format!("{directory}/Cargo.lock"))
            .map_err(|error| format!("cannot copy Cargo.lock to {directory}: {error}"))?;
        let manifest = format!("--manifest-path {directory}/Cargo.toml");
        run(cargo(&format!("fmt {manifest} --check")))?;
        let mut clippy = cargo(&format!("clippy {manifest} --all-targets --all-features"));
        clippy.arg("--target-dir").arg(tools::target()).args(["--", "-D", "warnings"]);
        run(clippy)
    })?;
    Ok(String::new())
}

/// Checks the benchmarks, which form a separate workspace.
fn benchmarks() -> Result<String> {
    run(cargo("fmt --manifest-path dev/bench/Cargo.toml --check"))?;
    let mut clippy = cargo("clippy --locked --manifest-path dev/bench/Cargo.toml --all-targets");
    clippy.arg("--target-dir").arg(tools::target()).args(["--", "-D", "warnings"]);
    run(clippy).map(|()| String::new())
}

fn docs() -> Result<String> {
    let mut doc = cargo("doc --workspace --no-deps --all-features");
    doc.env("RUSTDOCFLAGS", "-D warnings");
    run(doc).map(|()| String::new())
}

/// Checks the dependency order of crates, and of the modules in the larger ones.
fn imports() -> Result<String> {
    let mut problems = crates::check()?;
    problems.extend(order::check()?);
    report(&problems)
}

/// Prints the problems, and fails if there are any.
fn report(problems: &[String]) -> Result<String> {
    problems.iter().for_each(|problem| println!("{problem}"));
    match problems.len() {
        0 => Ok(String::new()),
        1 => Err("1 problem, listed above".to_owned()),
        count => Err(format!("{count} problems, listed above")),
    }
}

/// Checks that `lock-core` does not depend on a store driver or TLS library on any platform,
/// unless a store enables its hidden TLS features.
fn core_dependencies() -> Result<String> {
    let args = "tree -p lock-core -e normal --features serde --target all --prefix none";
    let tree = cargo(args);
    show(&tree);
    match forbidden(&output(tree)?, &FORBIDDEN_IN_CORE) {
        None => Ok(String::new()),
        Some(name) => Err(format!("lock-core depends on {name}; see `cargo {args} -i {name}`")),
    }
}

/// Checks that `tls-no-provider` brings no rustls crypto provider, and that nothing brings aws-lc.
fn crypto_providers() -> Result<String> {
    let mut selections = vec![("--workspace --all-features".to_owned(), &["aws-lc-rs"][..])];
    for name in manifest::libraries()? {
        let mut features = manifest::features(&name)?;
        if features.iter().any(|feature| feature == "tls-no-provider") {
            features.retain(|feature| feature != "tls" && !SIGN_WITH_RING.contains(&&**feature));
            let selection = format!("-p {name} -e normal -F {}", features.join(","));
            selections.push((selection, &["ring", "aws-lc-rs"]));
        }
    }
    let object_stores = "-p lock-object-store -e normal --no-default-features -F azure,gcs,s3";
    selections.push((object_stores.to_owned(), &["ring", "aws-lc-rs"]));

    for (selection, providers) in &selections {
        let args = format!("tree --locked {selection} --prefix none");
        if let Some(name) = forbidden(&output(cargo(&args))?, providers) {
            return Err(format!("{name} must not be a dependency; see `cargo {args} -i {name}`"));
        }
    }
    Ok(format!("{} crates build without one", selections.len() - 1))
}

/// Finds the first forbidden crate in `cargo tree` output, whose lines look like `name v1.2.3 …`.
fn forbidden<'a>(tree: &'a str, forbidden: &[&str]) -> Option<&'a str> {
    let mut names = tree.lines().filter_map(|line| line.split_whitespace().next());
    names.find(|name| forbidden.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_forbidden_dependencies_by_exact_name() {
        assert_eq!(forbidden("lock-core v0.1.0\nring v0.17.14\n", &["ring"]), Some("ring"));
        assert_eq!(forbidden("lock-core v0.1.0\nrustls-pki-types v1.0.0\n\n", &["rustls"]), None);
    }
}
