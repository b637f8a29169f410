//! Work that outlives an impatient caller.

use std::pin::Pin;

use tokio::runtime::Handle;

use crate::__private::spawn_on;

/// A future that can move to a task.
pub type Work<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs `work`. If the caller stops waiting, a task runs `finish` on what is left of it.
pub async fn lasting<T, F>(work: Work<T>, finish: impl FnOnce(Work<T>) -> F) -> T
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut running = Running(None);
    let output = running.0.insert((work, finish)).0.as_mut().await;
    running.0 = None;
    output
}

struct Running<T, C, F>(Option<(Work<T>, C)>)
where
    C: FnOnce(Work<T>) -> F,
    F: Future<Output = ()> + Send + 'static;

impl<T, C, F> Drop for Running<T, C, F>
where
    C: FnOnce(Work<T>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    fn drop(&mut self) {
        if let Some((work, finish)) = self.0.take()
            && !std::thread::panicking()
            && let Ok(runtime) = Handle::try_current()
        {
            spawn_on(&runtime, finish(work));
        }
    }
}
