//! A quorum node and its health.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;

use crate::campaign::{Participation, Request, Response};
use crate::locking::coalesce::NodeBatch;
use lock_core::clock::Moment;
use lock_core::{Error, LockProvider};

/// A quorum node and its health.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) provider: Arc<dyn LockProvider>,
    /// The same provider, if the quorum coalesces acquisitions and releases.
    pub(crate) batches: Option<Arc<dyn NodeBatch>>,
    /// When to next probe a failed node, in nanoseconds, or zero if it is healthy. Only the request
    /// that advances this value is sent, so a frozen node gets one probe per node timeout
    /// regardless of the number of locks.
    next_probe: AtomicU64,
}

impl Node {
    pub(crate) fn new(
        provider: Arc<dyn LockProvider>,
        batches: Option<Arc<dyn NodeBatch>>,
    ) -> Self {
        Self { provider, batches, next_probe: AtomicU64::new(0) }
    }

    /// Returns the same node with its health reset.
    pub(crate) fn reset(&self) -> Self {
        Self::new(Arc::clone(&self.provider), self.batches.clone())
    }

    /// Decides how the node takes part in the next operation. After a failure, one request per
    /// `every` probes it without being awaited.
    pub(crate) fn decide_participation(&self, now: Moment, every: Duration) -> Participation {
        let now = nanos(now);
        let next_probe = self.next_probe.load(Ordering::Relaxed);
        if next_probe == 0 {
            return Participation::Awaited;
        }
        if now < next_probe {
            return Participation::Skipped;
        }
        let next = now.saturating_add(u64::try_from(every.as_nanos()).unwrap_or(u64::MAX)).max(1);
        let swap = self.next_probe.compare_exchange(
            next_probe,
            next,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        if swap.is_ok() { Participation::Probed } else { Participation::Skipped }
    }

    /// Whether the node has not failed since its last response.
    pub(crate) fn is_healthy(&self) -> bool {
        self.next_probe.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn record_response(&self) {
        if self.next_probe.load(Ordering::Relaxed) != 0 {
            self.next_probe.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn record_failure(&self, now: Moment) {
        let _ = self.next_probe.compare_exchange(
            0,
            nanos(now).max(1),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }
}

fn nanos(moment: Moment) -> u64 {
    u64::try_from(moment.since_start().as_nanos()).unwrap_or(u64::MAX)
}

/// An in-flight request to a node.
pub(crate) type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The result of waiting for a node.
pub(crate) enum Reply {
    Response(Response<Error>),
    /// The node timeout elapsed. The future resolves if a response still arrives.
    Late(Error, Pending<(Request, Reply)>),
}

/// A set of in-flight requests, each polled only when it is woken.
pub(crate) type Requests<T> = FuturesUnordered<Pending<T>>;

/// Pending replies, each paired with its request.
pub(crate) type Replies = Requests<(Request, Reply)>;
