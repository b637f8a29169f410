//! The things that can go wrong in a run, and how each is injected.

use std::time::Duration;

use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::time::sleep;

/// Something that goes wrong, and when.
///
/// Its `Debug` output is valid Rust once `Trouble::*` and `Verb::*` are imported, so you can paste
/// a failure into a regression test.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Incident {
    /// The time since the start of the run, in milliseconds.
    pub at_ms: u64,
    /// What goes wrong.
    pub trouble: Trouble,
}

/// What goes wrong in an [`Incident`]. Replicas are numbered from zero.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum Trouble {
    /// A lease ends without its holder noticing, as it does when a process is paused.
    Expiry {
        /// The key whose lease ends.
        key: &'static str,
    },
    /// A replica cannot reach the store. The end of an outage also ends any that overlap it.
    Outage {
        /// The replica that is cut off.
        replica: usize,
        /// The length of the outage, in milliseconds.
        ms: u64,
    },
    /// The store applies a replica's next request of one kind, but the response is lost.
    LostResponse {
        /// The replica that sends the request.
        replica: usize,
        /// The kind of request.
        verb: Verb,
    },
    /// The store applies the request at once, but the response is late.
    LateResponse {
        /// The replica that sends the request.
        replica: usize,
        /// The kind of request.
        verb: Verb,
        /// The delay, in milliseconds.
        ms: u64,
    },
    /// The request itself is late, and may arrive after the replica has given up on it.
    LateRequest {
        /// The replica that sends the request.
        replica: usize,
        /// The kind of request.
        verb: Verb,
        /// The delay, in milliseconds.
        ms: u64,
    },
}

impl Incident {
    /// Returns the replica that this concerns, unless it concerns the store.
    pub(super) fn replica(&self) -> Option<usize> {
        match self.trouble {
            Trouble::Expiry { .. } => None,
            Trouble::Outage { replica, .. }
            | Trouble::LostResponse { replica, .. }
            | Trouble::LateResponse { replica, .. }
            | Trouble::LateRequest { replica, .. } => Some(replica),
        }
    }

    /// Waits for the incident's time, and makes it happen. Each replica has one of the `links`.
    pub(super) async fn inject(self, store: MemoryProvider, links: Vec<Faults>) {
        let millis = Duration::from_millis;
        sleep(millis(self.at_ms)).await;

        match self.trouble {
            Trouble::Expiry { key } => store.expire_now(key),
            Trouble::Outage { replica, ms } => {
                links[replica].set_down(true);
                sleep(millis(ms)).await;
                links[replica].set_down(false);
            }
            Trouble::LostResponse { replica, verb } => {
                links[replica].next(verb, 1, Fault::LoseAnswer);
            }
            Trouble::LateResponse { replica, verb, ms } => {
                links[replica].next(verb, 1, Fault::DelayAnswer(millis(ms)));
            }
            Trouble::LateRequest { replica, verb, ms } => {
                links[replica].next(verb, 1, Fault::Late(millis(ms)));
            }
        }
    }
}
