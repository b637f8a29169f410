//! One owner's lock as the cases use it, with its claim and its optional traits.

use std::fmt;
use std::ops::Deref;
use std::panic::Location;
use std::sync::Arc;

use lock_core::backend::{
    Attempt, Claim, FencingFloor, HandOver, Hints, Queue, Release, Renewal, Subscription, Transfer,
    Ttl,
};
use lock_core::{FencingToken, Holder, Lock, LockProvider, Occupancy, Result};

use crate::tracking::resend::Resent;
use crate::tracking::steps::{Action, Owner, StepTracker};

/// A lock, together with its claim and the provider that created it.
#[derive(Clone)]
pub(crate) struct Handle {
    provider: Arc<dyn LockProvider>,
    /// Creates further locks for the claim, from the second provider if the case runs across two.
    other: Arc<dyn LockProvider>,
    steps: Arc<StepTracker>,
    claim: Arc<Claim>,
    lock: Arc<dyn Lock>,
    /// Whether a request is resent if its connection turns out to be closed.
    resends: bool,
}

impl Handle {
    pub(crate) fn new(
        [provider, other]: [&Arc<dyn LockProvider>; 2],
        steps: &Arc<StepTracker>,
        claim: Claim,
    ) -> Self {
        let lock = provider.lock(claim.clone());
        let provider = Arc::clone(provider);
        let other = Arc::clone(other);
        let steps = Arc::clone(steps);
        let claim = Arc::new(claim);
        Self { provider, other, steps, claim, lock, resends: true }
    }

    /// Returns the same lock, for a caller that needs to see the error of every copy of a request.
    pub(crate) fn without_resends(&self) -> Self {
        Self { resends: false, ..self.clone() }
    }

    pub(crate) fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Returns another lock for the same claim, from the other provider if the case uses two.
    pub(crate) fn another(&self) -> Self {
        Self::new([&self.other, &self.provider], &self.steps, (*self.claim).clone())
    }

    /// Returns another lock for the same claim, from the same provider.
    ///
    /// A queue entry belongs to the provider that holds the subscription.
    pub(crate) fn twin(&self) -> Self {
        Self::new([&self.provider, &self.other], &self.steps, (*self.claim).clone())
    }

    /// Returns a lock for a different claim from the same provider.
    ///
    /// A hand-over removes the recipient's queue entry only if both locks come from the same
    /// provider.
    pub(crate) fn on_same_provider(&self, claim: Claim) -> Self {
        Self::new([&self.provider, &self.other], &self.steps, claim)
    }

