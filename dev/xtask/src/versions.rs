//! Builds the crates with another compiler, or other dependency versions than our lock file has.
//!
//! Cargo ignores a library's lock file, so users get any version that the manifests allow.

mod application;
mod bounds;
mod compiler;
mod copy;
mod install;
mod pins;
mod program;

pub(crate) use application::{kube_3, new_application};
pub(crate) use bounds::{minimal_versions, rusqlite_range};
pub(crate) use compiler::minimum_rust;
pub(crate) use install::install_lockctl;
pub(crate) use pins::pinned_programs;
