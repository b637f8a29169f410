//! Counters that a client maintains directly, because events can be dropped.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::sync::Notify;

/// A snapshot of how many locks a client holds and is acquiring.
///
/// The counts are exact even if the observer has missed events. If there is no observer, a lease
/// that expires unnoticed counts as held until its guard is released or dropped.
///
/// # Examples
///
/// ```
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// # let locks = LockClient::new(MemoryProvider::new());
/// let guard = locks.lock("invoice/42").acquire().await?;
/// assert_eq!((locks.counts().held, locks.counts().acquiring), (1, 0));
/// guard.release().await?;
/// assert_eq!(locks.counts().held, 0);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// The number of locks held, as reported by [`Lease::is_held`](crate::Lease::is_held).
    pub held: usize,
    /// The number of acquisitions in progress.
    pub acquiring: usize,
    /// How many of those acquisitions are on [standby](crate::Acquire::standby).
    pub standby: usize,
    /// The total number of events dropped because the observer's queue was full.
    pub events_dropped: u64,
}

/// The live counters of one client.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Acquisitions in progress, except for those on standby.
    acquiring: AtomicUsize,
    standby: AtomicUsize,
    /// Holds whose end has not been reported yet.
    held: AtomicUsize,
    /// Releases and undos running in the background, and losses that are being reported.
    background: AtomicUsize,
    /// Notified when `background` decreases.
    background_done: Notify,
    /// Events dropped because the observer was too slow.
    dropped: AtomicU64,
}

impl Counters {
    pub(crate) fn counts(&self) -> Counts {
        let standby = self.standby.load(Ordering::SeqCst);
        Counts {
            held: self.held.load(Ordering::SeqCst),
            acquiring: self.acquiring.load(Ordering::SeqCst) + standby,
            standby,
            events_dropped: self.dropped.load(Ordering::SeqCst),
        }
    }

    pub(crate) fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn begin_acquisition(&self, standby: bool) {
        self.acquisitions(standby).fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn end_acquisition(&self, standby: bool) {
        self.acquisitions(standby).fetch_sub(1, Ordering::SeqCst);
    }

    fn acquisitions(&self, standby: bool) -> &AtomicUsize {
        if standby { &self.standby } else { &self.acquiring }
    }

    pub(crate) fn begin_background(&self) {
        self.background.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn end_background(&self) {
        self.background.fetch_sub(1, Ordering::SeqCst);
        self.background_done.notify_waiters();
    }

    /// Waits until all background work has finished.
    pub(crate) async fn wait_for_background(&self) {
        loop {
            let background_done = self.background_done.notified();
            if self.background.load(Ordering::SeqCst) == 0 {
                return;
            }
            background_done.await;
        }
    }

    pub(crate) fn begin_hold(&self) {
        self.held.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn end_hold(&self) {
        self.held.fetch_sub(1, Ordering::SeqCst);
    }
}
