//! The observer trait, and the thread that runs it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use tracing::Level;
use tracing::level_filters::LevelFilter;

use super::event::Event;
use super::host::Host;
use super::queue::{EventQueue, QueueHandle, Watched};
use crate::error::{Error, ErrorKind, Result};

/// Receives lock events, typically to record metrics or write logs.
///
/// # Contract
///
/// Each client runs its observer on a dedicated thread, fed by a queue of 4096 events, so an
/// observer can neither delay nor break a lock.
///
/// | if the observer | then |
/// |---|---|
/// | panics | the panic is logged, and delivery continues with the next event |
/// | is slow | events that do not fit in the queue are dropped and [counted](super::Counts::events_dropped) |
/// | is shared by several clients | it is called concurrently, and events from different clients are not ordered |
/// | holds a clone of its client | its thread never exits |
/// | waits for [`LockClient::flush`](crate::LockClient::flush) | it deadlocks |
/// | has events queued when the process exits | they are lost unless [`LockClient::drain`](crate::LockClient::drain) was awaited |
///
/// The thread also reports the expiry of leases that no task is watching. Those events may be up to
/// 200 ms late.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::observe::{Event, EventKind, HoldOutcome, Observer};
/// use std::sync::atomic::{AtomicU64, Ordering};
///
/// #[derive(Debug, Default)]
/// struct CountLosses(AtomicU64);
///
/// impl Observer for CountLosses {
///     fn on_event(&self, event: &Event) {
///         if let EventKind::HoldEnded { outcome: HoldOutcome::Lost(_), .. } = event.kind() {
///             self.0.fetch_add(1, Ordering::Relaxed);
///         }
///     }
/// }
/// ```
pub trait Observer: std::fmt::Debug + Send + Sync + 'static {
    /// Handles one event.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use {lock_core::*, lock_memory as memory}; }
    /// use leasehold::LockClient;
    /// use leasehold::observe::{Event, Observer};
    /// use leasehold::memory::MemoryProvider;
    ///
    /// #[derive(Debug)]
    /// struct Print;
    ///
    /// impl Observer for Print {
    ///     fn on_event(&self, event: &Event) {
    ///         println!("{} {}", event.key(), event.kind().name());
    ///     }
    /// }
    ///
    /// let locks = LockClient::builder(MemoryProvider::new()).observer(Print).build()?;
    /// # let _ = locks;
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    fn on_event(&self, event: &Event);
}

impl<O: Observer + ?Sized> Observer for Arc<O> {
    fn on_event(&self, event: &Event) {
        (**self).on_event(event);
    }
}

/// Sends events to the log, to the observer's thread and to a simulation.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    queue: Option<Arc<QueueHandle>>,
    host: Option<Arc<dyn Host>>,
    /// The events that those two want.
    wanted: LevelFilter,
}

impl Default for Reporter {
    fn default() -> Self {
        Self { queue: None, host: None, wanted: LevelFilter::OFF }
    }
}

impl Reporter {
    /// Starts the observer's thread, which exits when the last reporter is dropped.
    pub(crate) fn start(observer: Arc<dyn Observer>) -> Result<Self> {
        let queue = Arc::<EventQueue>::default();
        let handle = Arc::new(QueueHandle::new(&queue));
        std::thread::Builder::new()
            .name("lock-observer".into())
            .spawn(move || {
                queue.serve(|event| {
                    if catch_unwind(AssertUnwindSafe(|| observer.on_event(event))).is_err() {
                        tracing::error!(kind = event.kind().name(), "the lock observer panicked");
                    }
                });
            })
            .map_err(|source| {
                Error::new(ErrorKind::Misconfigured, "failed to start the observer thread")
                    .with_source(source)
            })?;
        Ok(Self { queue: Some(handle), host: None, wanted: LevelFilter::TRACE })
    }

    pub(crate) fn with_host(self, host: Arc<dyn Host>) -> Self {
        Self { host: Some(host), wanted: self.wanted.max(LevelFilter::DEBUG), ..self }
    }

    /// Returns the simulated process in which the client runs, if any.
    #[inline]
    pub(crate) fn host(&self) -> Option<&Arc<dyn Host>> {
        self.host.as_ref()
    }

    /// Returns whether there is an observer.
    pub(crate) fn is_observed(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns whether an observer or the log wants events of this level.
    #[inline]
    pub(crate) fn is_listening(&self, level: Level) -> bool {
        self.wanted >= level || LevelFilter::current() >= level
    }

    /// Sends an event to the log and the observer. Check [`is_listening`](Self::is_listening) first
    /// to avoid building events needlessly.
    pub(crate) fn report(&self, event: Event) {
        event.trace();
        if let Some(host) = self.host().filter(|_| event.kind().level() <= Level::DEBUG) {
            host.on_event(&event);
        }
        let Some(queue) = &self.queue else { return };
        if let Err(event) = queue.put(event) {
            event.count_as_dropped();
            let key = event.key();
            tracing::debug!(%key, "the lock observer is too slow, dropped an event");
        }
    }

    /// Has the observer's thread report the end of a hold if nothing else does.
    pub(crate) fn watch(&self, hold: Weak<dyn Watched>) {
        if let Some(queue) = &self.queue {
            queue.watch(hold);
        }
    }

    /// Waits until the observer has received every event reported so far.
    pub(crate) async fn flush(&self) {
        if let Some(queue) = &self.queue {
            queue.flush().await;
        }
    }
}
