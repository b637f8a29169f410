//! Choosing the runtime that sends a background renewal.
//!
//! With the system clock, renewals are timed and retried on the background runtime. Their requests
//! still go to the lock's *home*, the runtime that acquired it, for as long as that responds. The
//! store's connections belong there, and a new one cannot always be had: the server may be full,
//! the password may have been rotated, or the link may have become too slow to connect.
//!
//! If the home is blocked, idle or gone, the request is sent from the background runtime.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use crate::__private::{is_in_background, spawn_may_block, spawn_on};
use crate::__transport::Allowance;
use crate::backend::caught;
use crate::error::{Error, ErrorKind, Result};
use crate::holding::hold::Hold;
use crate::mutex;

/// How long a runtime that is not busy takes at most to run a new task.
const PROMPT: Duration = Duration::from_millis(20);

/// A runtime that has acquired locks.
pub(super) struct Home {
    pub(super) runtime: Handle,
    /// When the latest ping was spawned there, and whether it has run.
    ping: Mutex<Option<(Instant, watch::Receiver<bool>)>>,
}

impl Home {
    pub(super) fn new(runtime: Handle) -> Self {
        Self { runtime, ping: Mutex::default() }
    }

    /// Returns whether the runtime runs a task in time. All requests share an unanswered ping, so
    /// only the first ones wait for a runtime that stays blocked.
    async fn responds_within(&self, patience: Duration) -> bool {
        let (sent, mut has_run) = {
            let mut ping = mutex::lock(&self.ping);
            ping.take_if(|(_, has_run)| *has_run.borrow());
            ping.get_or_insert_with(|| self.send_ping()).clone()
        };
        matches!(timeout_at(sent + patience, has_run.wait_for(|yes| *yes)).await, Ok(Ok(_)))
    }

    fn send_ping(&self) -> (Instant, watch::Receiver<bool>) {
        let (sender, has_run) = watch::channel(false);
        spawn_on(&self.runtime, async move {
            sender.send_replace(true);
        });
        (Instant::now(), has_run)
    }
}

/// Runs a request that renews `hold`, and perhaps others with it, and has this `timeout`.
pub(super) fn send<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    hold: &Hold,
    timeout: Duration,
    request: F,
) -> impl Future<Output = Result<T>> + Send + 'static + use<T, F> {
    let home = is_in_background().then(|| hold.renewal_queues.home(&hold.bound)).flatten();

    // A runtime that yields only between long steps answers the ping, but then takes as long for
    // each step of the request. Every other retry therefore needs a prompt answer.
    let failures = hold.state().renewal().at_risk().map_or(0, |risk| risk.failures);
    let patience = if failures.is_multiple_of(2) { timeout / 4 } else { PROMPT };

    async move {
        match home {
            Some(home) => send_in_task(home, patience, Box::pin(request)).await,
            None => request.await,
        }
    }
}

/// Runs the request in a task, which ends when the returned future is dropped.
async fn send_in_task<T: Send + 'static>(
    home: Arc<Home>,
    patience: Duration,
    request: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (mut sender, response) = oneshot::channel();
    let request = Allowance::inherit(caught(request)).in_current_span();
    let task = async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            response = request => drop(sender.send(response)),
        }
    };

    if home.responds_within(patience).await {
        spawn_on(&home.runtime, task);
    } else {
        spawn_may_block(task);
    }

    // After a disconnection, the request is sent again at once.
    response.await.unwrap_or_else(|_| {
        let message = "the runtime that sent the request has shut down";
        Err(Error::new(ErrorKind::Unavailable, message).with_disconnected(true))
    })
}
