//! A claim bundled with its backend lock, the engine, and the runtime for background work.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::runtime::Handle;

use super::own::PendingRelease;
use super::{Engine, Undo};
use crate::__private::spawn_on;
use crate::backend::{Claim, Lock, Mode};
use crate::error::{Error, Operation};
use crate::limiter::{Demand, Priority};
use crate::observe::{Event, EventKind, Subject};
use crate::value::{LockKey, OwnerFingerprint};

/// The next acquisition id in this process, used to correlate events.
static NEXT: AtomicU64 = AtomicU64::new(1);

/// A claim, the backend lock created from it, and the context that its requests need.
#[derive(Clone, Debug)]
pub(crate) struct Bound {
    pub(crate) engine: Arc<Engine>,
    /// The runtime the acquisition started on. It sends renewals while it responds, and runs any
    /// work that outlives the caller's task.
    pub(crate) runtime: Handle,
    pub(crate) claim: Claim,
    pub(crate) lock: Arc<dyn Lock>,
    /// Correlates the events of an acquisition and of the resulting hold.
    pub(crate) id: u64,
}

impl Bound {
    pub(crate) fn new(engine: Arc<Engine>, runtime: Handle, claim: Claim) -> Self {
        let lock = engine.provider.lock(claim.clone());
        Self { engine, runtime, claim, lock, id: NEXT.fetch_add(1, Ordering::Relaxed) }
    }

    /// Replaces the claim while keeping the acquisition id.
    pub(crate) fn rebind(&mut self, claim: Claim) {
        self.lock = self.engine.provider.lock(claim.clone());
        self.claim = claim;
    }

    pub(crate) fn key(&self) -> &LockKey {
        self.claim.key()
    }

    /// Describes an attempt or a release of this claim to the request limiter.
    #[inline]
    pub(crate) fn demand(&self, priority: Priority) -> Demand<'_> {
        let shares_write =
            self.claim.mode() != Mode::Exclusive && self.engine.provider.info().has_shared_writes;
        Demand { shares_write, ..Demand::new(priority, self.key()) }
    }

    pub(crate) fn owner(&self) -> OwnerFingerprint {
        self.claim.owner_token().fingerprint()
    }

    pub(super) fn subject(&self) -> Subject {
        Subject { id: self.id, owner: self.owner(), mode: self.claim.mode() }
    }

    /// Reports an event for this acquisition or its hold.
    #[inline]
    pub(crate) fn report(&self, kind: EventKind) {
        if self.engine.reporter.is_listening(kind.level()) {
            self.emit(kind);
        }
    }

    fn emit(&self, kind: EventKind) {
        let Engine { reporter, clock, source, .. } = &*self.engine;
        reporter.report(Event::new(source, clock.now(), self.key(), Some(self.subject()), kind));
    }

    /// Adds the operation, key and provider to a backend error.
    pub(crate) fn explain(&self, error: Error, operation: Operation) -> Error {
        self.engine.explain(error, operation, self.key())
    }

    /// Adds the key and provider to an error raised by this crate.
    pub(crate) fn add_lock_context(&self, error: Error) -> Error {
        error.about(self.key().as_arc(), self.engine.provider.info().name_arc())
    }

    /// Runs a release or an undo in the background. If the runtime drops the task before it
    /// finishes, the claim is recorded as orphaned.
    pub(crate) fn spawn_release<F: Future<Output = ()> + Send + 'static>(
        &self,
        work: impl FnOnce(PendingRelease) -> F,
    ) {
        // `tokio_util::task::TaskTracker` could do the counting, but depends on `futures-util`.
        let engine = Arc::clone(&self.engine);
        engine.source.counters.begin_background();
        let mut unreleased = DropGuard::new(Some(self.claim.clone()), move |unreleased| {
            if let Some(claim) = unreleased {
                engine.own.add_orphan(claim);
            }
            engine.source.counters.end_background();
        });

        let work = work(PendingRelease::first_request(&self.engine, self.key()));
        spawn_on(&self.runtime, async move {
            work.await;
            *unreleased = None;
        });
    }

    /// Releases claims whose runtime shut down before their background release finished. Without
    /// this, a guard dropped at the end of one test would leave the key locked for the next.
    #[inline]
    pub(crate) fn release_orphans(&self) {
        if self.engine.own.has_orphans() {
            self.undo_orphans();
        }
    }

    #[cold]
    fn undo_orphans(&self) {
        for claim in self.engine.own.take_orphans() {
            // Prefer the current runtime, since this lock's own may have shut down too.
            let runtime = Handle::try_current().unwrap_or_else(|_| self.runtime.clone());
            let orphan = Self::new(Arc::clone(&self.engine), runtime, claim);
            orphan.undo(Undo { may_be_queued: true, is_reported: false });
        }
    }
}
