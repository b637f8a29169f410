//! Lets a simulation pause or kill the work that a client runs in tasks. It is not public API.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::lock_client::LockClient;

/// The simulated process in which a client runs.
pub trait Host: fmt::Debug + Send + Sync {
    /// Returns `Pending` while the process is paused, and otherwise whether it is alive. The task
    /// is woken when either changes.
    fn poll_alive(&self, context: &mut Context<'_>) -> Poll<bool>;
}

/// Puts a client, and the clones that are made of it from now on, in a simulated process.
pub fn set_host(locks: &mut LockClient, host: Arc<dyn Host>) {
    locks.host = Some(host);
}

/// Polls `work` only while the client's host is running, and returns `None` once that has died.
/// Without a host, this just runs the work.
pub fn run_on_host<F: Future>(
    locks: &LockClient,
    work: F,
) -> impl Future<Output = Option<F::Output>> + use<F> {
    let host = locks.host.clone();
    let mut work = Box::pin(work);
    poll_fn(move |context| {
        if let Some(host) = &host
            && !ready!(host.poll_alive(context))
        {
            return Poll::Ready(None);
        }
        work.as_mut().poll(context).map(Some)
    })
}
