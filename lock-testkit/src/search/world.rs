//! What all replicas of a run share.

use std::sync::{Arc, Mutex};

use lock_core::__private::locked;
use lock_memory::MemoryProvider;

use super::deadlock::History;
use super::keys::Keys;
use super::timeline::Timeline;
use super::trap::Trap;

#[derive(Debug)]
pub(super) struct World {
    pub(super) store: MemoryProvider,
    pub(super) keys: Keys,
    pub(super) traps: Mutex<Vec<Trap>>,
    pub(super) timeline: Arc<Timeline>,
    pub(super) history: Mutex<History>,
}

impl World {
    pub(super) fn each_trap(&self, show: impl Fn(&mut Trap)) {
        for trap in locked(&self.traps).iter_mut() {
            show(trap);
        }
    }
}
