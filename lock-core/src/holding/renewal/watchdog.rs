//! Keeping a multi-threaded runtime going while one of its workers is blocked.
//!
//! A task that blocks can stop all timers and I/O even though other workers are idle, because none
//! of them is woken to take over (tokio-rs/tokio#4730). It also holds up the last task that it
//! spawned or woke. Spawning a task from outside the runtime wakes an idle worker.
//!
//! Renewals depend on that if they use the runtime's connections, or a clock of their own.

use std::time::Duration;

use crate::__private::{background, spawn_on};

const INTERVAL: Duration = Duration::from_millis(100);

/// Calls `tick` periodically on the background runtime until it returns `false`.
///
/// Returns `false` if that runtime could not be started.
pub(super) fn watch(mut tick: impl FnMut() -> bool + Send + 'static) -> bool {
    let Some(runtime) = background() else { return false };
    spawn_on(&runtime, async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if !tick() {
                return;
            }
        }
    });
    true
}
