//! Development tasks for the workspace: `check`, `fix`, `test`, `bench` and more.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]

mod api;
mod bench;
mod builds;
mod check;
mod interop;
mod manifest;
mod platforms;
mod prepare;
mod releases;
mod report;
mod run;
mod simulate;
mod sources;
mod test;
mod toolchain;
mod tools;
mod versions;

use std::{env, path::Path, process::ExitCode};

use run::{Result, cargo, run};

const USAGE: &str = "\
usage: cargo xtask <command>

  test                  the client, the memory store, the recipes' unit tests and one Redis
                        server, in a few minutes
  test <store>          redis, postgres, mysql, sqlite, etcd, kubernetes, dynamodb or object-store
  test ci               every store and `check`; `.ci/run` runs `test` and then this
  test release          the builds that users get, the packages, the API and compatibility;
                        it resumes an unfinished run on the same commit
  test nightly          the suites at full size and with default timeouts; it resumes too
  test <part…>          some parts of those two
  list [--json]         describes the parts, or prints only their names
  test portable         what runs on Windows and macOS: a build of the crates, and the suites in memory

  check [name]          formatting, lints, docs, links, imports and dependencies; changes no file
  fix                   applies clippy's fixes and formats the code
  simulate [time]       the client under faults, with fresh seeds; `--help` shows how to replay one
  bench [filter…]       compares each store with its fastest rival; `--help` lists the options
  test -- <arguments>   `cargo test --all-features`, after installing missing servers
  conformance <directory> [-- <arguments>]
                        tests the crate in that directory, and groups its results by guarantee

  prepare <version> <repository URL> <security contact>
                        writes these into the manifests and the documentation, for `cargo publish`
  dist <target>         builds a static `lockctl`, tests it on every store, and archives it

The tests start their own servers. On Debian, missing ones are installed without a service if this
runs as root, or with `sudo` if LOCK_TEST_SUDO=1 is set. No package is removed, except MySQL on
GitHub's own runners, where it conflicts with MariaDB. Kubernetes and MinIO need `micromamba`, and
dynalite and Azurite need `npm`. Linux on Arm has no Kubernetes server to install, so `test ci` and
`dist` leave out its tests there unless you provide one.

  LOCK_TEST_REDIS_SERVER  the Redis or Valkey server program
  LOCK_TEST_POSTGRES      the directory with PostgreSQL's programs
  LOCK_TEST_MYSQL         the directory with MariaDB's programs, or MySQL's for the part `mysql-8.4`
  LOCK_TEST_ETCD          the directory with `etcd` and `etcdctl`
  LOCK_TEST_KUBERNETES    the directory with `kube-apiserver`, `kube-scheduler` and `kubectl`
  LOCK_TEST_DYNALITE      the directory of the npm package `dynalite`
  LOCK_TEST_AZURITE       the directory of the npm package `azurite`
  LOCK_TEST_MINIO         the directory with `minio`
  LOCK_TEST_LOCKCTL       the binary that the tests of `lockctl` run
  LOCK_TEST_TOOLS         the directory for downloaded servers and tools, instead of `target/tools`
  LOCK_TESTKIT_SEED       replaces the fixed seeds of the random schedules and other generated tests
";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    enter_root().and_then(|()| dispatch(&args)).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn dispatch(args: &[&str]) -> Result<ExitCode> {
    match *args {
        [] | ["help" | "--help" | "-h"] | ["test", "--help" | "-h"] => {
            print!("{USAGE}");
            Ok(ExitCode::SUCCESS)
        }
        ["test"] => test::quick(),
        ["test", "ci"] => test::ci(),
        ["test", "portable"] => test::portable(),
        ["test", "release"] => test::tier(test::Tier::Release),
        ["test", "nightly"] => test::tier(test::Tier::Nightly),
        ["test", "--", ref extra @ ..] => test::cargo_test(extra),
        ["test", ref names @ ..] => test::stores_or_parts(names),
        ["list"] => test::list(),
        ["list", "--json"] => test::list_as_json(),
        ["check"] => check::check(""),
        ["check", name] => check::check(name),
        ["fix"] => fix(),
        ["simulate", ref args @ ..] => simulate::simulate(args),
        ["bench", "interop", ref args @ ..] => interop::interop(args),
        ["bench", ref args @ ..] => bench::bench(args),
        ["conformance", directory] => report::conformance(directory.as_ref(), &[]),
        ["conformance", directory, "--", ref extra @ ..] => {
            report::conformance(directory.as_ref(), extra)
        }
        ["prepare", version, repository, contact] => prepare::prepare(version, repository, contact),
        ["prepare", ..] => {
            Err("usage: prepare <version> <repository URL> <security contact>".into())
        }
        ["dist", target] => test::dist(target),
        _ => {
            eprint!("unknown command: {}\n\n{USAGE}", args.join(" "));
            Ok(ExitCode::from(2))
        }
    }
}

/// Changes to the workspace root, which all other paths and commands are relative to.
fn enter_root() -> Result {
    // Prefer the value at run time: with a shared target directory, this binary may have been built
    // from another checkout.
    let xtask = env::var_os("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    let root = Path::new(&xtask).join("../..");
    env::set_current_dir(&root)
        .map_err(|error| format!("failed to enter {}: {error}", root.display()))
}

/// Applies clippy's fixes, then formats the code even if clippy failed.
fn fix() -> Result<ExitCode> {
    let lints = run(cargo(
        "clippy --fix --allow-dirty --allow-staged --workspace --all-targets --all-features",
    ));
    run(cargo("fmt --all"))?;
    lints.map(|()| ExitCode::SUCCESS)
}
