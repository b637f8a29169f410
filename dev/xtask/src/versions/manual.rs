//! Takes commands and programs from the manual, so that the checks run what users read.

use std::process::Command;

use crate::run::{Result, output, show};

/// The URL in the README's first example, which [`readme_program`] takes from a variable instead.
const README_URL: &str = "\"redis://localhost\"";

/// Returns the source of the README's first example.
pub(super) fn readme_program(readme: &str) -> Result<String> {
    let example = first_example(readme).filter(|example| example.contains(README_URL));
    let example = example.ok_or(format!("the README has no example with {README_URL}"))?;
    Ok(example.replace(README_URL, "&std::env::var(\"STORE_URL\").unwrap()"))
}

/// Runs the [`readme_program`] on a store, and checks that it has held the lock.
pub(super) fn run_readme_program(mut program: Command, url: &str) -> Result {
    program.env("STORE_URL", url);
    show(&program);
    match output(program)? {
        printed if printed.contains("fencing token Some(") => Ok(()),
        printed => Err(format!("the README's example printed {printed:?} on {url}")),
    }
}

/// Returns the arguments of each line that is a `cargo` command, without its comment.
pub(super) fn cargo_commands(page: &str) -> Vec<&str> {
    let commands = page.lines().filter_map(|line| line.strip_prefix("cargo "));
    commands.filter_map(|words| words.split('#').next()).map(str::trim).collect()
}

/// Returns a page without the section under `heading`, and that section.
pub(super) fn split_off<'a>(page: &'a str, heading: &str) -> (String, &'a str) {
    let (before, rest) = page.split_once(heading).unwrap_or((page, ""));
    let (section, after) = rest.split_at(rest.find("\n##").unwrap_or(rest.len()));
    (format!("{before}{after}"), section)
}

pub(super) fn first_example(page: &str) -> Option<&str> {
    let (_, rest) = page.split_once("```rust")?.1.split_once('\n')?;
    Some(rest.split_once("```")?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_commands_and_the_first_example() {
        let page = "Run `cargo add a`.\n```rust,no_run\nfn main() {}\n```\n\
                    ```sh\ncargo add b --features c   # or d\ncargo run\n```\n";
        assert_eq!(cargo_commands(page), ["add b --features c", "run"]);
        assert_eq!(first_example(page), Some("fn main() {}\n"));
    }

    #[test]
    fn a_section_ends_at_the_next_heading() {
        let page = "a\n### B\nb\n## C\nc\n";
        assert_eq!(split_off(page, "### B\n"), ("a\n\n## C\nc\n".to_owned(), "b"));
        assert_eq!(split_off(page, "### D\n"), (page.to_owned(), ""));
    }
}
