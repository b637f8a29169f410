//! Holding a lock: deadlines, renewal, release and loss.
//!
//! A [`Hold`] is shared by the guard, its leases and the tasks that renew it. It is *live* from the
//! grant until it *ends*, which happens once: the holder gives it up (`ending.rs`), or it is lost.
//! Ending is local. The lease may stay in the store for longer, until the hold is *settled*.
//!
//! One mutex protects the whole state. Each part of that has a type, and few places change it:
//!
//! | part | answers | changed by |
//! |---|---|---|
//! | `Validity` | until when is the lease guaranteed? | `renewal/` |
//! | `RenewalState` | which renewals have failed, or are still awaited? | `renewal/` |
//! | `Tasks` | how long may work and its tasks keep the lock? | `tasks.rs` |
//! | `Settlement` | what is left to send to free the key? | `release.rs`, `ending.rs` |
//!
//! A hold starts with an acquisition, or takes over a lease that exists already (`takeover.rs`).

mod ending;
mod hold;
mod lease_change;
mod notice;
mod release;
mod renewal;
mod settlement;
mod state;
pub(crate) mod takeover;
pub(crate) mod tasks;
mod validity;

pub(crate) use hold::{Hold, Obtained};
pub(crate) use renewal::{RenewalQueues, keep_alive, renew_for_caller};
pub(crate) use state::HoldSettings;
pub(crate) use tasks::HoldingTask;
