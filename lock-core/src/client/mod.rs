//! The application API: the client, acquisitions and held locks.

mod acquire;
mod builder;
mod for_recipes;
mod guard;
mod host;
mod lease;
mod listing;
mod lock_client;
mod options;
mod plan;
mod release_error;
mod run;
mod tickets;
mod until_free;
mod values;
mod work;

pub use acquire::Acquire;
pub use builder::{ClientBuilder, with_host};
pub use for_recipes::{
    default_wait, has_default_metadata, is_fully_renewed, jitter, request_timeout,
    spawn_before_drain, wait_for_undos, waits_in_queue,
};
pub use guard::LockGuard;
pub use host::Hosting;
pub use lease::Lease;
pub use listing::Listing;
pub use lock_client::LockClient;
pub use release_error::ReleaseError;
pub use work::{check_seen_loss, has_task_panicked, limit_renewals, release_after_work, run_work};
