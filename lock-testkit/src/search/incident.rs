//! The things that can go wrong in a run.

use lock_memory::Verb;

/// Something that goes wrong, and when.
///
/// Its `Debug` output is valid Rust, so you can paste a failure into a regression test.
///
/// # Examples
///
/// ```
/// use leasehold::testkit::search::{Incident, Trouble::*, Verb::*, simulate_each};
///
/// let failure = [Incident { at_ms: 0, trouble: LostResponse { replica: 1, verb: Release } }];
/// let results = simulate_each(&failure, async |_replica, locks| {
///     locks.lock("report").run(async |_lease| tokio::task::yield_now().await).await
/// });
/// assert!(results.iter().all(Result::is_ok));
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Incident {
    /// The time since the start of the run, in milliseconds.
    pub at_ms: u64,
    /// What goes wrong.
    pub trouble: Trouble,
}

/// What goes wrong in an [`Incident`]. Replicas are numbered from zero.
///
/// A `key` is the key of a lock, or the name of a job, an election or a `Once`. A name stands for
/// the locks that the recipe takes, but not for the markers with which it remembers finished work.
///
/// Crashes and pauses need [`simulate_each`](super::simulate_each). Under
/// [`simulate`](super::simulate), they only cut the replica off from the store, a holder at the end
/// of its work.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum Trouble {
    /// A lease ends without its holder noticing, as it does when the store loses it.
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
    /// A replica's future and the work under its locks are dropped, and nothing more from its
    /// client reaches the store, so its locks stay held until they expire. The replica then starts
    /// again with a new client, unless it had already returned.
    Crash {
        /// The replica that crashes.
        replica: usize,
        /// The time until it starts again, in milliseconds.
        ms: u64,
    },
    /// A replica's future and the work under its locks are not polled, and none of its leases is
    /// renewed.
    Pause {
        /// The replica that is paused.
        replica: usize,
        /// The length of the pause, in milliseconds.
        ms: u64,
    },
    /// The next replica to acquire a key has a [`Crash`](Self::Crash) while it holds the lock.
    ///
    /// It first takes some *steps*, each of which is all that it does at one instant of simulated
    /// time. If its work ends sooner, it crashes just before the request that would record the work
    /// or release the lock. A holder whose work takes no time is passed over.
    HolderCrash {
        /// The key whose holder crashes.
        key: &'static str,
        /// How many steps it takes after the one in which it acquired the key.
        steps: u32,
        /// The time until it starts again, in milliseconds.
        ms: u64,
    },
    /// Like [`HolderCrash`](Self::HolderCrash), with a [`Pause`](Self::Pause) instead.
    HolderPause {
        /// The key whose holder is paused.
        key: &'static str,
        /// How many steps it takes after the one in which it acquired the key.
        steps: u32,
        /// The length of the pause, in milliseconds.
        ms: u64,
    },
}

impl Incident {
    /// Returns the replica that this concerns, unless it concerns a key.
    pub(super) fn replica(&self) -> Option<usize> {
        match self.trouble {
            Trouble::Expiry { .. } | Trouble::HolderCrash { .. } | Trouble::HolderPause { .. } => {
                None
            }
            Trouble::Outage { replica, .. }
            | Trouble::LostResponse { replica, .. }
            | Trouble::LateResponse { replica, .. }
            | Trouble::LateRequest { replica, .. }
            | Trouble::Crash { replica, .. }
            | Trouble::Pause { replica, .. } => Some(replica),
        }
    }
}
