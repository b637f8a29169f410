//! Development tasks for the workspace: `check`, `fix`, `test`, `soak`, `bench` and more.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]

mod api;
mod bench;
mod builds;
mod check;
mod interop;
mod manifest;
mod matrix;
mod package;
mod report;
mod run;
mod simulate;
mod test;
mod tools;
mod versions;

use std::{env, path::Path, process::ExitCode};

use run::{Result, cargo, run};

const USAGE: &str = "\
usage: cargo xtask <command>

  check [name]     checks formatting, lints, docs, links, imports, citations and dependencies
  fix              applies clippy's fixes and formats the code
  test             runs the first tier: the tests of every crate, and the examples
  test all         runs every test and every part, with a fresh random seed
  test <part>…     runs only these parts; an unknown name lists them
  soak [step…]     runs what needs a quiet machine: volume, latency bounds, and default timeouts
  simulate [time]  simulates the client under faults with fresh seeds; `--help` shows how to replay
  test -- args     runs `cargo test` with these arguments, after installing missing servers
  conformance <directory> [-- args]
                   tests the crate in that directory and prints its conformance results by guarantee
  matrix           counts which conformance cases catch which mutant; takes an hour
  bench [filter…]  compares each store with its fastest rival; `bench --help` lists the options
  interop [--quick]
                   compares our locks with Python and Node.js libraries, which it installs under
                   target/
";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match args[..] {
        [] | ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        ["check"] => enter_root().and_then(|()| check::check("")),
        ["check", name] => enter_root().and_then(|()| check::check(name)),
        ["test"] => enter_root().and_then(|()| test::test()),
        ["test", "all"] => enter_root().and_then(|()| test::all()),
        ["test", "--", ref extra @ ..] => enter_root().and_then(|()| test::cargo_test(extra)),
        ["test", ref parts @ ..] => enter_root().and_then(|()| test::parts(parts)),
        ["soak", ref steps @ ..] => enter_root().and_then(|()| test::soak(steps)),
        ["simulate", ref args @ ..] => enter_root().and_then(|()| simulate::simulate(args)),
        ["conformance", directory] => {
            enter_root().and_then(|()| report::conformance(directory.as_ref(), &[]))
        }
        ["conformance", directory, "--", ref extra @ ..] => {
            enter_root().and_then(|()| report::conformance(directory.as_ref(), extra))
        }
        ["matrix"] => enter_root().and_then(|()| matrix::matrix()),
        ["bench", ref args @ ..] => enter_root().and_then(|()| bench::bench(args)),
        ["interop", ref args @ ..] => enter_root().and_then(|()| interop::interop(args)),
        ["fix"] => enter_root().and_then(|()| fix()),
        _ => {
            eprint!("unknown command: {}\n\n{USAGE}", args.join(" "));
            return ExitCode::from(2);
        }
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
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
