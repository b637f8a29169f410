//! Checks that the lock metrics reach a program's Prometheus exporter.
//!
//! Each version of the `metrics` crate has its own global recorder. A program whose exporter uses
//! another version than we do compiles and runs, but exports no lock metrics.

use super::{
    manual::{cargo_commands, first_example},
    program::Program,
};
use crate::{
    run::{Result, output, run},
    sources::read,
};

const PAGE: &str = "docs/operations.md";
const EXPORTER: &str = "metrics-exporter-prometheus";

/// The last exporter for the older of the two versions of `metrics`.
const OLDER_EXPORTER: &str = "0.18";

/// The beginnings of lines that a scrape must have while one lock is held.
const EXPECTED: [&str; 4] = [
    "# HELP lock_held ",
    r#"lock_held{provider="memory",client="billing"} 1"#,
    "lock_losses_total{",
    "lock_acquire_duration_seconds_bucket{",
];

/// Scrapes the manual's example with the exporter that the manual names, with the newest one, and
/// with one for the older version of `metrics`. Returns the exporters' versions.
pub(super) fn scrape_each() -> Result<Vec<String>> {
    let page = read(PAGE)?;
    let example = first_example(&page).ok_or(format!("{PAGE} has no example"))?;
    let commands = cargo_commands(&page);
    let [ours, exporter] = commands[..] else {
        return Err(format!("{PAGE} must have two `cargo` commands, for us and for {EXPORTER}"));
    };

    let program = Program::create("exporters")?;
    let source = format!("{example}\n{}", include_str!("../../application/scrape.rs"));
    program.write("src/main.rs", &source)?;

    let documented = scrape(&program, ours, exporter)?;

    let any_version = with_version(exporter, None) + " --ignore-rust-version";
    let newest = scrape(&program, ours, &any_version).map_err(|error| {
        format!("{error}; if it uses a new version of `metrics`, report to that version too")
    })?;

    let older = scrape(&program, ours, &with_version(exporter, Some(OLDER_EXPORTER)))?;

    let mut versions = vec![older, documented, newest];
    versions.dedup();
    Ok(versions)
}

/// Gives the program the dependencies that two commands add, runs it, and checks what it has
/// scraped. Returns the exporter's version.
fn scrape(program: &Program, ours: &str, exporter: &str) -> Result<String> {
    program.depend_on("")?;
    for words in [ours, exporter, "add tokio --features macros,rt-multi-thread"] {
        program.follow(words)?;
    }
    run(program.cargo("build")?)?;

    let locked = program.locked()?.into_iter().find(|(name, _)| name == EXPORTER);
    let (_, version) = locked.ok_or(format!("`cargo {exporter}` does not add {EXPORTER}"))?;
    let response = output(program.cargo("run --quiet")?)?;
    match EXPECTED.iter().find(|start| !response.lines().any(|line| line.starts_with(*start))) {
        None => Ok(version),
        Some(start) => Err(format!("{EXPORTER} {version} lacks `{start}` after `cargo {ours}`")),
    }
}

/// Replaces or removes the exporter's version in a `cargo add` command.
fn with_version(command: &str, version: Option<&str>) -> String {
    let package = match version {
        Some(version) => format!("{EXPORTER}@{version}"),
        None => EXPORTER.to_owned(),
    };
    let words = command.split_whitespace();
    let words = words.map(|word| if word.starts_with(EXPORTER) { &package } else { word });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_or_removes_the_version() {
        let command = "add metrics-exporter-prometheus@0.19 -F a";
        assert_eq!(with_version(command, None), "add metrics-exporter-prometheus -F a");
        assert_eq!(with_version(command, Some("0.1")), "add metrics-exporter-prometheus@0.1 -F a");
    }
}
