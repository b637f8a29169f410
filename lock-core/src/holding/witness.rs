//! Noticing that work has seen the loss of its lock, and may therefore have stopped early.
//!
//! Clones of a lease also reach heartbeats and our own code, so what counts is who is being polled.

use std::ptr;
use std::sync::{Arc, Weak};

use tokio::task::futures::TaskLocalFuture;

use super::hold::Hold;

tokio::task_local! {
    /// The holds to whose work the current future belongs. There are several if work is nested.
    static WORKS_UNDER: Vec<Weak<Hold>>;
}

/// Makes a future part of the work under this hold, and of any work to which the caller belongs.
pub(crate) fn enlist<F: Future>(hold: &Arc<Hold>, work: F) -> TaskLocalFuture<Vec<Weak<Hold>>, F> {
    let mut holds = WORKS_UNDER.try_with(Vec::clone).unwrap_or_default();
    // A chain of tasks, each spawned by the previous one, must not make the list grow.
    holds.retain(|other| other.strong_count() > 0 && other.as_ptr() != Arc::as_ptr(hold));
    holds.push(Arc::downgrade(hold));
    WORKS_UNDER.scope(holds, work)
}

/// Records that the caller has found the lock lost, if it is part of the work.
#[cold]
pub(crate) fn note_loss(hold: &Hold) {
    let is_work = |holds: &Vec<Weak<Hold>>| holds.iter().any(|one| ptr::eq(one.as_ptr(), hold));
    if WORKS_UNDER.try_with(is_work).unwrap_or(false) {
        hold.state().cold.get_or_insert_default().has_work_seen_loss = true;
    }
}

/// Returns whether the work has found the lock lost.
pub(crate) fn has_seen_loss(hold: &Hold) -> bool {
    hold.state().cold.as_ref().is_some_and(|cold| cold.has_work_seen_loss)
}
