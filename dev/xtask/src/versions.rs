//! Builds the crates with other dependency versions than those in our lock file.
//!
//! Cargo ignores a library's lock file, so users get any version that the manifests allow.

mod application;
mod bounds;
mod copy;

pub(crate) use application::new_application;
pub(crate) use bounds::{minimal_versions, rusqlite_range};
