//! Running the replicas' futures in one task, so that they can borrow from the test.

use std::future::poll_fn;
use std::iter::zip;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Runs futures concurrently, and returns their outputs. It must stay in one task.
///
/// Unlike `tokio::join!`, this polls a future only when it has been woken itself, so that one
/// replica's steps do not count as another's.
pub(super) async fn join<F: Future, const N: usize>(futures: [F; N]) -> [F::Output; N] {
    let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let mut futures = futures.map(|future| {
        let alarm = Alarm { is_ringing: AtomicBool::new(true), task: task.clone() };
        (Box::pin(future), Arc::new(alarm))
    });

    let mut outputs = [const { None }; N];
    poll_fn(|_| {
        for ((future, alarm), output) in zip(&mut futures, &mut outputs) {
            if output.is_some() || !alarm.is_ringing.swap(false, Ordering::AcqRel) {
                continue;
            }
            let waker = Waker::from(Arc::clone(alarm));
            if let Poll::Ready(finished) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                *output = Some(finished);
            }
        }
        if outputs.iter().all(Option::is_some) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    outputs.map(|output| output.expect("every future has finished"))
}

/// The waker of one future.
struct Alarm {
    is_ringing: AtomicBool,
    task: Waker,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.is_ringing.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}
