//! Tells a store how much time its request has left, and lets it say what held the request up.
//!
//! A store needs the first to decide whether a repeat still fits. The second keeps a timeout from
//! blaming a server that was never asked.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::error::Error;
use crate::mutex::lock;

tokio::task_local! {
    static CURRENT: Allowance;
    static LOGIN: LoginStatus;
}

/// The time that one request may take. Clones refer to the same request.
#[derive(Clone, Debug)]
pub struct Allowance(Arc<AllowanceState>);

#[derive(Debug)]
struct AllowanceState {
    began: Instant,
    limit: Duration,
    delay: Mutex<Delay>,
    /// The login of the connection that the request has had to wait for.
    login: OnceLock<LoginStatus>,
}

/// The time that a request has spent waiting for something other than a response.
#[derive(Debug, Default)]
struct Delay {
    reason: &'static str,
    /// The length of the waits that have ended.
    past: Duration,
    waiting_since: Option<Instant>,
}

impl Allowance {
    /// Starts an allowance. It does not enforce the limit.
    pub fn new(limit: Duration) -> Self {
        let began = Instant::now();
        Self(Arc::new(AllowanceState {
            began,
            limit,
            delay: Mutex::default(),
            login: OnceLock::new(),
        }))
    }

    /// Makes this the allowance of all that `request` does.
    pub fn scope<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), request)
    }

    /// Lets `request` keep the caller's allowance, if there is one, when it moves to another task.
    pub(crate) fn inherit<F: Future>(request: F) -> impl Future<Output = F::Output> {
        let allowance = CURRENT.try_with(Self::clone);
        async move {
            match allowance {
                Ok(allowance) => allowance.scope(request).await,
                Err(_) => request.await,
            }
        }
    }

    /// Like [`scope`](Self::scope), for a single poll.
    pub(crate) fn enter<T>(&self, poll: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), poll)
    }

    /// Describes the timeout, if the request spent a good part of its time [held up](delayed_by),
    /// or was waiting for a login that fails.
    pub fn explain_timeout(&self) -> Option<String> {
        let AllowanceState { limit, delay, login, .. } = &*self.0;
        if let Some(error) = login.get().and_then(|login| lock(&login.0).clone()) {
            return Some(format!("after {limit:.1?}, while waiting for a login: {error:#}"));
        }

        let Delay { reason, past, waiting_since } = *lock(delay);
        let waited = past + waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        (waited > *limit / 4).then(|| {
            let waited = waited.min(*limit);
            format!("after {limit:.1?}, of which it waited {waited:.1?} for {reason}")
        })
    }
}

/// Returns the time that the caller's request has left, if that is known.
pub fn time_left() -> Option<Duration> {
    CURRENT.try_with(|Allowance(it)| it.limit.saturating_sub(it.began.elapsed())).ok()
}

/// Counts a wait as a delay of the caller's request. `reason` completes "it waited for".
pub async fn delayed_by<T>(reason: &'static str, wait: impl Future<Output = T>) -> T {
    let Ok(Allowance(request)) = CURRENT.try_with(Allowance::clone) else { return wait.await };
    {
        let mut delay = lock(&request.delay);
        delay.reason = reason;
        delay.waiting_since.get_or_insert_with(Instant::now);
    }

    let output = wait.await;

    let mut delay = lock(&request.delay);
    let waited = delay.waiting_since.take().map_or(Duration::ZERO, |since| since.elapsed());
    delay.past += waited;
    output
}

/// The last error of a login that another task is repeating, as a lazy provider's does.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoginStatus(Arc<Mutex<Option<Error>>>);

impl LoginStatus {
    /// Records what `connecting` [reports](report_login).
    pub(crate) fn scope<F: Future>(&self, connecting: F) -> impl Future<Output = F::Output> {
        LOGIN.scope(self.clone(), connecting)
    }

    /// Lets this explain a timeout of the caller's request.
    pub(crate) fn attach_to_request(&self) {
        let _ = CURRENT.try_with(|Allowance(request)| request.login.set(self.clone()));
    }
}

/// Tells the requests that are waiting for this task to connect why its login has failed, or with
/// `None` that it has succeeded.
pub fn report_login(error: Option<&Error>) {
    let _ = LOGIN.try_with(|login| *lock(&login.0) = error.cloned());
}
