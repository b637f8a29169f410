//! Builds test binaries, and lists the tests in them.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::run::{Result, cargo, output, show, without_our_package};

/// A test binary or an example program.
#[derive(Clone)]
pub(super) struct Binary {
    /// The directory of the crate and the name of the target, as in `lock-redis/servers`. The unit
    /// tests of a library are named `lib`.
    pub(super) name: String,
    /// The selected tests, which at first are all of them.
    pub(super) tests: Vec<String>,
    path: PathBuf,
    directory: PathBuf,
}

/// What Cargo has built, or found to be up to date.
#[derive(Default)]
pub(super) struct Build {
    /// The binaries that contain tests.
    pub(super) binaries: Vec<Binary>,
    pub(super) examples: Vec<Binary>,
}

/// Builds targets exactly as `cargo test` would. Each selection holds Cargo's options for one
/// build.
pub(super) fn build(selections: &[impl AsRef<str>]) -> Result<Build> {
    build_with("build --profile test", selections)
}

/// Builds a few tests, for which optimizing our crates would take longer than it saves. Unlike in
/// [`build`], `--lib` selects the unit tests of a library instead of the library itself.
pub(super) fn build_unoptimized(selection: &str) -> Result<Build> {
    build_with("test --no-run --profile dev", &[selection])
}

fn build_with(subcommand: &str, selections: &[impl AsRef<str>]) -> Result<Build> {
    let mut messages = String::new();
    for selection in selections.iter().map(AsRef::as_ref) {
        let mut command = cargo(&format!("{subcommand} --all-features {selection}"));
        show(&command);
        command.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit());
        messages += &output(command)?;
    }
    let mut build = Build::default();
    for line in messages.lines() {
        let message: Value = serde_json::from_str(line).unwrap_or_default();
        let Some(mut binary) = Binary::of(&message) else { continue };
        if message["profile"]["test"] == true {
            binary.tests = binary.list()?;
            build.binaries.push(binary);
        } else if message["target"]["kind"][0] == "example" {
            build.examples.push(binary);
        }
    }
    build.binaries.retain(|binary| !binary.tests.is_empty());
    build.binaries.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(build)
}

impl Binary {
    /// Reads a message from Cargo, if it announces an executable.
    fn of(message: &Value) -> Option<Self> {
        let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
        let kind = message["target"]["kind"][0].as_str()?;
        let target = if kind == "lib" { kind } else { message["target"]["name"].as_str()? };
        Some(Self {
            name: format!("{}/{target}", directory.file_name()?.display()),
            tests: Vec::new(),
            path: message["executable"].as_str()?.into(),
            directory: directory.to_owned(),
        })
    }

    fn list(&self) -> Result<Vec<String>> {
        let mut list = self.command();
        list.args(["--list", "--format=terse"]);
        let listed = output(list)?;
        Ok(listed
            .lines()
            .filter_map(|line| Some(line.strip_suffix(": test")?.to_owned()))
            .collect())
    }

    /// Prepares the program, in the directory that Cargo would run it in.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        without_our_package(&mut command).current_dir(&self.directory).stdin(Stdio::null());
        command
    }
}

/// Returns the binaries with only the tests for which `is_selected` holds, given the names of the
/// binary and the test. Binaries without any are left out.
pub(super) fn select(binaries: &[Binary], is_selected: impl Fn(&str, &str) -> bool) -> Vec<Binary> {
    let mut binaries = binaries.to_vec();
    binaries.retain_mut(|Binary { name, tests, .. }| {
        tests.retain(|test| is_selected(name, test));
        !tests.is_empty()
    });
    binaries
}
