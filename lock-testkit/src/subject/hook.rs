//! The hooks that a backend author provides, and the kinds of foreign data.

use std::pin::Pin;
use std::time::Duration;

use lock_core::LockKey;

/// The kind of data that [`Subject::plant_with`](crate::Subject::plant_with) writes to the location
/// where a key's lock would be stored.
///
/// # Examples
///
/// ```
/// use lock_testkit::Foreign;
///
/// // The command for a store that other libraries use with `SET key value NX PX ttl`:
/// let command = |foreign| match foreign {
///     Foreign::Lock => "SET k theirs".to_owned(),
///     Foreign::LockFor(ttl) => format!("SET k theirs PX {}", ttl.as_millis()),
///     _ => "RPUSH k not-a-lock".to_owned(),
/// };
/// assert_eq!(command(Foreign::Lock), "SET k theirs");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Foreign {
    /// Another library's lock, with no expiry.
    Lock,
    /// Another library's lock, which expires after this duration.
    LockFor(Duration),
    /// Data that is not a lock at all, with no expiry.
    Data,
}

/// An action that a backend author implements for the suite.
pub(crate) struct Hook<A, R = ()>(Box<dyn Fn(A) -> BoxFuture<R> + Send + Sync>);

type BoxFuture<R> = Pin<Box<dyn Future<Output = R> + Send>>;

impl<A, R> Hook<A, R> {
    pub(crate) fn new<F, E>(hook: F) -> Self
    where
        F: Fn(A) -> E + Send + Sync + 'static,
        E: Future<Output = R> + Send + 'static,
    {
        Self(Box::new(move |argument| Box::pin(hook(argument))))
    }

    pub(crate) async fn call(&self, argument: A) -> R {
        (self.0)(argument).await
    }
}

/// A fault that lasts until it is turned off.
impl Hook<bool> {
    pub(crate) async fn turn_on(&self) {
        self.call(true).await;
    }

    pub(crate) async fn turn_off(&self) {
        self.call(false).await;
    }
}

/// A fault that affects one key until it is turned off.
impl Hook<(LockKey, bool)> {
    pub(crate) async fn turn_on_for(&self, key: &LockKey) {
        self.call((key.clone(), true)).await;
    }

    pub(crate) async fn turn_off_for(&self, key: &LockKey) {
        self.call((key.clone(), false)).await;
    }
}

/// The hooks that have been set on a subject.
#[derive(Default)]
pub(crate) struct Hooks {
    pub(super) expire: Option<Hook<LockKey>>,
    pub(super) plant: Option<Hook<(LockKey, Foreign), bool>>,
    pub(super) read: Option<Hook<LockKey, Option<String>>>,
    pub(super) cut: Option<Hook<()>>,
    pub(super) mute: Option<Hook<bool>>,
    pub(super) refuse: Option<Hook<bool>>,
    pub(super) deny: Option<Hook<bool>>,
    pub(super) stall: Option<Hook<(LockKey, bool)>>,
    pub(super) lose_data: Option<Hook<()>>,
    pub(super) resources: Option<Hook<(), usize>>,
}
