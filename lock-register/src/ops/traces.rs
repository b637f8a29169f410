//! Tracks whether a claim can have left anything in the store.
//!
//! A release always writes, and each write can cost the holder a race. A waiter that has only read
//! the record has nothing to undo.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::SeqCst};

const UNUSED: u8 = 0;
const ATTEMPTING: u8 = 1;
const ONLY_READ: u8 = 2;
const MAY_HAVE_WRITTEN: u8 = 3;

/// What one lock object has done for its claim.
#[derive(Debug, Default)]
pub(crate) struct Traces {
    writes: AtomicU8,
    was_granted: AtomicBool,
    has_released: AtomicBool,
}

/// An attempt that is in progress.
pub(crate) struct Attempting<'a>(&'a Traces);

impl Traces {
    pub(crate) fn begin_attempt(&self) -> Attempting<'_> {
        let next = |now| {
            Some(if matches!(now, UNUSED | ONLY_READ) { ATTEMPTING } else { MAY_HAVE_WRITTEN })
        };
        let _ = self.writes.fetch_update(SeqCst, SeqCst, next);
        Attempting(self)
    }

    pub(crate) fn record_write(&self) {
        self.writes.store(MAY_HAVE_WRITTEN, SeqCst);
    }

    pub(crate) fn record_grant(&self) {
        self.was_granted.store(true, SeqCst);
    }

    /// Records a release, and returns whether it repeats one for attempts that were never granted.
    pub(crate) fn repeats_undo(&self) -> bool {
        let is_repeat = self.has_released.swap(true, SeqCst);
        is_repeat && self.writes.load(SeqCst) != UNUSED && !self.was_granted.load(SeqCst)
    }

    /// Returns whether this object has made attempts, and all of them have ended without a write.
    /// One that has made none says nothing, because another object may have.
    pub(crate) fn has_only_read(&self) -> bool {
        self.writes.load(SeqCst) == ONLY_READ
    }
}

impl Drop for Attempting<'_> {
    fn drop(&mut self) {
        let _ = self.0.writes.compare_exchange(ATTEMPTING, ONLY_READ, SeqCst, SeqCst);
    }
}
