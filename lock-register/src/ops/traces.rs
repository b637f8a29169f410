//! Tracks whether a claim can have left anything in the store.
//!
//! A release always writes, and each write can cost the holder a race. A waiter that has only read
//! the record has nothing to undo.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering::SeqCst};

const UNUSED: u8 = 0;
const ATTEMPTING: u8 = 1;
const ENDED: u8 = 2;
const OVERLAPPED: u8 = 3;
const WITHDRAWN: u8 = 4;

/// What one lock object has done for its claim.
#[derive(Debug, Default)]
pub(crate) struct Traces {
    attempts: AtomicU8,
    /// The writes that have been sent, less those that are known to have failed.
    writes: AtomicUsize,
    was_granted: AtomicBool,
    has_released: AtomicBool,
}

impl Traces {
    /// Records an attempt, which lasts until the result is dropped. Returns `None` if the claim has
    /// been [withdrawn](Self::withdraw).
    pub(crate) fn begin_attempt(&self) -> Option<impl Sized> {
        let next = |now| match now {
            WITHDRAWN => None,
            UNUSED | ENDED => Some(ATTEMPTING),
            _ => Some(OVERLAPPED),
        };
        self.attempts.try_update(SeqCst, SeqCst, next).ok()?;
        Some(DropGuard::new((), |()| {
            let _ = self.attempts.compare_exchange(ATTEMPTING, ENDED, SeqCst, SeqCst);
        }))
    }

    /// Rules out further attempts, if all so far have ended without a grant. Returns whether it has.
    pub(crate) fn withdraw(&self) -> bool {
        let next = |now| matches!(now, ENDED | WITHDRAWN).then_some(WITHDRAWN);
        self.was_never_granted() && self.attempts.try_update(SeqCst, SeqCst, next).is_ok()
    }

    /// Returns whether a write for the claim has taken effect, or still may.
    pub(crate) fn has_written(&self) -> bool {
        self.writes.load(SeqCst) > 0
    }

    pub(crate) fn record_write(&self) {
        self.writes.fetch_add(1, SeqCst);
    }

    /// Records that one write has not taken effect, and never will.
    pub(crate) fn record_failed_write(&self) {
        self.writes.fetch_sub(1, SeqCst);
    }

    pub(crate) fn record_grant(&self) {
        self.was_granted.store(true, SeqCst);
    }

    /// Records a release, and returns whether it repeats one for attempts that were never granted.
    pub(crate) fn repeats_undo(&self) -> bool {
        let is_repeat = self.has_released.swap(true, SeqCst);
        is_repeat && self.was_never_granted()
    }

    /// Returns whether this object has made attempts, and none of them was granted the key.
    pub(crate) fn was_never_granted(&self) -> bool {
        self.attempts.load(SeqCst) != UNUSED && !self.was_granted.load(SeqCst)
    }

    /// Returns whether this object has made attempts, and all of them have ended without a write.
    /// One that has made none says nothing, because another object may have.
    pub(crate) fn has_only_read(&self) -> bool {
        self.attempts.load(SeqCst) == ENDED && !self.has_written()
    }
}
