//! What this workspace's crates share. It is not public API, and can change in any release.

mod deadline;
mod lasting;
mod link;
mod renewing;
mod reports;
mod sessions;
mod silence;
#[cfg(feature = "__tls")]
pub mod tls;

pub use crate::error::{incomplete_batch, is_partial, renewed_only_for};
pub use crate::mutex::lock as locked;
pub use deadline::has_time_for;
pub(crate) use deadline::within;
pub use lasting::{Work, lasting};
pub use link::{Link, Linked};
pub use renewing::{as_renewal, renewing_since};
pub use reports::{unless_unreadable, without_settings};
pub use sessions::{Busy, Sessions};
pub use silence::{Health, Probes, Silence, Waiting, open_patiently};
