//! What this workspace's crates need from the client's internals. It is not public API.
//!
//! This is separate from `__private`, on which the client itself depends.

pub use crate::acquiring::Wait;
use crate::backend::Grant;
pub use crate::client::{
    Hosting, check_seen_loss, default_wait, has_default_metadata, has_task_panicked,
    is_fully_renewed, jitter, limit_renewals, release_after_work, request_timeout, run_work,
    spawn_before_drain, wait_for_undos, waits_in_queue, with_host,
};
pub use crate::observe::host::Host;
pub use crate::registry::config::url_file;

/// Returns whether a grant is [marked as repeated](Grant::with_repeated).
pub fn is_repeated(grant: Grant) -> bool {
    grant.is_repeated
}
