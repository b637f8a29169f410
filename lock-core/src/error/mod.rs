//! The error type, with its kind, operation, key, provider and cause.

mod context;
mod display;
mod kind;
mod partial;
mod tls;
mod topic;

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use context::{Effect, Effort, Operation};
pub use kind::ErrorKind;
pub(crate) use partial::Partial;
pub use partial::{
    has_too_many_readers, incomplete_batch, is_partial, renewed_only_for, too_many_readers,
};
pub use tls::explain_tls;
pub use topic::Topic;

/// A `Result` whose error type defaults to [`Error`].
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// # let locks = LockClient::new(MemoryProvider::new());
///
/// async fn charge(locks: &LockClient, invoice: &str) -> leasehold::Result<()> {
///     let guard = locks.lock(format!("invoice/{invoice}")).acquire().await?;
///     // … charge the customer …
///     guard.release().await
/// }
/// charge(&locks, "42").await?;
/// # Ok(())
/// # }
/// ```
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error type for all lock operations, on every backend.
///
/// To handle an error, use [`kind`](Error::kind) or a predicate such as
/// [`is_contended`](Error::is_contended) or [`is_unavailable`](Error::is_unavailable) rather than
/// matching on the message.
///
/// | format | output |
/// |---|---|
/// | `{error}` | operation, key, provider and message, but not the cause |
/// | `{error:#}` | the same, followed by the causes, on one line |
///
/// The underlying backend error is available as the [`source`](StdError::source), which clones
/// share. Messages never contain a password or an owner token.
///
/// # Examples
///
/// ```
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// # let locks = LockClient::new(MemoryProvider::new());
/// let _held = locks.lock("invoice/42").acquire().await?;
/// let error = locks.lock("invoice/42").no_wait().acquire().await.unwrap_err();
/// if error.is_held_by_another() {
///     println!("busy for another {:?}", error.remaining());
/// }
/// assert_eq!((error.key(), error.provider()), (Some("invoice/42"), Some("memory")));
/// assert!(error.to_string().starts_with("acquire `invoice/42` on memory: another owner holds"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Error(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    effect: Effect,
    disconnected: bool,
    login_pending: bool,
    store_pause: Duration,
    partial: Option<Partial>,
    topic: Option<Topic>,
    /// Whether this is a request's own timeout, to which no context has been added.
    is_request_timeout: bool,
    message: Cow<'static, str>,
    operation: Option<Operation>,
    key: Option<Arc<str>>,
    provider: Option<Arc<str>>,
    effort: Option<Effort>,
    remaining: Option<Duration>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Creates an error of the given kind.
    ///
    /// By convention, the message is in lower case and has no final period.
    ///
    /// The [`Effect`] defaults to [`Unknown`](Effect::Unknown) for [`ErrorKind::Unavailable`] and
    /// to [`NotApplied`](Effect::NotApplied) for all other kinds. Use
    /// [`with_effect`](Error::with_effect) to override it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Error, ErrorKind};
    ///
    /// let error = Error::new(ErrorKind::Denied, "the user `app` may not use the table `locks`");
    /// assert!(error.is_denied());
    /// ```
    pub fn new(kind: ErrorKind, message: impl Into<Cow<'static, str>>) -> Self {
        let effect = match kind {
            ErrorKind::Unavailable => Effect::Unknown,
            _ => Effect::NotApplied,
        };

        Self(Arc::new(Inner {
            kind,
            effect,
            disconnected: false,
            login_pending: false,
            store_pause: Duration::ZERO,
            partial: None,
            topic: None,
            is_request_timeout: false,
            message: message.into(),
            operation: None,
            key: None,
            provider: None,
            effort: None,
            remaining: None,
            source: None,
        }))
    }

    /// Sets the underlying cause, which is returned by [`source`](StdError::source).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Error, ErrorKind};
    ///
    /// let cause = std::io::Error::other("connection reset");
    /// let error = Error::new(ErrorKind::Unavailable, "no response").with_source(cause);
    /// assert_eq!(error.to_string(), "no response");
    /// assert_eq!(format!("{error:#}"), "no response: connection reset");
    /// ```
    #[must_use]
    pub fn with_source(self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        let source = Arc::from(source.into());
        self.edit(|inner| inner.source = Some(source))
    }

    /// Sets whether the failed request may have changed the store.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::backend::Effect;
    /// use leasehold::{Error, ErrorKind};
    ///
    /// // The request was never sent, so there is nothing to undo:
    /// let error = Error::new(ErrorKind::Unavailable, "no connection within 1s");
    /// let error = error.with_effect(Effect::NotApplied);
    /// ```
    #[must_use]
    pub fn with_effect(self, effect: Effect) -> Self {
        self.edit(|inner| inner.effect = effect)
    }

    /// Marks the request as having failed because its connection turned out to be closed.
    ///
    /// The client immediately resends such a request within the same timeout, and the backend must
    /// use a new connection for it. Set this only when a previously open connection was closed, not
    /// when the server is unreachable.
    #[must_use]
    pub fn with_disconnected(self, disconnected: bool) -> Self {
        self.edit(|inner| inner.disconnected = disconnected)
    }

    /// Sets [`is_login_pending`](Error::is_login_pending), for backends that combine the errors of
    /// several stores.
    #[must_use]
    pub fn with_login_pending(self, pending: bool) -> Self {
        self.edit(|inner| inner.login_pending = pending)
    }

    /// Notes for how much longer the store has asked the client to send no requests.
    ///
    /// `lock-register` sets this when Kubernetes, DynamoDB or an object store throttles the client.
    /// `lockctl` needs it to delay its next acquisition, whose first attempt would be sent
    /// regardless.
    #[doc(hidden)]
    #[must_use]
    pub fn with_store_pause(self, pause: Duration) -> Self {
        self.edit(|inner| inner.store_pause = pause)
    }

    /// Returns the pause that Kubernetes, DynamoDB or an object store has asked for, or zero. See
    /// `with_store_pause` for why `lockctl` needs it.
    #[doc(hidden)]
    pub fn store_pause(&self) -> Duration {
        self.0.store_pause
    }

    /// Fills in the operation, key and provider where they are not already set. Applied to every
    /// error that a backend operation returns.
    pub(crate) fn in_operation(
        self,
        operation: Operation,
        key: Option<&Arc<str>>,
        provider: &Arc<str>,
    ) -> Self {
        self.edit(|inner| {
            inner.is_request_timeout = false;
            inner.operation.get_or_insert(operation);
            inner.key = inner.key.take().or_else(|| key.cloned());
            inner.provider.get_or_insert_with(|| Arc::clone(provider));
        })
    }

    pub(crate) fn about(self, key: &Arc<str>, provider: &Arc<str>) -> Self {
        self.edit(|inner| {
            inner.is_request_timeout = false;
            inner.key = Some(Arc::clone(key));
            inner.provider = Some(Arc::clone(provider));
        })
    }

    /// Creates an error of kind [`Misconfigured`](ErrorKind::Misconfigured).
    pub fn misconfigured(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Misconfigured, message)
    }

    /// Puts some context in front of the message.
    pub(crate) fn prefixed(mut self, context: fmt::Arguments<'_>) -> Self {
        let inner = Arc::make_mut(&mut self.0);
        inner.is_request_timeout = false;
        inner.message = format!("{context}: {}", inner.message).into();
        self
    }

    /// Adds a likely cause to the end of the message.
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        self.edit(|inner| inner.message = format!("{}; {hint}", inner.message).into())
    }

    pub(crate) fn with_effort(self, effort: Effort) -> Self {
        self.edit(|inner| inner.effort = Some(effort))
    }

    pub(crate) fn with_remaining(self, remaining: Option<Duration>) -> Self {
        self.edit(|inner| inner.remaining = remaining)
    }

    /// Builds the error for a request that got no response in time. Its effect is unknown.
    pub(crate) fn request_timeout(message: String) -> Self {
        Self::new(ErrorKind::Unavailable, message).edit(|inner| inner.is_request_timeout = true)
    }

    pub(crate) fn is_request_timeout(&self) -> bool {
        self.0.is_request_timeout
    }

    fn edit(mut self, change: impl FnOnce(&mut Inner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Returns the category of this error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns whether the failed request may have changed the store.
    pub fn effect(&self) -> Effect {
        self.0.effect
    }

    /// Returns `true` if the request failed because its connection turned out to be closed.
    pub fn is_disconnected(&self) -> bool {
        self.0.disconnected
    }

    /// Returns `true` if the store is unavailable because it recently began to reject logins, as it
    /// does during a password rotation. See [`Login`](crate::connection::Login).
    pub fn is_login_pending(&self) -> bool {
        self.0.login_pending
    }

    /// Returns the operation that failed.
    pub fn operation(&self) -> Option<Operation> {
        self.0.operation
    }

    /// Returns the key involved, if any.
    pub fn key(&self) -> Option<&str> {
        self.0.key.as_deref()
    }

    /// Returns the name of the provider involved, if any.
    pub fn provider(&self) -> Option<&str> {
        self.0.provider.as_deref()
    }

    /// Returns the attempts and time that a failed acquisition spent.
    pub fn effort(&self) -> Option<Effort> {
        self.0.effort
    }

    /// Returns how long the other holder's lease had left at the last attempt.
    ///
    /// Returns `None` if the backend does not report this.
    pub fn remaining(&self) -> Option<Duration> {
        self.0.remaining
    }

    /// Returns `true` if another owner held the key, and waiting was disabled or the retry strategy
    /// was exhausted.
    pub fn is_contended(&self) -> bool {
        self.0.kind == ErrorKind::Contended
    }

    /// Returns `true` if another owner still held the key when the wait timed out.
    pub fn is_timed_out(&self) -> bool {
        self.0.kind == ErrorKind::TimedOut
    }

    /// Returns `true` if the caller's cancellation token stopped the operation.
    pub fn is_cancelled(&self) -> bool {
        self.0.kind == ErrorKind::Cancelled
    }

    /// Returns `true` if the backend was unreachable or did not respond in time.
    pub fn is_unavailable(&self) -> bool {
        self.0.kind == ErrorKind::Unavailable
    }

    /// Returns `true` if the lock is no longer held.
    pub fn is_lost(&self) -> bool {
        self.0.kind == ErrorKind::Lost
    }

    /// Returns `true` if the backend denied access.
    pub fn is_denied(&self) -> bool {
        self.0.kind == ErrorKind::Denied
    }

    /// Returns `true` if a setting is wrong.
    pub fn is_misconfigured(&self) -> bool {
        self.0.kind == ErrorKind::Misconfigured
    }

    /// Returns `true` if the provider lacks a required capability.
    pub fn is_unsupported(&self) -> bool {
        self.0.kind == ErrorKind::Unsupported
    }

    /// Returns `true` if an argument is out of range.
    pub fn is_invalid(&self) -> bool {
        self.0.kind == ErrorKind::Invalid
    }

    /// Returns `true` if the acquisition failed because another owner held the key.
    ///
    /// This is true when either [`is_contended`](Error::is_contended) or
    /// [`is_timed_out`](Error::is_timed_out) is. Use it to distinguish contention from an outage.
    pub fn is_held_by_another(&self) -> bool {
        self.is_contended() || self.is_timed_out()
    }

    /// Returns `true` if the store contains data that no lock could have written.
    pub fn is_corrupt(&self) -> bool {
        self.0.kind == ErrorKind::Corrupt
    }

    /// Returns `true` if the key holds data that is not a lock and never expires (guarantee X1).
    pub fn is_foreign(&self) -> bool {
        self.0.kind == ErrorKind::Foreign
    }

    /// Returns `true` if a fenced value has changed since it was read.
    pub fn is_conflict(&self) -> bool {
        self.0.kind == ErrorKind::Conflict
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
    }
}

/// Lets `?` and the recipes work in functions that return [`std::io::Result`]. The original error
/// is available through `std::io::Error::downcast`.
impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

impl From<std::convert::Infallible> for Error {
    fn from(never: std::convert::Infallible) -> Self {
        match never {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A single `From` impl lets an application convert the errors of every operation.
    #[test]
    fn all_operations_share_one_error_type() {
        #[derive(Debug)]
        struct Mine(Error);
        impl From<Error> for Mine {
            fn from(error: Error) -> Self {
                Self(error)
            }
        }
        async fn work(guard: crate::LockGuard) -> Result<(), Mine> {
            guard.renew().await?;
            guard.release().await?;
            Ok(())
        }
        let _compiles = work;
        assert!(Mine::from(Error::misconfigured("x")).0.is_misconfigured());
    }

    /// Covers W3.
    #[test]
    fn an_error_names_operation_key_provider_and_keeps_its_cause() {
        let key = Arc::from("invoice/42");
        let error = Error::new(ErrorKind::Unavailable, "no response within 2s")
            .with_source(std::io::Error::other("connection reset"))
            .in_operation(Operation::Acquire, Some(&key), &"redis".into())
            .in_operation(Operation::Release, None, &"outer".into());
        assert_eq!(error.to_string(), "acquire `invoice/42` on redis: no response within 2s");
        assert!(error.source().unwrap().downcast_ref::<std::io::Error>().is_some());
        assert!(!error.to_string().contains("reset"), "the source is not repeated");
        assert!(format!("{error:#}").ends_with("no response within 2s: connection reset"));
        assert_eq!(error.effect(), Effect::Unknown);
        let nested = Error::new(ErrorKind::Misconfigured, "outer").with_source(error);
        assert_eq!(
            format!("{nested:#}"),
            "outer: acquire `invoice/42` on redis: no response within 2s: connection reset"
        );
        assert_eq!(std::mem::size_of::<Error>(), std::mem::size_of::<usize>());
    }
}
