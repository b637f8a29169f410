//! Running a backend request with a timeout, and turning panics into errors.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use crate::__transport::Allowance;
use crate::clock::{Clock, Moment, Sleep};
use crate::error::{Error, ErrorKind, Result};

/// Runs a backend request with a timeout, turning a panic into an error.
///
/// Catching panics keeps one bad renewal from stopping all later ones.
///
/// # Errors
///
/// Returns the request's own error, or [`ErrorKind::Unavailable`] if it times out or panics. In
/// those two cases the [effect](super::Effect) is unknown, because the request may still be
/// applied.
///
/// # Cancel safety
///
/// Dropping the future drops the request, which may still take effect.
///
/// # Examples
///
/// ```
/// use lock_core::backend::limited;
/// use lock_core::clock::SystemClock;
/// use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
///
/// let limit = Duration::from_millis(10);
/// let hung = limited(&SystemClock, limit, std::future::pending::<lock_core::Result<()>>());
/// assert!(hung.await.unwrap_err().is_unavailable());
/// # Ok(())
/// # }
/// ```
pub async fn limited<T>(
    clock: &dyn Clock,
    limit: Duration,
    request: impl Future<Output = Result<T>>,
) -> Result<T> {
    Timeout::new(clock, limit).run(pin!(request)).await
}

/// A timeout for one or more consecutive requests.
///
/// It starts when a request first has to wait, so in-process stores pay for no timer.
pub(crate) struct Timeout<'a> {
    clock: &'a dyn Clock,
    limit: Duration,
    started: Option<(Moment, Sleep)>,
    allowance: Option<Allowance>,
}

impl<'a> Timeout<'a> {
    pub(crate) fn new(clock: &'a dyn Clock, limit: Duration) -> Self {
        Self { clock, limit, started: None, allowance: None }
    }

    /// Lets the store see this timeout, and explain it.
    #[cold]
    pub(crate) fn share(&mut self) {
        self.allowance = Some(Allowance::new(self.limit));
    }

    /// Starts the timeout if necessary, and returns its start and its timer.
    pub(crate) fn start(&mut self) -> &mut (Moment, Sleep) {
        self.started.get_or_insert_with(|| {
            let now = self.clock.now();
            (now, self.clock.sleep_until(now.after(self.limit)))
        })
    }

    /// Runs a request like [`limited`]. It is pinned by the caller so that it is never copied.
    pub(crate) fn run<T>(
        &mut self,
        mut request: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> impl Future<Output = Result<T>> {
        poll_fn(move |context| {
            let mut poll = || poll_caught(request.as_mut(), context);
            let response = match &self.allowance {
                Some(allowance) => allowance.enter(poll),
                None => poll(),
            };
            match response {
                Poll::Pending => self.start().1.as_mut().poll(context).map(|()| Err(self.error())),
                response => response,
            }
        })
    }

    fn error(&self) -> Error {
        match self.allowance.as_ref().and_then(Allowance::explain_timeout) {
            Some(how) => Error::request_timeout(format!("the request timed out {how}")),
            None => timed_out(self.limit),
        }
    }
}

/// Runs a request like [`limited`], but without a timeout.
pub(crate) async fn caught<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let mut request = pin!(request);
    poll_fn(|context| poll_caught(request.as_mut(), context)).await
}

#[inline]
fn poll_caught<T>(
    request: Pin<&mut impl Future<Output = Result<T>>>,
    context: &mut Context<'_>,
) -> Poll<Result<T>> {
    // The future is never polled again after a panic, so broken state is never observed.
    catch_unwind(AssertUnwindSafe(|| request.poll(context)))
        .unwrap_or_else(|panic| Poll::Ready(Err(panicked(&*panic))))
}

/// Builds the error for a request that got no response. Its effect is unknown.
pub(crate) fn timed_out(limit: Duration) -> Error {
    Error::request_timeout(format!("the backend did not respond within {limit:.1?}"))
}

/// Checks that a tokio runtime is available. Call this before connecting, since drivers panic
/// without one.
///
/// # Errors
///
/// Returns [`ErrorKind::Misconfigured`] if called outside a runtime.
///
/// # Examples
///
/// ```
/// assert!(lock_core::backend::require_runtime().unwrap_err().is_misconfigured());
/// ```
pub fn require_runtime() -> Result<()> {
    let runtime = tokio::runtime::Handle::try_current();
    runtime.map(drop).map_err(|source| {
        let message =
            "there is no tokio runtime; connect from within one, such as `#[tokio::main]`";
        Error::new(ErrorKind::Misconfigured, message).with_source(source)
    })
}

fn panicked(panic: &(dyn Any + Send)) -> Error {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    let message = format!("the backend panicked: {}", text.unwrap_or("no message"));
    Error::new(ErrorKind::Unavailable, message)
}
