//! What this workspace's stores share. It is not public API, and can change in any release.

mod link;
mod silence;
#[cfg(feature = "__tls")]
pub mod tls;

pub use crate::mutex::lock as locked;
pub use link::{Link, Linked};
pub use silence::{Health, Probes, Silence, Waiting};
