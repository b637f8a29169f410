//! The injectable faults, the script that schedules them, and the call log.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::backend::{Effect, SignalSender, Subscription, Verb};
use lock_core::clock::Moment;
use lock_core::{Error, ErrorKind, LockKey, Result};

/// A fault to inject into a call.
///
/// # Examples
///
/// ```
/// # use leasehold::LockClient;
/// # use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
/// # let faults = Faults::new();
/// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
///
/// faults.next(Verb::Release, 1, Fault::LoseAnswer);
/// let guard = locks.lock("report").acquire().await?;
/// let failed = guard.release_or_keep().await.unwrap_err();
/// let guard = failed.into_guard().expect("the lock was not lost");
/// guard.release().await?; // the second request confirms the first
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Fault {
    /// The call fails with this error and changes nothing.
    Fail(Error),
    /// The call takes effect but its response is lost, so the caller gets an error with an unknown
    /// effect.
    LoseAnswer,
    /// The call takes effect immediately, but its response is delayed by this long.
    DelayAnswer(Duration),
    /// The call takes effect after this delay, even if the caller has given up by then.
    Late(Duration),
    /// The backend panics.
    Panic,
    /// The subscription closes immediately.
    EndSubscription,
    /// The subscription stays open but never receives a signal.
    MuteSubscription,
}

impl Fault {
    /// Creates a fault that simulates an unreachable backend.
    ///
    /// The call has no effect and fails with [`ErrorKind::Unavailable`].
    pub fn unavailable() -> Self {
        Self::Fail(unreachable_backend())
    }
}

fn unreachable_backend() -> Error {
    Error::new(ErrorKind::Unavailable, "injected: the backend is unreachable")
        .with_effect(Effect::NotApplied)
}

/// A recorded call to a [`Faulty`](super::Faulty) provider.
///
/// # Examples
///
/// ```
/// # use leasehold::LockClient;
/// # use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
/// # let faults = Faults::new();
/// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
///
/// locks.lock("report").try_acquire().await?;
/// let calls = faults.calls();
/// assert_eq!((calls[0].verb, calls[0].key.as_str()), (Verb::TryAcquire, "report"));
/// println!("{:?}: {:?}", calls[0].at, calls[0].answer);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Call {
    /// When the call was made, on the provider's clock.
    pub at: Moment,
    /// The operation that was called.
    pub verb: Verb,
    /// The key.
    pub key: LockKey,
    /// The response or error as text, or `None` if the call is in flight or was dropped.
    pub answer: Option<String>,
}

/// A script of faults to inject into the providers it wraps, and a log of their calls.
///
/// Each operation's faults are consumed in the order they were added. The log is deterministic for
/// the same inputs, except for the versions and times of fenced values.
///
/// # Examples
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// use leasehold::LockClient;
/// use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
///
/// let faults = Faults::new();
/// let locks = LockClient::new(faults.around(MemoryProvider::new()));
/// faults.next(Verb::TryAcquire, 1, Fault::unavailable());
///
/// assert!(locks.lock("report").try_acquire().await.unwrap_err().is_unavailable());
/// assert!(locks.lock("report").try_acquire().await.is_ok());
/// assert_eq!(faults.count(Verb::TryAcquire), 2);
/// # Ok::<(), leasehold::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug, Default)]
pub struct Faults {
    script: Arc<Mutex<Script>>,
}

#[derive(Debug, Default)]
struct Script {
    /// One-shot faults, each consumed by a single call.
    faults: VecDeque<(Verb, Fault)>,
    /// Permanent faults, applied when `faults` has none for a call.
    permanent: Vec<(Verb, Fault)>,
    /// While this is set, every call fails and the other faults wait.
    is_down: bool,
    calls: Vec<Call>,
    /// Replaces the log of calls.
    watcher: Option<Watcher>,
    /// Keeps muted subscriptions open.
    muted: Vec<SignalSender>,
}

/// A function that is told of each call that a one-shot fault hits.
struct Watcher(Box<Watch>);

type Watch = dyn Fn(Verb, &LockKey, &Fault) + Send;

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watcher")
    }
}

impl Faults {
    /// Creates an empty script.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty script that logs no calls, but reports those that a fault from
    /// [`next`](Self::next) hits. It is not public API.
    #[doc(hidden)]
    pub fn __watched(watch: impl Fn(Verb, &LockKey, &Fault) + Send + 'static) -> Self {
        let script = Script { watcher: Some(Watcher(Box::new(watch))), ..Script::default() };
        Self { script: Arc::new(Mutex::new(script)) }
    }

