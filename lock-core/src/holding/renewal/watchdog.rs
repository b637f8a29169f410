//! A thread that keeps renewals running while one worker of a runtime is blocked.
//!
//! In tokio's multi-threaded runtime, a task that blocks can stop all timers and I/O even though
//! other workers are idle, because none of them is woken to take over (tokio-rs/tokio#4730). It
//! also holds up the last task that it spawned or woke. Spawning a task from outside the runtime
//! wakes an idle worker, which is all that this thread is for. It makes no requests itself.
//!
//! Renewing on a second runtime would also avoid the problem, but connections belong to the runtime
//! that opened them.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use crate::mutex;

const INTERVAL: Duration = Duration::from_millis(100);

type Tick = Box<dyn FnMut() -> bool + Send>;

/// The callbacks that the thread has yet to pick up, or `None` if there is no thread.
static ADDED: Mutex<Option<Vec<Tick>>> = Mutex::new(None);

/// Calls `tick` periodically on the watchdog thread until it returns `false`.
///
/// The process has one such thread, which exits when it has nothing left to call. Returns
/// `false` if it could not be started.
pub(super) fn watch(tick: impl FnMut() -> bool + Send + 'static) -> bool {
    let mut added = mutex::lock(&ADDED);
    if added.is_none()
        && let Err(error) = thread::Builder::new().name("lock-watchdog".into()).spawn(run)
    {
        tracing::warn!(%error, "failed to start the watchdog; a blocking task may stop renewals");
        return false;
    }
    added.get_or_insert_default().push(Box::new(tick));
    true
}

fn run() {
    let mut ticks = Vec::new();
    loop {
        thread::sleep(INTERVAL);
        let mut added = mutex::lock(&ADDED);
        ticks.extend(added.iter_mut().flat_map(std::mem::take));
        if ticks.is_empty() {
            *added = None;
            return;
        }
        drop(added);
        ticks.retain_mut(|tick| tick());
    }
}