    /// Returns whether another lock is from the same provider.
    pub(crate) fn same_provider(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.provider, &other.provider)
    }

    /// Records a request as the case's current step until its response arrives.
    #[track_caller]
    fn request_in_detail<'a, T: Send + 'a, F: Future<Output = Result<T>> + Send + 'a>(
        &'a self,
        operation: &'static str,
        mut request: impl FnMut() -> F + Send + 'a,
    ) -> impl Future<Output = Result<Resent<T>>> + Send + 'a {
        let step = self.steps.step(Action::Request(operation, Arc::clone(&self.claim)));
        async move {
            let _step = step;
            if self.resends {
                return self.steps.resends().send_in_detail(request).await;
            }
            Ok(Resent { response: request().await?, has_stray: false })
        }
    }

    #[track_caller]
    fn request<'a, T: Send + 'a, F: Future<Output = Result<T>> + Send + 'a>(
        &'a self,
        operation: &'static str,
        request: impl FnMut() -> F + Send + 'a,
    ) -> impl Future<Output = Result<T>> + Send + 'a {
        let request = self.request_in_detail(operation, request);
        async move { Ok(request.await?.response) }
    }

    #[track_caller]
    pub(crate) fn try_acquire(&self) -> impl Future<Output = Result<Attempt>> + Send {
        self.request("try_acquire", move || self.lock.try_acquire())
    }

    #[track_caller]
    pub(crate) fn renew(&self, ttl: Ttl) -> impl Future<Output = Result<Renewal>> + Send {
        self.request("renew", move || self.lock.renew(ttl))
    }

    #[track_caller]
    pub(crate) fn release(&self) -> impl Future<Output = Result<Release>> + Send {
        self.request("release", move || self.lock.release())
    }

    /// Releases the key, and tells whether an earlier copy of the request may have freed it.
    #[track_caller]
    pub(crate) fn release_in_detail(&self) -> impl Future<Output = Result<Resent<Release>>> + Send {
        self.request_in_detail("release", move || self.lock.release())
    }

    #[track_caller]
    pub(crate) fn enqueue(&self) -> impl Future<Output = Result<Attempt>> + Send {
        self.request("try_acquire_or_enqueue", move || self.queue().try_acquire_or_enqueue())
    }

    #[track_caller]
    pub(crate) fn listen(&self) -> impl Future<Output = Result<Attempt>> + Send {
        self.request("try_acquire_or_listen", move || self.hints().try_acquire_or_listen())
    }

    #[track_caller]
    pub(crate) fn hand_to<'a>(
        &'a self,
        next: &'a Claim,
    ) -> impl Future<Output = Result<Transfer>> + Send + 'a {
        self.request("hand_over", move || self.hand_over().hand_over(next))
    }

    #[track_caller]
    pub(crate) fn try_acquire_above(
        &self,
        floor: FencingToken,
    ) -> impl Future<Output = Result<Attempt>> + Send {
        self.request("try_acquire_above", move || self.floor().try_acquire_above(floor))
    }

    #[track_caller]
    pub(crate) fn raise(
        &self,
        to: FencingToken,
    ) -> impl Future<Output = Result<Option<FencingToken>>> + Send {
        self.request("raise", move || self.floor().raise(to))
    }

    /// Prepares the failure message for the next request.
    #[track_caller]
    pub(crate) fn failure(&self) -> Failure {
        let steps = Arc::clone(&self.steps);
        let claim = Arc::clone(&self.claim);
        Failure { steps, claim, at: Location::caller() }
    }

    /// Returns the key's holder, or the first if there are several.
    pub(crate) async fn inspect(&self) -> Result<Option<Holder>> {
        Ok(self.occupancy().await?.holder().cloned())
    }

    /// Returns the full result of inspecting the key.
    pub(crate) async fn occupancy(&self) -> Result<Occupancy> {
        let inspect = self
            .provider
            .as_inspect()
            .expect("the provider declares inspection, so `as_inspect` should return `Some`");
        self.request("inspect", || inspect.inspect(self.claim.key())).await
    }

    pub(crate) fn hints(&self) -> &dyn Hints {
        self.lock
            .as_hints()
            .expect("the provider declares hints, so `as_hints` should return `Some`")
    }

    pub(crate) fn queue(&self) -> &dyn Queue {
        self.lock
            .as_queue()
            .expect("the provider declares a queue, so `as_queue` should return `Some`")
    }

    pub(crate) fn hand_over(&self) -> &dyn HandOver {
        self.lock
            .as_hand_over()
            .expect("the provider declares hand-overs, so `as_hand_over` should return `Some`")
    }

    pub(crate) fn floor(&self) -> &dyn FencingFloor {
        self.lock.as_fencing_floor().expect(
            "the provider declares a fencing floor, so `as_fencing_floor` should return `Some`",
        )
    }

    #[track_caller]
    pub(crate) fn subscribe(&self) -> impl Future<Output = Result<Subscription>> + Send {
        self.request("subscribe", move || self.hints().subscribe())
    }

    /// Subscribes if the lock supports hints.
    pub(crate) async fn subscribe_if_supported(&self) -> Option<Subscription> {
        match self.lock.as_hints() {
            Some(_) => Some(self.subscribe().await.unwrap()),
            None => None,
        }
    }
}

/// The failure message for one request.
pub(crate) struct Failure {
    steps: Arc<StepTracker>,
    claim: Arc<Claim>,
    at: &'static Location<'static>,
}

impl Failure {
    /// Panics with a message that names the guarantee, the expectation, the owner, the key and the
    /// response.
    pub(crate) fn of(self, expected: &str, response: impl fmt::Debug) -> ! {
        let codes = self.steps.codes();
        let owner = Owner(&self.claim);
        let at = self.at;
        let file = at.file();
        let line = at.line();
        panic!("{codes}: expected {expected}; {owner} got {response:?}; at {file}:{line}");
    }
}

/// Gives access to the lock's remaining methods.
impl Deref for Handle {
    type Target = dyn Lock;

    fn deref(&self) -> &Self::Target {
        &*self.lock
    }
}

/// Formats the owner and the key for messages.
impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Owner(&self.claim).fmt(f)
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lock.fmt(f)
    }
}
