//! Renewing held locks, for a caller or in the background.
//!
//! A background renewal takes this path:
//!
//! ```text
//! interval.rs        computes when the next renewal is due ◄───────────┐
//!      ▼                                                               │
//! queue.rs, timer.rs one timer per client and runtime                  │
//!      ▼                                                               │
//! keep_alive.rs      groups the due locks; spawns a task per request   │
//!      ▼                                                               │
//! batch.rs           renews many locks in one request ───── confirmed ─┤
//!      ▼ unconfirmed, or not batched                                   │
//! single.rs          renews one lock ──────────── renewed, or failed ──┘
//!      ▼ not held
//! the lock is lost
//! ```
//!
//! With the system clock, all of this happens on the process's background runtime, and `home.rs`
//! decides which runtime sends each request. With any other, it happens on the caller's.
//!
//! A renewed lock is an entry in a queue, which takes much less memory than a sleeping task. A task
//! that waits for a loss has its own timer, so guarantees G1 and G2 do not depend on that queue.
//!
//! A lock that is due takes along others that are nearly due, and never waits for a batch to fill.
//! A batch can only confirm renewals. Any other lock is renewed individually, so backends need only
//! one code path for losses and errors.
//!
//! Only one request changes a lease at a time, except that a retry runs beside a renewal that has
//! timed out (see `lingering.rs`). A release therefore waits for an in-flight batch that contains
//! its lock. It does not wait for a lingering renewal, which cannot revive a released lease
//! (guarantee G4).

mod batch;
mod failure;
mod home;
mod in_flight;
mod interval;
mod keep_alive;
mod last;
mod limits;
mod lingering;
mod queue;
mod single;
mod state;
mod threads;
mod timer;
mod watchdog;

pub(super) use in_flight::record_stray_renewal;
pub(crate) use keep_alive::keep_alive;
pub(super) use last::LastRenewal;
pub(super) use limits::demand;
pub(crate) use single::renew_for_caller;
pub(super) use state::{RenewalSettings, RenewalState};
pub(crate) use timer::RenewalQueues;
