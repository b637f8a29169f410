//! The connection handling that this workspace's stores share. It is not public API, and can change
//! in any release.

mod allowance;
mod lasting;
mod link;
mod pool;
mod queueing;
mod renewing;
mod sessions;
mod silence;
mod split;

pub(crate) use allowance::LoginStatus;
pub use allowance::{Allowance, delayed_by, report_login, time_left};
pub use lasting::{Work, lasting};
pub use link::{Link, Linked};
pub(crate) use pool::{Pool, Pooled};
pub use queueing::{as_queueing, is_queueing};
pub use renewing::{as_renewal, renewing_since};
pub use sessions::{NOTICE_CLOSURE, SessionSlot, Sessions};
pub use silence::{Health, Probes, Silence, Waiting, open_patiently};
pub use split::Split;
