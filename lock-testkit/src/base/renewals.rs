//! Watches the background renewals of a lock, for cases that keep its runtime from running.

use std::time::Duration;

use lock_core::{LockClient, LockGuard};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::skip::{Skip, SkipKind};

/// How often these cases renew a lock, so that they need not wait for long.
pub(crate) const INTERVAL: Duration = Duration::from_millis(50);

/// Builds a runtime whose tasks run only while it is inside `block_on`.
pub(crate) fn local_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a tokio runtime")
}

/// Skips the case if the client has another clock, with which it renews on the caller's runtime.
pub(crate) fn require_system_clock(locks: &LockClient) -> Result<(), Skip> {
    if locks.clock().__is_system() {
        return Ok(());
    }
    Err(Skip { kind: SkipKind::OptIn, reason: "it needs the system clock".to_owned() })
}

/// Waits for `count` renewals, and returns `false` if the lock is lost first. The first one may be
/// in flight already.
pub(crate) async fn is_renewed(guard: &LockGuard, count: u32) -> bool {
    for _ in 0..count {
        let before = guard.held_until();
        while guard.is_held() && guard.held_until() <= before {
            sleep(Duration::from_millis(10)).await;
        }
    }
    guard.is_held()
}

/// Returns the message for a lock that was lost.
pub(crate) fn not_renewed(when: &str) -> String {
    format!(
        "guarantee G3: the lock was not renewed {when}; a connection works only while the runtime \
         that opened it runs, so keep one for each runtime, and let no renewal wait for a \
         connection or a turn that another task may have been given; `backend::Connections` does \
         both"
    )
}
