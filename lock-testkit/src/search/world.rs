//! What all replicas of a run share.

use std::sync::{Arc, Mutex};

use lock_memory::MemoryProvider;

use super::deadlock::History;
use super::keys::Keys;
use super::timeline::Timeline;
use super::trap::Trap;

#[derive(Debug)]
pub(super) struct World {
    pub(super) store: MemoryProvider,
    pub(super) keys: Keys,
    pub(super) traps: Vec<Trap>,
    pub(super) timeline: Arc<Timeline>,
    pub(super) history: Mutex<History>,
}
