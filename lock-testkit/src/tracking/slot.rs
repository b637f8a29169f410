//! A key's fenced value as the cases see it: every request is a step, and failures name the key.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Ttl, ValueWrite, Values};
use lock_core::{FencedValue, LockKey, LockProvider, Result, ValueSnapshot, ValueVersion};

use crate::tracking::steps::{Action, StepTracker};

/// The value of one key. It writes through one provider and reads through the other, which is the
/// same one unless the case runs across two.
#[derive(Clone)]
pub(crate) struct Slot {
    providers: [Arc<dyn LockProvider>; 2],
    steps: Arc<StepTracker>,
    key: LockKey,
    ttl: Ttl,
}

impl Slot {
    /// The default TTL, which outlasts any case.
    const TTL: Duration = Duration::from_hours(6);

    pub(crate) fn new(
        providers: [&Arc<dyn LockProvider>; 2],
        steps: &Arc<StepTracker>,
        key: &LockKey,
    ) -> Self {
        let providers = providers.map(Arc::clone);
        let ttl = Ttl::new(Self::TTL).unwrap();
        Self { providers, steps: Arc::clone(steps), key: key.clone(), ttl }
    }

    /// Returns the same slot, but writing with this TTL.
    pub(crate) fn with_ttl(&self, ttl: Duration) -> Self {
        Self { ttl: Ttl::new(ttl).unwrap(), ..self.clone() }
    }

    fn values(&self, provider: usize) -> &dyn Values {
        self.providers[provider].as_values().expect("every provider should support values")
    }

    #[track_caller]
    pub(crate) fn read(&self) -> impl Future<Output = Result<ValueSnapshot>> + Send {
        let step = self.steps.step(Action::Value("read_value", self.key.clone()));
        async move {
            let _step = step;
            self.steps.resends().send(|| self.values(1).read_value(&self.key)).await
        }
    }

    #[track_caller]
    pub(crate) fn swap(
        &self,
        expected: Option<ValueVersion>,
        new: &FencedValue,
    ) -> impl Future<Output = Result<ValueWrite>> + Send {
        let step = self.steps.step(Action::Value("swap_value", self.key.clone()));
        async move {
            let _step = step;
            let swap = || self.values(0).swap_value(&self.key, expected, new, self.ttl);
            self.steps.resends().send(swap).await
        }
    }

    /// Asserts that the key has this value. `why` explains the expectation.
    #[track_caller]
    pub(crate) fn expect(
        &self,
        value: Option<&FencedValue>,
        why: &str,
    ) -> impl Future<Output = ()> + Send {
        let read = self.read();
        async move {
            let found = read.await.map(|snapshot| snapshot.value);
            let key = &self.key;
            let found_bytes = found.as_ref().ok().and_then(Option::as_ref).map(|one| &one.bytes);
            let differ = found_bytes.zip(value).is_some_and(|(found, value)| *found != value.bytes);
            assert!(
                found.as_ref().is_ok_and(|found| found.as_ref() == value),
                "{}: the value of `{key}` should be {value:?} because {why}, but got {found:?}{}",
                self.steps.codes(),
                if differ { ", with other contents" } else { "" }
            );
        }
    }

    /// Asserts that a swap returns `Written`, and that `new` is then the key's value.
    #[track_caller]
    pub(crate) fn write(
        &self,
        expected: Option<ValueVersion>,
        new: &FencedValue,
    ) -> impl Future<Output = ()> + Send {
        let swap = self.expect_swap(expected, new, ValueWrite::Written, "the version matches");
        async move {
            swap.await;
            self.expect(Some(new), "it was just written").await;
        }
    }

    /// Asserts that a swap returns `Conflict`. `why` explains the expectation.
    #[track_caller]
    pub(crate) fn expect_conflict(
        &self,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        why: &str,
    ) -> impl Future<Output = ()> + Send {
        self.expect_swap(expected, new, ValueWrite::Conflict, why)
    }

    /// Asserts the response to a swap. `why` explains the expectation.
    #[track_caller]
    pub(crate) fn expect_swap(
        &self,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        response: ValueWrite,
        why: &str,
    ) -> impl Future<Output = ()> + Send {
        let swap = self.swap(expected, new);
        async move {
            let got = swap.await;
            let key = &self.key;
            assert!(
                got.as_ref().is_ok_and(|got| *got == response),
                "{}: swapping {expected:?} for {new:?} on `{key}` should return `{response:?}` \
                 because {why}, but got {got:?}",
                self.steps.codes()
            );
        }
    }
}
