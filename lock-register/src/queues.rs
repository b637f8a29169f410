//! Serializes a provider's operations on each key, since only one write at a time can succeed.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{Mutex as Turn, MutexGuard};
use tokio::time::timeout;

/// Smaller maps are not pruned, because that would cost more than it frees.
const PRUNE_THRESHOLD: usize = 1024;

/// How long an operation waits in a queue that makes no progress. It then goes ahead, so that one
/// hanging request cannot block the others.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for renewals. It is shorter because locks with short TTLs depend on them.
const RENEWAL_STALL_TIMEOUT: Duration = Duration::from_millis(100);

/// How many renewals and releases of a key lock its record after a lost race, before the next one
/// tries compare-and-swap again.
const EXCLUSIVE_WRITES: usize = 8;

/// The queues of every key that has a lock object.
#[derive(Debug, Default)]
pub(crate) struct QueueMap(Mutex<Keys>);

#[derive(Debug, Default)]
struct Keys {
    queues: HashMap<String, Weak<KeyQueues>>,
    /// The number of keys at which the map is next pruned.
    prune_at: usize,
}

/// One key's queues. They are separate so that renewals never wait behind other operations, and
/// releases never behind acquisitions.
#[derive(Debug)]
pub(crate) struct KeyQueues {
    pub(crate) renewals: Queue,
    pub(crate) releases: Queue,
    pub(crate) acquisitions: Queue,
    /// How many more renewals and releases lock the record from the start.
    exclusive_writes: AtomicUsize,
}

impl KeyQueues {
    /// Remembers that a renewal or release lost a compare-and-swap race.
    pub(crate) fn mark_contended(&self) {
        self.exclusive_writes.store(EXCLUSIVE_WRITES, Ordering::Relaxed);
    }

    /// Returns whether a race was lost recently, and counts one write towards forgetting it.
    pub(crate) fn take_exclusive_write(&self) -> bool {
        let decrement = |left: usize| left.checked_sub(1);
        self.exclusive_writes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
    }
}

impl Default for KeyQueues {
    fn default() -> Self {
        Self {
            renewals: Queue::new(RENEWAL_STALL_TIMEOUT),
            releases: Queue::new(STALL_TIMEOUT),
            acquisitions: Queue::new(STALL_TIMEOUT),
            exclusive_writes: AtomicUsize::new(0),
        }
    }
}

/// A queue of operations that run one at a time.
#[derive(Debug)]
pub(crate) struct Queue {
    stall_timeout: Duration,
    turn: Turn<()>,
    /// How many operations have had their turn.
    served: AtomicUsize,
}

impl QueueMap {
    /// Returns the queues that all locks on a key share.
    pub(crate) fn of(&self, name: &str) -> Arc<KeyQueues> {
        let mut keys = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queues) = keys.queues.get(name).and_then(Weak::upgrade) {
            return queues;
        }
        if keys.queues.len() >= keys.prune_at.max(PRUNE_THRESHOLD) {
            keys.queues.retain(|_, queues| queues.strong_count() > 0);
            keys.prune_at = keys.queues.len() * 2;
        }
        let queues = Arc::default();
        keys.queues.insert(name.to_owned(), Arc::downgrade(&queues));
        queues
    }
}

impl Queue {
    fn new(stall_timeout: Duration) -> Self {
        Self { stall_timeout, turn: Turn::default(), served: AtomicUsize::new(0) }
    }

    /// Waits for a turn, or returns `None` if the queue stalls.
    pub(crate) async fn wait(&self) -> Option<MutexGuard<'_, ()>> {
        let mut turn = pin!(self.turn.lock());
        loop {
            let before = self.served.load(Ordering::Relaxed);
            if let Ok(guard) = timeout(self.stall_timeout, &mut turn).await {
                self.served.fetch_add(1, Ordering::Relaxed);
                return Some(guard);
            }
            if self.served.load(Ordering::Relaxed) == before {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers G5.
    #[test]
    fn queues_of_unused_keys_are_pruned() {
        let map = QueueMap::default();
        let kept = map.of("kept");
        for key in 0..10 * PRUNE_THRESHOLD {
            drop(map.of(&key.to_string()));
        }
        assert!(map.0.lock().unwrap().queues.len() <= PRUNE_THRESHOLD);
        assert!(Arc::ptr_eq(&kept, &map.of("kept")));
    }

    /// Covers W2.
    #[tokio::test(start_paused = true)]
    async fn hanging_operation_does_not_block_the_queue() {
        let queue = Queue::new(STALL_TIMEOUT);
        let hangs = queue.wait().await;
        assert!(hangs.is_some() && queue.wait().await.is_none());
        drop(hangs);
        assert!(queue.wait().await.is_some());
    }

    /// Covers W2.
    #[tokio::test(start_paused = true)]
    async fn operations_wait_while_the_queue_advances() {
        let queue = Queue::new(STALL_TIMEOUT);
        let serve = async || {
            let turn = queue.wait().await;
            tokio::time::sleep(STALL_TIMEOUT / 2).await;
            turn.is_some()
        };
        let served = tokio::join!(serve(), serve(), serve(), serve(), serve(), serve());
        assert_eq!(served, (true, true, true, true, true, true));
    }
}
