//! Tells a store how much time its batch has left.
//!
//! A batch can need more round trips than any of its members would alone, for example because one
//! key is held. If those do not fit, it skips the members, which then get a timeout of their own.

use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static DEADLINE: Option<Instant>;
}

/// Runs a batch whose members time out after `limit`.
pub(crate) fn within<F: Future>(limit: Duration, batch: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(Instant::now().checked_add(limit), batch)
}

/// Returns whether the caller's batch can take this much longer, with a margin for a slower
/// response.
pub fn has_time_for(time: Duration) -> bool {
    time + time / 4 < batch_time_left()
}

/// Returns the time until the members of the caller's batch time out.
pub fn batch_time_left() -> Duration {
    let deadline = DEADLINE.try_with(|deadline| *deadline).ok().flatten();
    deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
}
