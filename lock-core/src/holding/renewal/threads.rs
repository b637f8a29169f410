//! Running a backend's requests on the background runtime, without a thread for each.
//!
//! A backend may block briefly, so that runtime's own thread must not poll its requests. Instead, a
//! request borrows a thread of the blocking pool for each poll, and has none while it waits. A
//! silent store therefore cannot fill the pool, which SQLite and name lookups need too.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_blocking;

use crate::mutex::lock;

/// How many requests are polled at a time. Hundreds wake up together when a connection fails.
const MAX_THREADS: usize = 2;

type Job = Box<dyn FnOnce() + Send>;

/// A share of the blocking pool. A backend that blocks delays only the requests with the same one.
#[derive(Clone, Default)]
pub(super) struct Threads(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    threads: usize,
}

impl Threads {
    /// Runs `task` to its end.
    pub(super) async fn run(self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let woken = Arc::new(Woken(Notify::new()));
        loop {
            let waker = Waker::from(Arc::clone(&woken));
            let (give_back, polled) = oneshot::channel();
            self.execute(Box::new(move || {
                if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                    let _ = give_back.send(task);
                }
            }));

            let Ok(pending) = polled.await else { return };
            task = pending;
            woken.0.notified().await;
        }
    }

    /// Queues a job. A thread stays until the queue is empty, because on a busy machine the pool
    /// would start a new one before it had noticed that the last was free.
    fn execute(&self, job: Job) {
        let mut queue = lock(&self.0);
        queue.jobs.push_back(job);
        if queue.threads < MAX_THREADS {
            let this = self.clone();
            spawn_blocking(move || {
                while let Some(job) = this.next_job() {
                    let _ = catch_unwind(AssertUnwindSafe(job));
                }
            });
            // Counted last, because spawning panics if the process is at its limit of threads.
            queue.threads += 1;
        }
    }

    fn next_job(&self) -> Option<Job> {
        let mut queue = lock(&self.0);
        if queue.jobs.is_empty() {
            queue.threads = queue.threads.saturating_sub(1);
        }
        queue.jobs.pop_front()
    }
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
