//! Helpers that run futures concurrently or cancel them partway.

use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::Semaphore;

/// The maximum number of requests that [`each`] keeps in flight. On a busy machine, any more would
/// wait for a CPU long enough to hit a store's timeout.
const MAX_IN_FLIGHT: usize = 8;

/// Sends one request per item, several at a time, and returns the responses in order.
pub(crate) async fn each<A, T, F>(
    all: impl IntoIterator<Item = A>,
    request: impl Fn(A) -> F,
) -> Vec<T>
where
    F: Future<Output = T> + Send + 'static,
    T: Send + 'static,
{
    let permits = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    let tasks: Vec<_> = all
        .into_iter()
        .map(|item| {
            let permits = Arc::clone(&permits);
            let request = request(item);
            tokio::spawn(async move {
                let _permit = permits.acquire().await;
                request.await
            })
        })
        .collect();

    let mut responses = Vec::new();
    for task in tasks {
        responses.push(task.await.unwrap_or_else(|error| resume_unwind(error.into_panic())));
    }
    responses
}

/// Awaits futures concurrently.
pub(crate) async fn together<F: Future<Output = ()>>(all: impl IntoIterator<Item = F>) {
    let mut open: Vec<_> = all.into_iter().map(Box::pin).collect();
    poll_fn(|context| {
        open.retain_mut(|future| future.as_mut().poll(context).is_pending());
        if open.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Polls a future up to `times` times, waiting for a wake-up between polls, and then drops it.
/// Returns whether it completed.
pub(crate) async fn poll_and_drop<T>(times: usize, future: impl Future<Output = T>) -> bool {
    let mut future = pin!(future);
    let mut left = times;
    poll_fn(|context| {
        if left == 0 {
            return Poll::Ready(false);
        }
        left -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(true),
            Poll::Pending if left == 0 => Poll::Ready(false),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}
