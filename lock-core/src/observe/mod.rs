//! Lock events and counters, for metrics and logging.
//!
//! An [`Observer`] receives a client's [`Event`]s, and [`LockClient::counts`] returns the counters
//! that the client maintains itself. The same events are also logged with `tracing`.
//!
//! | level | what is logged |
//! |---|---|
//! | `WARN` | lost locks, failed renewals and releases, jobs that fail or miss a run, and doubtful configuration |
//! | `INFO` | successful runs of jobs, and changes of leadership |
//! | `DEBUG` | acquisitions with their owner's fingerprint, waits and releases |
//!
//! So that a stuck subscriber cannot cost a lock, what background renewals log reaches the global
//! subscriber from a separate thread, without spans. Up to 4096 lines wait there, further ones are
//! dropped and counted in a warning, and [`LockClient::drain`] flushes them. `Lease::lost` and
//! `run` wait briefly for the line about their loss. The memory store's renewals log directly.
//!
//! | metric | source |
//! |---|---|
//! | locks currently held | [`Counts::held`] |
//! | acquisitions in progress | [`Counts::acquiring`] |
//! | acquisitions, by outcome, and their duration | [`EventKind::AcquireEnded`] |
//! | acquisitions that had to wait | [`EventKind::Waiting`] |
//! | holds, by outcome, and their duration | [`EventKind::HoldEnded`] |
//! | locks lost | [`EventKind::HoldEnded`] with [`HoldOutcome::Lost`], and [`EventKind::Released`] with `lost` set |
//! | requests to the store, by operation and outcome, and their latency | [`EventKind::Request`] |
//! | job runs by outcome, last success, and leadership | [`EventKind::Recipe`] |
//! | events missed by a slow observer | [`Counts::events_dropped`] |
//!
//! A release that undoes an attempt is reported like any other request. Its outcome is `not_held`
//! if there was nothing to undo.
//!
//! # Examples
//!
//! Sharing one observer among all clients in a configuration:
//!
//! ```
//! # mod leasehold { pub use lock_core::*; pub fn registry() -> registry::ProviderRegistry {
//! #     registry::ProviderRegistry::new().replacing(lock_memory::factory()) } }
//! use std::sync::Arc;
//! use std::sync::atomic::{AtomicU64, Ordering};
//!
//! use leasehold::observe::{Event, EventKind, HoldOutcome, Observer};
//! use leasehold::registry::LocksConfig;
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> lock_core::Result<()> {
//!
//! #[derive(Debug, Default)]
//! struct Metrics {
//!     lost: AtomicU64,
//! }
//!
//! impl Observer for Metrics {
//!     fn on_event(&self, event: &Event) {
//!         if let EventKind::HoldEnded { outcome: HoldOutcome::Lost(_), .. } = event.kind() {
//!             // A real metric would be labeled with `event.client()` and `outcome.name()`.
//!             self.lost.fetch_add(1, Ordering::Relaxed);
//!         }
//!     }
//! }
//!
//! let metrics = Arc::new(Metrics::default());
//! let config = LocksConfig::from_vars([("LOCK_JOBS_URL", "memory://")])?;
//! let registry = leasehold::registry();
//! let setup = |_: &str, client: leasehold::ClientBuilder| client.observer(Arc::clone(&metrics));
//! let clients = registry.connect_all_with(&config, setup).await?;
//! println!("locks_held{{client=\"jobs\"}} {}", clients.get("jobs")?.counts().held);
//! # Ok(())
//! # }
//! ```
//!
//! [`LockClient::counts`]: crate::LockClient::counts
//! [`LockClient::drain`]: crate::LockClient::drain

mod counts;
mod event;
pub(crate) mod host;
mod local_store;
mod observer;
mod queue;
mod recipe;
mod request;

pub use crate::error::{Effort, Operation};
pub(crate) use counts::Counters;
pub use counts::Counts;
pub use event::{AcquireOutcome, Event, EventKind, HoldOutcome};
pub(crate) use event::{Source, Subject};
pub use observer::Observer;
pub(crate) use observer::Reporter;
pub(crate) use queue::Watched;
pub use recipe::{RecipeEvent, Role, RunOutcome};
pub use request::RequestOutcome;
pub(crate) use request::Response;
