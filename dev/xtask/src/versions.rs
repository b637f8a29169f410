//! Builds the crates as users do: outside the checkout, from packages, for another target, or
//! with other dependency versions than our lock file has.
//!
//! Cargo ignores a library's lock file, so users get any version that the manifests allow.

mod application;
mod arm;
mod bounds;
mod copy;
mod exporters;
mod install;
mod manual;
mod pins;
mod program;
mod redis;
mod registry;
mod rehearsal;

pub(crate) use application::{kube_3, new_application};
pub(crate) use arm::arm;
pub(crate) use bounds::minimal_versions;
pub(crate) use install::install_lockctl;
pub(crate) use pins::pinned_programs;
pub(crate) use rehearsal::rehearsal;
