//! Choosing the runtime that sends a background renewal.
//!
//! With the system clock, renewals are timed and retried on the background runtime. Their requests
//! still go to the lock's *home*, the runtime that acquired it, for as long as that responds. The
//! store's connections belong there, and a new one cannot always be had: the server may be full,
//! the password may have been rotated, or the link may have become too slow to connect.
//!
//! If the home is blocked, crowded, idle or gone, the request is sent from the background runtime.
//! So is every second retry, because a home that responds may still be unable to finish a request.

use std::sync::Mutex;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use crate::__private::log::relayed;
use crate::__private::{is_in_background, spawn_may_block, spawn_on};
use crate::__transport::Allowance;
use crate::backend::caught;
use crate::error::{Error, ErrorKind, Result};
use crate::holding::hold::Hold;
use crate::mutex;

/// Finds out whether a runtime that has acquired locks is responding.
#[derive(Default)]
pub(super) struct Pings {
    /// When the latest ping was spawned there, and whether it has run.
    latest: Mutex<Option<(Instant, watch::Receiver<bool>)>>,
}

impl Pings {
    /// Returns whether the runtime runs a task in time. All requests share an unanswered ping, so
    /// only the first ones wait for a runtime that stays blocked.
    async fn is_answered(&self, home: &Handle, patience: Duration) -> bool {
        let (sent, mut has_run) = {
            let mut ping = mutex::lock(&self.latest);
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
    let pings = is_in_background().then(|| hold.renewal_queues.pings(&hold.bound)).flatten();
    let home = hold.bound.runtime.clone();
    let failures = hold.state().renewal().at_risk().map_or(0, |risk| risk.failures);

    async move {
        let Some(pings) = pings else { return request.await };
        let goes_home = failures.is_multiple_of(2) && pings.is_answered(&home, timeout / 4).await;
        send_in_task(goes_home.then_some(home), Box::pin(request)).await
    }
}

/// Runs the request in a task, which ends when the returned future is dropped.
async fn send_in_task<T: Send + 'static>(
    home: Option<Handle>,
    request: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (mut sender, response) = oneshot::channel();
    let request = Allowance::inherit(caught(request));
    let task = async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            response = request => drop(sender.send(response)),
        }
    };

    match home {
        Some(home) => spawn_on(&home, relayed(task)),
        None => spawn_may_block(task),
    };

    // After a disconnection, the request is sent again at once.
    response.await.unwrap_or_else(|_| {
        let message = "the runtime that sent the request has shut down";
        Err(Error::new(ErrorKind::Unavailable, message).with_disconnected(true))
    })
}