    /// Injects a fault into the next `calls` calls of an operation, after any faults already queued
    /// for it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// # let faults = Faults::new();
    /// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
    ///
    /// faults.next(Verb::TryAcquire, 2, Fault::unavailable());
    /// let guard = locks.lock("report").acquire().await?; // the third attempt succeeds
    /// assert!(faults.count(Verb::TryAcquire) >= 3);
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn next(&self, verb: Verb, calls: usize, fault: Fault) {
        self.script().faults.extend((0..calls).map(|_| (verb, fault.clone())));
    }

    /// Injects a fault into every call of an operation, until [`clear`](Faults::clear) is called.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// # let faults = Faults::new();
    /// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
    ///
    /// let guard = locks.lock("k").ttl(Duration::from_millis(90)).acquire().await?;
    /// faults.always(Verb::Renew, Fault::unavailable());
    /// assert!(guard.lost().await.is_some());
    /// # Ok(())
    /// # }
    /// ```
    pub fn always(&self, verb: Verb, fault: Fault) {
        self.script().permanent.push((verb, fault));
    }

    /// Takes the store down (`true`), or brings it back with its data intact (`false`).
    ///
    /// While the store is down, every operation fails like [`Fault::unavailable`], including `list`
    /// and `examine`, which have no [`Verb`]. Leases keep expiring, and other faults stay in the
    /// script until the store is back. Only the providers that this script wraps are affected, so a
    /// client with an unwrapped clone of the store can play a replica that still reaches it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::{Faults, MemoryProvider};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// let faults = Faults::new();
    /// let locks = LockClient::new(faults.around(MemoryProvider::new()));
    ///
    /// faults.set_down(true);
    /// assert!(locks.inspect("report").await.unwrap_err().is_unavailable());
    /// faults.set_down(false);
    /// assert!(locks.inspect("report").await?.is_free());
    /// # Ok(())
    /// # }
    /// ```
    pub fn set_down(&self, is_down: bool) {
        self.script().is_down = is_down;
    }

    /// Removes all faults, and brings the store back if it is [down](Self::set_down).
    pub fn clear(&self) {
        let mut script = self.script();
        script.is_down = false;
        script.faults.clear();
        script.permanent.clear();
    }

    /// Returns the recorded calls, oldest first.
    pub fn calls(&self) -> Vec<Call> {
        self.script().calls.clone()
    }

    /// Clears the call log.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// # let faults = Faults::new();
    /// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
    ///
    /// let guard = locks.lock("report").acquire().await?;
    /// faults.forget_calls();
    /// guard.release().await?;
    /// assert!(faults.calls().iter().all(|call| call.verb == Verb::Release));
    /// # Ok(())
    /// # }
    /// ```
    pub fn forget_calls(&self) {
        self.script().calls.clear();
    }

    /// Returns the number of recorded calls of an operation.
    pub fn count(&self, verb: Verb) -> usize {
        self.script().calls.iter().filter(|call| call.verb == verb).count()
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        locked(&self.script)
    }

    /// Records a call and takes the next fault for its operation.
    pub(super) fn begin(&self, verb: Verb, key: &LockKey, at: Moment) -> (usize, Option<Fault>) {
        let mut script = self.script();
        let index = script.calls.len();
        if script.watcher.is_none() {
            script.calls.push(Call { at, verb, key: key.clone(), answer: None });
        }
        if script.is_down {
            return (index, Some(Fault::unavailable()));
        }
        let position = script.faults.iter().position(|(one, _)| *one == verb);
        let Some((_, fault)) = position.and_then(|at| script.faults.remove(at)) else {
            let permanent = script.permanent.iter().find(|(one, _)| *one == verb);
            return (index, permanent.map(|(_, fault)| fault.clone()));
        };
        if let Some(Watcher(watch)) = &script.watcher {
            watch(verb, key, &fault);
        }
        (index, Some(fault))
    }

    /// Fails if the store is down. This is for operations that have no verb, and are not logged.
    pub(super) fn require_up(&self) -> Result<()> {
        if self.script().is_down { Err(unreachable_backend()) } else { Ok(()) }
    }

    pub(super) fn finish<T: fmt::Debug>(&self, index: usize, answer: &Result<T>) {
        // The log may have been cleared while the call was in flight.
        if let Some(call) = self.script().calls.get_mut(index) {
            call.answer = Some(match answer {
                Ok(answer) => format!("{answer:?}"),
                Err(error) => error.to_string(),
            });
        }
    }

    pub(super) fn mute(&self) -> Subscription {
        let (sender, subscription) = Subscription::channel();
        let mut script = self.script();
        script.muted.retain(|sender| !sender.is_closed());
        script.muted.push(sender);
        subscription
    }
}
