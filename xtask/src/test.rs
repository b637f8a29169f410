//! Runs the tests in rings: those that every change must pass, and the parts that need longer.

use std::{
    fs, io,
    path::Path,
    process::{Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

use crate::{
    api, manifest, package,
    report::{self, File},
    run::{Result, cargo, run, stream},
    servers::{self, Variable},
};

/// The time limit of one example. It is built before.
const EXAMPLE_LIMIT: Duration = Duration::from_secs(60);

/// A part that no test target is: its name, and what runs it.
type Part = (&'static str, fn() -> Result);

/// What runs beside the test targets that `cargo test` leaves out.
const PARTS: [Part; 3] = [("api", api::check), ("model", model), ("packages", packages)];

/// Runs what every change must pass: the tests of every crate, and the examples.
pub(crate) fn test() -> Result<ExitCode> {
    let mut tests = Tests::begin()?;
    tests.ring_2()?;
    let names = part_names()?;
    tests.remarks.push(format!("not run: {}; `cargo xtask test all` runs them", names.join(", ")));
    tests.end()
}

/// Runs what [`test()`] runs, and then every part.
pub(crate) fn all() -> Result<ExitCode> {
    let mut tests = Tests::begin()?;
    tests.ring_2()?;
    for name in part_names()? {
        tests.part(&name)?;
    }
    tests.end()
}

/// Runs one part.
pub(crate) fn part(name: &str) -> Result<ExitCode> {
    let names = part_names()?;
    if !names.iter().any(|one| one == name) {
        return Err(format!("there is no part `{name}`; the parts are {}", names.join(", ")));
    }
    let mut tests = Tests::begin()?;
    tests.part(name)?;
    tests.end()
}

/// Runs `cargo test` with these arguments, on servers.
pub(crate) fn some(arguments: &[&str]) -> Result<ExitCode> {
    let mut tests = Tests::begin()?;
    // Cargo ignores `-p` beside `--workspace`.
    let workspace = if selects_a_package(arguments) { "" } else { "--workspace" };
    let mut test = cargo(&format!("test {workspace} --all-features --no-fail-fast"));
    test.args(arguments);
    tests.step("cargo test", |tests| tests.cargo_test(test));
    tests.end()
}

fn selects_a_package(arguments: &[&str]) -> bool {
    let mut options = arguments.iter().take_while(|word| **word != "--");
    options.any(|word| word.starts_with("-p") || word.starts_with("--package"))
}

/// Lists the parts: the test targets that `cargo test` leaves out, as `crate/target`, and
/// [`PARTS`].
fn part_names() -> Result<Vec<String>> {
    let mut names = manifest::tests_left_out()?;
    names.extend(PARTS.map(|(name, _)| name.to_owned()));
    Ok(names)
}

/// A run of tests, with what its summary will say.
struct Tests {
    server: Variable,
    folder: servers::Folder,
    report: File,
    remarks: Vec<String>,
    failures: Vec<String>,
}

impl Tests {
    fn begin() -> Result<Self> {
        Ok(Self {
            folder: servers::Folder::create()?,
            server: servers::ensure()?,
            report: File::empty()?,
            remarks: Vec::new(),
            failures: Vec::new(),
        })
    }

    fn ring_2(&mut self) -> Result {
        self.step("cargo test", |tests| {
            tests.cargo_test(cargo("test --workspace --all-features --no-fail-fast"))
        });
        if self.report.read().counts().is_empty() {
            self.failures.push("no conformance case ran".to_owned());
        }
        let names =
            example_names().map_err(|error| format!("cannot list the examples: {error}"))?;
        self.step("examples", |tests| tests.examples(&names));
        Ok(())
    }

    fn part(&mut self, name: &str) -> Result {
        match PARTS.iter().find(|(one, _)| *one == name) {
            Some((name, run)) => self.step(name, |_| run()),
            None => {
                let (package, target) = name.split_once('/').ok_or("a part has no crate")?;
                let words = "test --all-features --no-fail-fast";
                let test = cargo(&format!("{words} -p {package} --test {target}"));
                self.step(name, |tests| tests.cargo_test(test));
            }
        }
        Ok(())
    }

    /// Runs a step, and records its time and its error.
    fn step(&mut self, name: &str, step: impl FnOnce(&mut Self) -> Result) {
        println!("\n== {name}");
        let start = Instant::now();
        let outcome = step(self);
        let line = format!("{name}, {} s", start.elapsed().as_secs());
        match outcome {
            Ok(()) => self.remarks.push(format!("ok: {line}")),
            Err(error) => self.failures.push(format!("{line}: {error}")),
        }
    }

    fn cargo_test(&mut self, mut test: Command) -> Result {
        test.envs(self.server.clone()).envs([self.folder.variable()]);
        self.report.name_in(&mut test);
        run(test)
    }

    fn examples(&mut self, names: &[String]) -> Result {
        // These are the features of the tests, so that nothing is compiled again.
        run(cargo("build --workspace --all-features --examples"))?;
        let failed: Vec<_> =
            names.iter().filter_map(|name| example(name, &self.server).err()).collect();
        if failed.is_empty() { Ok(()) } else { Err(failed.join("; ")) }
    }

    /// Prints the summary.
    fn end(mut self) -> Result<ExitCode> {
        self.failures.extend(self.folder.left_behind());
        println!("\n== summary");
        for line in self.report.read().counts().iter().chain(&self.remarks) {
            println!("{line}");
        }
        for failure in &self.failures {
            println!("FAILED  {failure}");
        }
        Ok(if self.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Checks the models of the quorum and of the register, including those that need optimised code.
fn model() -> Result {
    run(cargo(
        "test --release -p lock-quorum -p lock-register --lib model -- --include-ignored --show-output \
         --test-threads 1",
    ))
}

/// Compiles the packages as a user would download them, and tests the example of a backend crate on
/// them.
fn packages() -> Result {
    package::package()?;
    let folder = package::with_packages(Path::new("examples/backend"))?;
    report::conformance(&folder, &[]).map(drop)
}

/// Lists the examples by their files.
fn example_names() -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir("examples")? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            names.extend(path.file_stem().map(|stem| stem.to_string_lossy().into_owned()));
        }
    }
    names.sort();
    Ok(names)
}

/// Runs one example. Prints its output only if it fails.
fn example(name: &str, server: &Variable) -> Result {
    let mut example = Command::new(package::target().join("debug/examples").join(name));
    example.stdin(Stdio::null()).envs(server.clone());

    let start = Instant::now();
    let mut output = String::new();
    let outcome = stream(example, EXAMPLE_LIMIT, |line| {
        output += line;
        output.push('\n');
    });
    let seconds = start.elapsed().as_secs_f32();
    let error = match outcome {
        Ok(status) if status.success() => {
            println!("example {name}: ok, {seconds:.1} s");
            return Ok(());
        }
        Ok(status) => status.to_string(),
        Err(error) => error,
    };
    print!("example {name}: failed, {seconds:.1} s: {error}\n{output}");
    Err(format!("example {name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selected_package_replaces_the_workspace() {
        assert!(selects_a_package(&["-p", "lock-core"]));
        assert!(selects_a_package(&["--lib", "--package=lock-core", "--", "x"]));
        assert!(!selects_a_package(&["--lib", "--", "-p"]));
    }
}
