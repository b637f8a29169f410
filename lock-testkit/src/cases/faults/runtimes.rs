//! Using a provider from another runtime than the one that connected it (G3).

use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};

use tokio::time::timeout;

use crate::base::renewals::{self, local_runtime};
use crate::base::skip::{Skip, SkipKind};
use crate::base::stalls::Stalls;
use crate::cases::support::elapsed;
use crate::subject::Subject;

/// A socket of a blocked runtime keeps working for as long as each response arrives before it is
/// read, so a single renewal would prove little.
const RENEWALS: u32 = 5;

/// The runtime on which the provider was connected and first used stands still, so the client
/// renews from a runtime of its own.
pub(crate) async fn g3_a_lock_survives_a_blocked_runtime(subject: &Subject) {
    if let Err(Skip { kind, reason }) = block_the_holder(subject).await {
        subject.skip(kind, reason);
    }
}

async fn block_the_holder(subject: &Subject) -> Result<(), Skip> {
    if subject.is_tied_to_one_runtime() {
        let reason = "the subject declares `tied_to_one_runtime`, so its locks can be lost while \
                      that runtime is blocked";
        return Err(Skip { kind: SkipKind::OptIn, reason: reason.to_owned() });
    }
    let client = subject.client();
    renewals::require_system_clock(&client)?;

    let stalls = Stalls::default();
    stalls.watch();
    let lock = client.lock(subject.key("k")).renew_every(renewals::INTERVAL);
    let guard = lock.acquire().await.unwrap();
    if while_blocked(|| local_runtime().block_on(renewals::is_renewed(&guard, RENEWALS))) {
        guard.release().await.unwrap();
        return Ok(());
    }

    stalls.excuse(guard.ttl())?;
    if server_stops_with_this_runtime(subject).await {
        let reason = "the store stopped responding while the setup's runtime was blocked; if the \
                      setup spawns a server or proxy, give that a thread of its own";
        return Err(Skip { kind: SkipKind::Inconclusive, reason: reason.to_owned() });
    }
    panic!(
        "{}\nif the backend wraps the application's own client and cannot open connections, \
         declare `Subject::tied_to_one_runtime`",
        renewals::not_renewed("while its runtime was blocked")
    );
}

/// Runs a function on another thread. The case's runtime has only this one, so it stands still.
fn while_blocked<T: Send>(function: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(function).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Returns whether it is the server that needs this runtime, rather than the backend's connection.
///
/// Either keeps a request from another runtime waiting. But once this runtime runs again, a
/// connection that belongs to it wakes that request, whereas a server only writes to a socket.
async fn server_stops_with_this_runtime(subject: &Subject) -> bool {
    // The backend may have discarded its connection after the renewals timed out.
    let lock = subject.lock(&subject.key("probe"), subject.short());
    let _ = lock.try_acquire().await;

    let other = local_runtime();
    let patience = subject.units(1) / 2;
    let woken = Arc::new(WokenBy::default());
    let mut request = pin!(lock.try_acquire());
    let is_waiting = while_blocked(|| {
        other.block_on(async {
            let waker = Waker::from(Arc::clone(&woken));
            timeout(patience, &mut request).await.is_err()
                && request.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        })
    });

    // The other runtime now stands still. If the backend has spawned a task for the request, waking
    // that task puts it in the runtime's queue.
    let was_woken_from_here = || match woken.0.get() {
        Some(thread) => *thread == thread::current().id(),
        None => other.metrics().global_queue_depth() > 0,
    };
    let began = subject.clock().now();
    let has_time = || elapsed(subject.clock(), began) < subject.units(20);
    while is_waiting && !was_woken_from_here() && has_time() {
        subject.pass(subject.short()).await;
    }

    let is_the_server = is_waiting && !was_woken_from_here();
    other.shutdown_background();
    is_the_server
}

/// A waker that records the first thread to use it.
#[derive(Default)]
struct WokenBy(OnceLock<ThreadId>);

impl Wake for WokenBy {
    fn wake(self: Arc<Self>) {
        self.0.get_or_init(|| thread::current().id());
    }
}
