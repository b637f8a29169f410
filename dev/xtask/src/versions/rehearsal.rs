//! Rehearses a publication on a copy of the repository, and uses the packages as users would.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use super::{
    manual,
    program::{Program, TemporaryDirectory},
    redis::Redis,
    registry::Registry,
};
use crate::{
    check::links,
    manifest, prepare, report,
    run::{Result, command, output, run, show, try_all},
    sources::{self, read, without_tables},
};

const REPOSITORY: &str = "https://example.invalid/leasehold";
const CONTACT: &str = "security@example.invalid";

/// Prepares, packages and verifies every crate, and then uses the packages. Nothing is uploaded.
///
/// `redis` is the server's program.
pub(crate) fn rehearsal(redis: Command) -> Result<String> {
    let version = unused_version()?;
    let copy = TemporaryDirectory::create("rehearsal")?;
    let copy = copy.path();
    copy_repository(copy)?;
    prepare_copy(copy, &version)?;
    let registry = Registry::publish(copy, &version)?;

    let crates = manifest::published()?;
    try_all(&crates, |name| links::check_package(&registry.sources_of(name)))?;

    let server = PathBuf::from(redis.get_program());
    let redis = Redis::start(copy, redis)?;
    run_readme_program(&registry, copy, &redis.url())?;
    let megabytes = install_lockctl(&registry, &version, &redis.url())?;
    test_example_backend(&registry, &copy.join("examples/backend"), &server)?;
    document_facade(&registry)?;
    check_api_links(copy, &Registry::users_target()?.join("doc"), &version)?;
    Ok(format!("{} crates as {version}; lockctl has {megabytes:.1} MB", crates.len()))
}

/// Returns a version that is incompatible with the current one, and that no earlier run has used.
///
/// Cargo assumes that a version from a registry never changes, and would reuse an earlier run's
/// sources and builds.
fn unused_version() -> Result<String> {
    let major = manifest::version()?.split('.').next().and_then(|major| major.parse::<u64>().ok());
    let major = major.ok_or("the workspace has no valid version")?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(format!("{}.0.{}", major + 1, now.as_secs()))
}

/// Copies the working tree into a new repository.
fn copy_repository(copy: &Path) -> Result {
    sources::copy_to(copy)?;

    // If the checkout has been prepared already, its changelog has no section for the next version.
    let changelog = read("CHANGELOG.md")?.replacen("\n## ", "\n## Next (unreleased)\n\n## ", 1);
    fs::write(copy.join("CHANGELOG.md"), changelog)
        .map_err(|error| format!("failed to copy CHANGELOG.md: {error}"))?;
    git(copy, "init --quiet")
}

/// Runs `prepare` and commits the result, which must pass the checks that a new version can break.
fn prepare_copy(copy: &Path, version: &str) -> Result {
    let cargo = |words: &str| Registry::owners_cargo(copy, words);
    run(cargo(&format!("xtask prepare {version} {REPOSITORY} {CONTACT}"))?)?;
    git(copy, "add --all")?;
    let author = format!("-c user.name=rehearsal -c user.email={CONTACT} -c commit.gpgsign=false");
    git(copy, &format!("{author} commit --quiet --no-verify --message=rehearsal"))?;

    for workspace in prepare::WORKSPACES {
        run(cargo(&format!("update --quiet --workspace --locked --manifest-path {workspace}"))?)?;
    }
    run(cargo("xtask check links")?)
}

fn git(directory: &Path, words: &str) -> Result {
    let mut git = command(&format!("git {words}"));
    git.current_dir(directory);
    run(git)
}

/// Follows the prepared README's commands in a new program, and runs its example.
fn run_readme_program(registry: &Registry, copy: &Path, url: &str) -> Result {
    let readme = read(copy.join("README.md"))?;
    let program = Program::create("from-a-registry")?;
    let cargo = |words| registry.users_cargo(program.directory(), words);
    for words in manual::cargo_commands(&readme).into_iter().filter(|one| one.starts_with("add ")) {
        run(cargo(words)?)?;
    }

    program.write("src/main.rs", &manual::readme_program(&readme)?)?;
    run(cargo("build")?)?;
    manual::run_readme_program(cargo("run --quiet")?, url)
}

