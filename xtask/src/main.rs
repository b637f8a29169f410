//! Runs the project's own tasks: `check`, `fix`, `test`, `bench` and more.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line program speaks through its standard streams"
)]

mod api;
mod bench;
mod check;
mod interop;
mod manifest;
mod matrix;
mod package;
mod report;
mod run;
mod servers;
mod test;

use std::{env, path::Path, process::ExitCode};

use run::{Result, cargo, run};

const USAGE: &str = "\
usage: cargo xtask <command>

  check [part]     format, lints, docs, imports, citations, dependencies; changes no file
  fix              applies the lints that can be applied, and formats
  test             what every change must pass: the tests of every crate, and the examples
  test all         the same, and every part that needs longer
  test <part>      one of these parts; a wrong name lists them
  test -- args     `cargo test` with these arguments, on servers
  conformance <folder> [-- args]
                   the tests of the crate in that folder, and what its conformance suites showed
                   of each law
  matrix           counts which conformance cases find which flawed store, in an hour
  bench [--quick] [scenario…]
                   measures our locks against floors and other crates; `bench postgres` measures
                   those in PostgreSQL, `bench scale` how costs grow; see bench/README.md
  interop [--quick]
                   measures our locks against libraries of Python and Node.js, which it installs
                   below target/
";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match args[..] {
        [] | ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        ["check"] => at_root().and_then(|()| check::check("")),
        ["check", part] => at_root().and_then(|()| check::check(part)),
        ["test"] => at_root().and_then(|()| test::test()),
        ["test", "all"] => at_root().and_then(|()| test::all()),
        ["test", "--", ref extra @ ..] => at_root().and_then(|()| test::some(extra)),
        ["test", part] => at_root().and_then(|()| test::part(part)),
        ["conformance", folder] => {
            at_root().and_then(|()| report::conformance(folder.as_ref(), &[]))
        }
        ["conformance", folder, "--", ref extra @ ..] => {
            at_root().and_then(|()| report::conformance(folder.as_ref(), extra))
        }
        ["matrix"] => at_root().and_then(|()| matrix::matrix()),
        ["bench", ref args @ ..] => at_root().and_then(|()| bench::bench(args)),
        ["interop", ref args @ ..] => at_root().and_then(|()| interop::interop(args)),
        ["fix"] => at_root().and_then(|()| fix()),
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

/// Makes every path and command below relative to the root of the workspace.
fn at_root() -> Result {
    // What `cargo run` states comes first: a binary in a shared target folder may be of another
    // checkout.
    let xtask = env::var_os("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    let root = Path::new(&xtask).join("..");
    env::set_current_dir(&root).map_err(|error| format!("cannot enter {}: {error}", root.display()))
}

/// Applies the lints that clippy can apply. Then formats the tree, even if clippy failed.
fn fix() -> Result<ExitCode> {
    let lints = run(cargo(
        "clippy --fix --allow-dirty --allow-staged --workspace --all-targets --all-features",
    ));
    run(cargo("fmt --all"))?;
    lints.map(|()| ExitCode::SUCCESS)
}
