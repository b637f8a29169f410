//! What all replicas of a run share.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};

use lock_core::__private::locked;
use lock_core::LockKey;
use lock_memory::MemoryProvider;

use super::deadlock::History;
use super::timeline::Timeline;
use super::trap::Trap;

#[derive(Debug)]
pub(super) struct World {
    pub(super) store: MemoryProvider,
    /// The keys that the store has been asked for.
    pub(super) keys: Mutex<BTreeSet<LockKey>>,
    pub(super) traps: Mutex<Vec<Trap>>,
    pub(super) timeline: Arc<Timeline>,
    pub(super) history: Mutex<History>,
    /// The key of the first guard whose code has carried on after its replica's crash.
    pub(super) outlived: OnceLock<LockKey>,
}

impl World {
    pub(super) fn each_trap(&self, show: impl Fn(&mut Trap)) {
        for trap in locked(&self.traps).iter_mut() {
            show(trap);
        }
    }
}