/// Installs `lockctl` with the command on its published page, and runs it. Returns its size in
/// megabytes.
fn install_lockctl(registry: &Registry, version: &str, url: &str) -> Result<f64> {
    let page = read(registry.sources_of("lockctl").join("README.md"))?;
    let commands = manual::cargo_commands(&page);
    let words = commands.first().ok_or("the README of lockctl has no `cargo` command")?;
    let root = TemporaryDirectory::create("installed")?;
    let mut install = registry.users_cargo(root.path(), words)?;
    install.arg("--root").arg(root.path());
    run(install)?;

    let binary = root.path().join("bin/lockctl");
    let expect = |arguments: &[&str], expected: &str| {
        let mut lockctl = Command::new(&binary);
        lockctl.args(arguments).env("HOME", root.path());
        show(&lockctl);
        match output(lockctl)? {
            printed if printed.trim() == expected => Ok(()),
            printed => Err(format!("lockctl printed {printed:?} instead of {expected:?}")),
        }
    };
    expect(&["--version"], &format!("lockctl {version}"))?;
    expect(&["--url", url, "run", "report", "--", "printenv", "LOCK_HELD_KEY"], "report")?;

    // Cargo's default profile would have kept the symbols.
    let bytes = fs::read(&binary).map_err(|error| format!("{}: {error}", binary.display()))?;
    if bytes.windows(b".symtab\0".len()).any(|window| window == b".symtab\0") {
        return Err("lockctl was built without our release profile".to_owned());
    }
    Ok(bytes.len() as f64 / 1e6)
}

/// Runs the example backend's suites on the packages, as a third party would.
fn test_example_backend(registry: &Registry, backend: &Path, server: &Path) -> Result {
    let manifest = backend.join("Cargo.toml");
    let text = without_tables(&read(&manifest)?, |header| header.starts_with("[patch."));
    fs::write(&manifest, text).map_err(|error| format!("{}: {error}", manifest.display()))?;

    // Most cases spend their time waiting for leases to expire.
    let test = "test --all-features --no-fail-fast -- --test-threads=16";
    let mut cargo = registry.users_cargo(backend, test)?;
    cargo.env("REDIS_SERVER", server);
    report::run_conformance(cargo)
}

/// Builds the facade's documentation as docs.rs does. That compiles every library.
fn document_facade(registry: &Registry) -> Result {
    let directory = TemporaryDirectory::create("docs-rs")?;
    let mut copy = command("cp -R");
    copy.arg(registry.sources_of("leasehold").join(".")).arg(directory.path());
    run(copy)?;

    let mut rustdoc = registry.users_cargo(directory.path(), "rustdoc --lib")?;
    rustdoc.args(manifest::docs_rs_arguments("leasehold")?).args(["-D", "warnings"]);
    // docs.rs uses a nightly compiler.
    rustdoc.env("DOCS_RS", "1").env("RUSTC_BOOTSTRAP", "1");
    run(rustdoc)
}

/// Checks that each link from the prepared pages to docs.rs has a target in rustdoc's `output`.
fn check_api_links(copy: &Path, output: &Path, version: &str) -> Result {
    let start = format!("https://docs.rs/leasehold/{version}/");
    try_all(sources::list()?.iter().filter(|path| path.ends_with(".md")), |path| {
        try_all(read(copy.join(path))?.split(&start).skip(1), |rest| {
            let link = rest.split([')', ' ', '\n']).next().unwrap_or_default();
            let (page, anchor) = link.split_once('#').unwrap_or((link, ""));
            match read(output.join(page)) {
                Ok(html) if anchor.is_empty() || html.contains(&format!("id={anchor:?}")) => Ok(()),
                _ => Err(format!("{path} links to {link}, which the API reference lacks")),
            }
        })
    })
}
