//! One node of a quorum, and whether it has failed lately.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;

use crate::campaign::{Answer, Ask, Reach};
use lock_core::clock::Moment;
use lock_core::{Error, LockProvider};

/// One node of a quorum, and whether it has failed lately.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) provider: Arc<dyn LockProvider>,
    /// When to ask a node that has failed again, in ns; zero for a node that works. The request
    /// that moves this time forward is the only one that is sent. So a frozen node is asked once
    /// per time limit, however many locks there are.
    again: AtomicU64,
}

impl Node {
    pub(crate) fn new(provider: Arc<dyn LockProvider>) -> Self {
        Self { provider, again: AtomicU64::new(0) }
    }

    /// Returns the same node, as if it had never failed.
    pub(crate) fn renewed(&self) -> Self {
        Self::new(Arc::clone(&self.provider))
    }

    /// Decides how to treat the node now. After a failure, one request at a time finds out whether
    /// it is back, and nobody waits for it.
    pub(crate) fn decide_reach(&self, now: Moment, every: Duration) -> Reach {
        let (now, again) = (nanos(now), self.again.load(Ordering::Relaxed));
        if again == 0 {
            return Reach::Awaited;
        }
        if now < again {
            return Reach::Skipped;
        }
        let next = now.saturating_add(u64::try_from(every.as_nanos()).unwrap_or(u64::MAX)).max(1);
        let swap = self.again.compare_exchange(again, next, Ordering::Relaxed, Ordering::Relaxed);
        if swap.is_ok() { Reach::Probed } else { Reach::Skipped }
    }

    /// Whether it has not failed lately.
    pub(crate) fn is_reliable(&self) -> bool {
        self.again.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn record_answer(&self) {
        if self.again.load(Ordering::Relaxed) != 0 {
            self.again.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn record_failure(&self, now: Moment) {
        let _ =
            self.again.compare_exchange(0, nanos(now).max(1), Ordering::Relaxed, Ordering::Relaxed);
    }
}

fn nanos(moment: Moment) -> u64 {
    u64::try_from(moment.since_start().as_nanos()).unwrap_or(u64::MAX)
}

/// A request to a node that is under way.
pub(crate) type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// What comes of a request to a node.
pub(crate) enum Reply {
    Answer(Answer<Error>),
    /// There was no answer within the time limit of the node. One may still come.
    Late(Error, Pending<(Ask, Reply)>),
}

/// Requests that are under way. Each is polled only when it has news itself.
pub(crate) type Requests<T> = FuturesUnordered<Pending<T>>;

/// Answers of nodes, each with what was asked.
pub(crate) type Answers = Requests<(Ask, Reply)>;
