//! Spawning background tasks.
//!
//! Tokio's task machinery is compiled several times for each type of future that is spawned. Boxing
//! the futures lets all of our crates share one copy, which shortens every application's build.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`].
#[track_caller]
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// Like [`Handle::spawn`].
#[track_caller]
pub fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn_boxed(runtime, Box::pin(task))
}

#[track_caller]
fn spawn_boxed(runtime: &Handle, task: Pin<Box<dyn Future<Output = ()> + Send>>) -> JoinHandle<()> {
    runtime.spawn(task)
}
