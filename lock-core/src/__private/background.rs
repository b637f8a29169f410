//! The runtime that keeps renewals going while the application's runtime is blocked.
//!
//! A process has one, on a thread of its own. It is never shut down, because a connection that was
//! opened on it may be lent to any other runtime afterwards.
//!
//! Every client depends on that one thread, so it must not run code that may block. The requests of
//! a backend and the application's callbacks run in its blocking pool instead, and what it logs goes
//! through a [relay](log). All stores share that pool, so it has no cap of ours.

use std::cell::Cell;
use std::future::pending;
use std::pin::Pin;
use std::sync::{Mutex, mpsc};
use std::{io, process, thread};

use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;
use tracing::dispatcher::DefaultGuard;

use super::log;
use crate::mutex::lock;

/// The runtime, and the process that has started it. A forked child does not inherit the thread.
static RUNTIME: Mutex<Option<(u32, Handle)>> = Mutex::new(None);

thread_local! {
    /// Whether this is the runtime's thread, or one of its blocking pool.
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };

    /// Relays the log of the runtime's thread while that is awake.
    static RELAY: Cell<Option<DefaultGuard>> = const { Cell::new(None) };
}

/// Returns the background runtime, starting it if necessary, or `None` if that fails.
pub fn background() -> Option<Handle> {
    let mut runtime = lock(&RUNTIME);
    let process = process::id();
    if runtime.as_ref().is_none_or(|(owner, _)| *owner != process) {
        let started = start().inspect_err(|error| {
            tracing::warn!(%error, "failed to start a thread, so blocking work may stop renewals");
        });
        *runtime = Some((process, started.ok()?));
    }
    runtime.as_ref().map(|(_, handle)| handle.clone())
}

fn start() -> io::Result<Handle> {
    // Built on its thread, because a runtime must not be dropped inside another one.
    let (sender, started) = mpsc::channel();
    thread::Builder::new().name("lock-renewals".into()).spawn(move || {
        let mark_thread = || IS_BACKGROUND.set(true);
        mark_thread();

        let stop_relay = || RELAY.set(None);
        let start_relay = move || {
            stop_relay(); // guards must be dropped in the reverse order of their creation
            RELAY.set(log::relay());
        };
        start_relay();

        let mut builder = Builder::new_current_thread();
        builder.thread_name("lock-request").on_thread_start(mark_thread).enable_all();
        match builder.on_thread_park(stop_relay).on_thread_unpark(start_relay).build() {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(pending::<()>());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    started.recv().map_err(io::Error::other)?
}

/// Returns whether the caller is running on the background runtime. If so, the application's
/// runtime may be blocked, and the caller must not wait for anything that its tasks can hold.
pub fn is_in_background() -> bool {
    IS_BACKGROUND.get()
}

/// Like [`tokio::spawn`], but on the background runtime the task gets a thread of its own. It may
/// then block or call `block_in_place`, and cannot be aborted.
pub fn spawn_may_block<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let task: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(task);
    if is_in_background() {
        tokio::task::spawn_blocking(move || Handle::current().block_on(log::relayed(task)))
    } else {
        tokio::spawn(task)
    }
}
