//! Running a backend request with a timeout, and turning panics into errors.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::clock::Clock;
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
    let mut request = pin!(catch_panic(request));
    // In-process stores respond immediately, so poll once before starting a timer.
    if let Poll::Ready(response) = poll_fn(|c| Poll::Ready(request.as_mut().poll(c))).await {
        return response;
    }
    tokio::select! {
        biased;
        response = request => response,
        () = clock.sleep(limit) => Err(timed_out(limit)),
    }
}

/// Builds the error for a request that got no response. Its effect is unknown.
pub(crate) fn timed_out(limit: Duration) -> Error {
    Error::new(ErrorKind::Unavailable, format!("the backend did not respond within {limit:.1?}"))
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

/// Polls a future, turning a panic into an error.
async fn catch_panic<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let mut request = pin!(request);
    poll_fn(|context| {
        // The future is never polled again after a panic, so broken state is never observed.
        match catch_unwind(AssertUnwindSafe(|| request.as_mut().poll(context))) {
            Ok(poll) => poll,
            Err(panic) => Poll::Ready(Err(Error::new(
                ErrorKind::Unavailable,
                format!("the backend panicked: {}", message(&*panic)),
            ))),
        }
    })
    .await
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
