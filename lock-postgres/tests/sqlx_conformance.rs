//! Runs the conformance and client suites with each version of sqlx.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::duplicate_mod, reason = "the tests are compiled once for each version of sqlx")]

mod support;

#[path = "sqlx"]
mod sqlx08 {
    use lock_postgres::sqlx08 as driver;

    use crate::support::sqlx::sqlx08 as pools;

    mod suites;
}

#[path = "sqlx"]
mod sqlx09 {
    use lock_postgres::sqlx09 as driver;

    use crate::support::sqlx::sqlx09 as pools;

    mod suites;
}
