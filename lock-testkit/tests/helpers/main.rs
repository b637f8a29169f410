//! Tests what users build their own tests from: the mocks, the fake, the search and the relay.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod fake;
mod manual;
mod manual_search;
mod mocks;
mod relay;
mod search;

/// A doctest would not run a test function, so the manual's examples are modules here.
#[test]
fn manual_shows_the_tests_that_run_here() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/testing.md");
    let page = std::fs::read_to_string(path).unwrap();
    for file in [include_str!("manual.rs"), include_str!("manual_search.rs")] {
        let lines = file.split_once("\n\n").unwrap().1.split_inclusive('\n');
        let example = String::from_iter(lines.filter(|line| !line.contains("not in the manual")));
        assert!(page.contains(&example), "docs/testing.md should contain:\n{example}");
    }
}
