//! Choosing the runtime that sends a background renewal.
//!
//! With the system clock, renewals are timed and retried on the background runtime. Their requests
//! still go to the lock's *home*, the runtime that acquired it, for as long as that responds. The
//! store's connections belong there, and a new one cannot always be had: the server may be full,
//! the password may have been rotated, or the link may have become too slow to connect.
//!
//! If the home is blocked, crowded, idle or gone, the request is sent from the background runtime.
//! A home that responds may still be unable to finish a request, so while requests hang, the two
//! runtimes take turns. A refused or closed connection is no reason to leave.

use std::sync::Mutex;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::failure::Failing;
use super::threads::Threads;
use crate::__private::log::relayed;
use crate::__private::{is_in_background, spawn, spawn_on};
use crate::__transport::Allowance;
use crate::backend::caught;
use crate::error::{Error, ErrorKind, Result};
use crate::holding::hold::Hold;
use crate::mutex;

/// What the renewals of one client and home share.
#[derive(Default)]
pub(super) struct Senders {
    /// When the latest ping was spawned on the home, and whether it has run.
    ping: Mutex<Option<(Instant, watch::Receiver<bool>)>>,
    /// Runs the requests that do not go there.
    threads: Threads,
}

impl Senders {
    /// Returns whether the home runs a task in time. All requests share an unanswered ping, so
    /// only the first ones wait for a runtime that stays blocked.
    async fn is_responding(&self, home: &Handle, patience: Duration) -> bool {
        let (sent, mut has_run) = {
            let mut ping = mutex::lock(&self.ping);
            ping.take_if(|(_, has_run)| *has_run.borrow());
            ping.get_or_insert_with(|| send_ping(home)).clone()
        };
        matches!(timeout_at(sent + patience, has_run.wait_for(|yes| *yes)).await, Ok(Ok(_)))
    }
}

fn send_ping(home: &Handle) -> (Instant, watch::Receiver<bool>) {
    let (sender, has_run) = watch::channel(false);
    spawn_on(home, async move {
        // A task from another thread overtakes those that are ready, but only at its first step.
        tokio::task::yield_now().await;
        sender.send_replace(true);
    });
    (Instant::now(), has_run)
}

/// Runs a request that renews `hold`, and perhaps others with it, and has this `timeout`.
pub(super) fn send<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    hold: &Hold,
    timeout: Duration,
    request: F,
) -> impl Future<Output = Result<T>> + Send + 'static + use<T, F> {
    let senders = is_in_background().then(|| hold.renewal_queues.senders(&hold.bound)).flatten();
    let home = hold.bound.runtime.clone();
    let leaves_home = hold.state().renewal().failing.as_ref().is_some_and(Failing::leaves_home);

    async move {
        let Some(senders) = senders else { return request.await };
        let goes_home = !leaves_home && senders.is_responding(&home, timeout / 4).await;
        send_in_task(&senders.threads, goes_home.then_some(home), Box::pin(request)).await
    }
}

/// Runs the request in a task, which ends when the returned future is dropped.
async fn send_in_task<T: Send + 'static>(
    threads: &Threads,
    home: Option<Handle>,
    request: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (mut sender, response) = oneshot::channel();
    let request = Allowance::inherit(caught(request));
    let task = relayed(async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            response = request => drop(sender.send(response)),
        }
    });

    match home {
        Some(home) => spawn_on(&home, task),
        None => spawn(threads.clone().run(Box::pin(task))),
    };

    // After a disconnection, the request is sent again at once.
    response.await.unwrap_or_else(|_| {
        let message = "the runtime that sent the request has shut down";
        Err(Error::new(ErrorKind::Unavailable, message).with_disconnected(true))
    })
}
