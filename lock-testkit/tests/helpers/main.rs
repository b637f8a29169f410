//! Tests what users build their own tests from: the mocks, the fake and the relay.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod fake;
mod manual;
mod mocks;
mod relay;

/// A doctest would not run a `#[tokio::test]`, so the manual's example is a module here.
#[test]
fn manual_shows_the_mock_test_that_runs_here() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/testing.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (_, example) = include_str!("manual.rs").split_once("\n\n").unwrap();
    assert!(page.contains(example), "docs/testing.md should contain:\n{example}");
}
