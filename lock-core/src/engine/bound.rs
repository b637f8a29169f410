//! A claim with all that serves it: its lock, the engine, and the runtime for work in the
//! background.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::runtime::Handle;

use super::Engine;
use super::own::GivingBack;
use crate::backend::{Claim, Lock};
use crate::error::{Error, Operation};
use crate::observe::{Event, EventKind, Identity};
use crate::value::{LockKey, OwnerFingerprint};

/// The number of the next acquisition of this process, for its events.
static NEXT: AtomicU64 = AtomicU64::new(1);

/// A claim, the lock that a backend made from it, and what every request for it needs.
#[derive(Clone, Debug)]
pub(crate) struct Bound {
    pub(crate) engine: Arc<Engine>,
    /// The runtime of the acquisition. It runs renewals, and what goes on after the task of the
    /// caller has ended.
    pub(crate) runtime: Handle,
    pub(crate) claim: Claim,
    pub(crate) lock: Arc<dyn Lock>,
    /// Joins the events of one acquisition and its hold.
    pub(super) id: u64,
}

impl Bound {
    pub(crate) fn new(engine: Arc<Engine>, runtime: Handle, claim: Claim) -> Self {
        let lock = engine.provider.lock(claim.clone());
        Self { engine, runtime, claim, lock, id: NEXT.fetch_add(1, Ordering::Relaxed) }
    }

    /// Binds another claim of the same acquisition.
    pub(crate) fn rebind(&mut self, claim: Claim) {
        self.lock = self.engine.provider.lock(claim.clone());
        self.claim = claim;
    }

    pub(crate) fn key(&self) -> &LockKey {
        self.claim.key()
    }

    pub(crate) fn owner(&self) -> OwnerFingerprint {
        self.claim.owner_token().fingerprint()
    }

    pub(super) fn identity(&self) -> Identity {
        Identity { id: self.id, owner: self.owner(), mode: self.claim.mode() }
    }

    /// Reports an event of the acquisition or its hold.
    pub(crate) fn report(&self, kind: EventKind) {
        let Engine { reporter, clock, source, .. } = &*self.engine;
        if reporter.is_listening(kind.level()) {
            let identity = Some(self.identity());
            reporter.report(Event::new(source, clock.now(), self.key(), identity, kind));
        }
    }

    /// Adds operation, key and provider to an error that a backend returned.
    pub(crate) fn explain(&self, error: Error, operation: Operation) -> Error {
        self.engine.explain(error, operation, self.key())
    }

    /// Adds key and provider to an error that core made.
    pub(crate) fn name_lock(&self, error: Error) -> Error {
        error.about(self.key().as_arc(), self.engine.provider.info().name_arc())
    }

    /// Runs a release or an undo in the background.
    pub(crate) fn give_back_in_background<F: Future<Output = ()> + Send + 'static>(
        &self,
        work: impl FnOnce(GivingBack) -> F,
    ) {
        let background = Background::begin(&self.engine, &self.claim);
        let work = work(GivingBack::begin(&self.engine, self.key()));
        self.runtime.spawn(async move {
            work.await;
            background.finish();
        });
    }

    /// Gives back the claims whose runtime has ended before they were given back. Otherwise, a
    /// guard that is dropped at the end of one test would keep its key from the next one.
    pub(crate) fn give_back_left(&self) {
        for claim in self.engine.own.take_left() {
            // The runtime of this request works now; that of its lock may have ended as well.
            let runtime = Handle::try_current().unwrap_or_else(|_| self.runtime.clone());
            Self::new(Arc::clone(&self.engine), runtime, claim).undo(true, false);
        }
    }
}

/// Counts one task in the background, until it ends. If its runtime drops it before, its claim is
/// left.
///
/// The `TaskTracker` of `tokio-util` would count as well, and add `futures-util` to the
/// dependencies.
struct Background {
    engine: Arc<Engine>,
    claim: Option<Claim>,
}

impl Background {
    fn begin(engine: &Arc<Engine>, claim: &Claim) -> Self {
        engine.source.numbers.begin_background();
        Self { engine: Arc::clone(engine), claim: Some(claim.clone()) }
    }

    fn finish(mut self) {
        self.claim = None;
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take() {
            self.engine.own.leave(claim);
        }
        self.engine.source.numbers.end_background();
    }
}
