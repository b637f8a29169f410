//! Calls to a credential callback, which concurrent connections share.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::credentials::{CredentialRequest, Credentials};
use super::errors::unavailable;
use crate::__private::{spawn, spawn_may_block};
use crate::error::Result;
use crate::mutex::lock;

type Fetch = Pin<Box<dyn Future<Output = Option<Credentials>> + Send>>;
pub(super) type Callback = Arc<dyn Fn(CredentialRequest) -> Fetch + Send + Sync>;

/// The recent calls of one login.
#[derive(Default)]
pub(super) struct Calls(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    any: Option<Arc<Call>>,
    /// The latest call with `after_rejection`. Another one may return a cached secret.
    refresh: Option<Arc<Call>>,
}

/// One call. It runs in a task, because a callback that is slower than a request would otherwise
/// never deliver.
pub(super) struct Call {
    pub(super) began: Instant,
    limit: Duration,
    /// The error says what the callback did.
    outcome: watch::Receiver<Option<Result<Credentials, String>>>,
    is_delivered: AtomicBool,
}

impl Calls {
    /// Returns the latest call, unless it has failed or its result has been used.
    pub(super) fn outstanding(&self) -> Option<Arc<Call>> {
        lock(&self.0).any.clone().filter(|call| call.is_outstanding())
    }

    /// Returns a call that is under way or is at most `max_age` old, or else starts one.
    pub(super) fn join(
        &self,
        (callback, limit): (&Callback, Duration),
        request: CredentialRequest,
        max_age: Option<Duration>,
    ) -> Arc<Call> {
        let mut recent = lock(&self.0);
        let is_refresh = request.after_rejection;
        let known = if is_refresh { &recent.refresh } else { &recent.any };
        let is_recent = |call: &Call| max_age.is_some_and(|age| call.began.elapsed() <= age);
        if let Some(call) = known.as_ref().filter(|call| call.is_outstanding() || is_recent(call)) {
            return Arc::clone(call);
        }
        let call = Arc::new(Call::start(Arc::clone(callback), request, limit));
        if is_refresh {
            recent.refresh = Some(Arc::clone(&call));
        }
        Arc::clone(recent.any.insert(call))
    }
}

impl Call {
    fn start(callback: Callback, request: CredentialRequest, limit: Duration) -> Self {
        let (sender, outcome) = watch::channel(None);
        let task = spawn_may_block(timeout(limit, async move { callback(request).await }));
        spawn(async move {
            sender.send_replace(Some(match task.await {
                Ok(Ok(Some(credentials))) => Ok(credentials),
                Ok(Ok(None)) => Err("returned an error".into()),
                Ok(Err(_)) => Err(too_slow(limit)),
                Err(error) if error.is_panic() => Err("panicked".into()),
                Err(_) => Err(ABORTED.into()),
            }));
        });
        Self { began: Instant::now(), limit, outcome, is_delivered: AtomicBool::new(false) }
    }

    /// Returns whether the call is running, or has credentials that nobody has received yet.
    fn is_outstanding(&self) -> bool {
        let age = self.began.elapsed();
        let is_running = self.outcome.has_changed().is_ok();
        match &*self.outcome.borrow() {
            None => is_running && age < self.limit,
            // Older credentials may have expired.
            Some(Ok(_)) => {
                !self.is_delivered.load(Ordering::Relaxed) && age < self.limit.saturating_mul(2)
            }
            Some(Err(_)) => false,
        }
    }

    /// Waits for the credentials until the call is `patience` old.
    pub(super) async fn wait(&self, patience: Duration) -> Result<Credentials> {
        // The task's own timeout does not fire if its runtime is no longer driven.
        let limit = patience.min(self.limit);
        let mut outcome = self.outcome.clone();
        let finished = async { outcome.wait_for(Option::is_some).await.ok()?.clone() };
        let problem = match timeout(limit.saturating_sub(self.began.elapsed()), finished).await {
            Ok(Some(Ok(credentials))) => {
                self.is_delivered.store(true, Ordering::Relaxed);
                return Ok(credentials);
            }
            Ok(Some(Err(problem))) => problem,
            Ok(None) => ABORTED.into(),
            Err(_) => too_slow(limit),
        };
        Err(unavailable(format!("the credential callback {problem}")))
    }
}

const ABORTED: &str = "was aborted";

fn too_slow(limit: Duration) -> String {
    format!("took longer than {limit:?}")
}
