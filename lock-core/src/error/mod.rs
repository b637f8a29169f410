//! The error type: its kind, operation, key, provider and cause.

mod context;
mod kind;
mod tls;

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use context::{Effect, Effort, Operation};
pub use kind::ErrorKind;
pub use tls::explain_tls;

/// The result of the fallible functions of this crate.
///
/// # Examples
///
/// ```
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// # let locks = LockClient::new(MemoryProvider::new());
///
/// async fn charge(locks: &LockClient, invoice: &str) -> lock_core::Result<()> {
///     let guard = locks.lock(format!("invoice/{invoice}")).acquire().await?;
///     // … charge the customer …
///     guard.release().await
/// }
/// charge(&locks, "42").await?;
/// # Ok(())
/// # }
/// ```
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reports what went wrong, in one type for every backend.
///
/// Use the predicates ([`is_contended`](Error::is_contended),
/// [`is_unavailable`](Error::is_unavailable) and others) rather than the text of the message.
///
/// | text | what it shows |
/// |---|---|
/// | `{error}` | operation, key, provider and message, but not the cause |
/// | `{error:#}` | the same, followed by the causes, in one line |
///
/// The cause that a backend reported is the [`source`](StdError::source). No message contains a
/// password or an owner token. Clones share the cause.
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
    message: Cow<'static, str>,
    operation: Option<Operation>,
    key: Option<Arc<str>>,
    provider: Option<Arc<str>>,
    effort: Option<Effort>,
    remaining: Option<Duration>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Makes an error of a kind.
    ///
    /// Write the message as a lower-case sentence without a full stop.
    ///
    /// The [`Effect`] is [`Unknown`](Effect::Unknown) for [`ErrorKind::Unavailable`] and
    /// [`NotApplied`](Effect::NotApplied) for every other kind. Use
    /// [`with_effect`](Error::with_effect) to change it.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::{Error, ErrorKind};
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
            message: message.into(),
            operation: None,
            key: None,
            provider: None,
            effort: None,
            remaining: None,
            source: None,
        }))
    }

    /// Sets the cause, which [`source`](StdError::source) returns.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::{Error, ErrorKind};
    ///
    /// let cause = std::io::Error::other("connection reset");
    /// let error = Error::new(ErrorKind::Unavailable, "no answer").with_source(cause);
    /// assert_eq!(error.to_string(), "no answer");
    /// assert_eq!(format!("{error:#}"), "no answer: connection reset");
    /// ```
    #[must_use]
    pub fn with_source(self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        let source = Arc::from(source.into());
        self.edit(|inner| inner.source = Some(source))
    }

    /// Sets what the failed request did to the store.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::Effect;
    /// use lock_core::{Error, ErrorKind};
    ///
    /// // The request never left, so core does not have to undo it:
    /// let error = Error::new(ErrorKind::Unavailable, "no connection within 1s");
    /// let error = error.with_effect(Effect::NotApplied);
    /// ```
    #[must_use]
    pub fn with_effect(self, effect: Effect) -> Self {
        self.edit(|inner| inner.effect = effect)
    }

    /// Sets whether the request failed because its connection turned out to be closed.
    ///
    /// Core sends such a request again, at once and within the same time limit. The backend must
    /// use a new connection for it. Set this only for a connection that was open before, and not if
    /// the server cannot be reached.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::{Error, ErrorKind};
    ///
    /// let error = Error::new(ErrorKind::Unavailable, "the server has closed the connection");
    /// assert!(error.with_disconnected(true).is_disconnected());
    /// ```
    #[must_use]
    pub fn with_disconnected(self, disconnected: bool) -> Self {
        self.edit(|inner| inner.disconnected = disconnected)
    }

    /// Sets the operation, key and provider that are not set yet. Core does this for errors that a
    /// backend returns from a verb.
    pub(crate) fn in_operation(
        self,
        operation: Operation,
        key: Option<&Arc<str>>,
        provider: &Arc<str>,
    ) -> Self {
        self.edit(|inner| {
            inner.operation.get_or_insert(operation);
            inner.key = inner.key.take().or_else(|| key.cloned());
            inner.provider.get_or_insert_with(|| Arc::clone(provider));
        })
    }

    pub(crate) fn about(self, key: &Arc<str>, provider: &Arc<str>) -> Self {
        self.edit(|inner| {
            inner.key = Some(Arc::clone(key));
            inner.provider = Some(Arc::clone(provider));
        })
    }

    /// Makes an error about a wrong setting.
    pub(crate) fn misconfigured(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Misconfigured, message)
    }

    pub(crate) fn with_effort(self, effort: Effort) -> Self {
        self.edit(|inner| inner.effort = Some(effort))
    }

    pub(crate) fn with_remaining(self, remaining: Option<Duration>) -> Self {
        self.edit(|inner| inner.remaining = remaining)
    }

    fn edit(mut self, change: impl FnOnce(&mut Inner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Returns the kind.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns what the failed request did to the store.
    pub fn effect(&self) -> Effect {
        self.0.effect
    }

    /// Returns whether the request failed because its connection turned out to be closed.
    pub fn is_disconnected(&self) -> bool {
        self.0.disconnected
    }

    /// Returns the operation that failed.
    pub fn operation(&self) -> Option<Operation> {
        self.0.operation
    }

    /// Returns the key.
    pub fn key(&self) -> Option<&str> {
        self.0.key.as_deref()
    }

    /// Returns the name of the provider.
    pub fn provider(&self) -> Option<&str> {
        self.0.provider.as_deref()
    }

    /// Returns how much an acquisition had tried when it failed.
    pub fn effort(&self) -> Option<Effort> {
        self.0.effort
    }

    /// Returns how long the lease of the other holder had left at the last attempt.
    ///
    /// `None` if the backend does not report it.
    pub fn remaining(&self) -> Option<Duration> {
        self.0.remaining
    }

    /// Returns whether another owner held the key, and the caller did not wait or the retry
    /// strategy ended.
    pub fn is_contended(&self) -> bool {
        self.0.kind == ErrorKind::Contended
    }

    /// Returns whether another owner still held the key when the time to wait was over.
    pub fn is_timed_out(&self) -> bool {
        self.0.kind == ErrorKind::TimedOut
    }

    /// Returns whether the caller's cancellation token was cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.0.kind == ErrorKind::Cancelled
    }

    /// Returns whether the backend could not be reached, or did not answer in time.
    pub fn is_unavailable(&self) -> bool {
        self.0.kind == ErrorKind::Unavailable
    }

    /// Returns whether a lock was lost.
    pub fn is_lost(&self) -> bool {
        self.0.kind == ErrorKind::Lost
    }

    /// Returns whether the backend refused this user.
    pub fn is_denied(&self) -> bool {
        self.0.kind == ErrorKind::Denied
    }

    /// Returns whether a setting is wrong.
    pub fn is_misconfigured(&self) -> bool {
        self.0.kind == ErrorKind::Misconfigured
    }

    /// Returns whether the provider lacks a capability.
    pub fn is_unsupported(&self) -> bool {
        self.0.kind == ErrorKind::Unsupported
    }

    /// Returns whether an argument is out of range.
    pub fn is_invalid(&self) -> bool {
        self.0.kind == ErrorKind::Invalid
    }

    /// Returns whether another owner held the key until the caller stopped waiting.
    ///
    /// It is [`is_contended`](Error::is_contended) or [`is_timed_out`](Error::is_timed_out).
    pub fn is_held_by_another(&self) -> bool {
        self.is_contended() || self.is_timed_out()
    }

    /// Returns whether the store contains data that no lock can have written there.
    pub fn is_corrupt(&self) -> bool {
        self.0.kind == ErrorKind::Corrupt
    }

    /// Returns whether the key holds data that no lock wrote and that never expires (law X1).
    pub fn is_foreign(&self) -> bool {
        self.0.kind == ErrorKind::Foreign
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { operation, key, provider, message, effort, .. } = &*self.0;
        let place = if *operation == Some(Operation::Connect) { "to" } else { "on" };
        let subject = [
            operation.map(|operation| operation.to_string()),
            key.as_ref().map(|key| format!("`{key}`")),
            provider.as_ref().map(|provider| format!("{place} {provider}")),
        ];
        let subject = subject.into_iter().flatten().collect::<Vec<_>>().join(" ");
        if !subject.is_empty() {
            write!(f, "{subject}: ")?;
        }
        f.write_str(message)?;
        if let Some(Effort { attempts, waited }) = effort {
            write!(f, " (attempts: {attempts}, waited: {waited:.1?})")?;
        }
        if f.alternate() {
            self.write_causes(f)?;
        }
        Ok(())
    }
}

impl Error {
    /// Writes the chain of sources. Some errors of drivers repeat the text of their own source,
    /// which is written once.
    fn write_causes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut cause = StdError::source(self);
        let mut last = String::new();
        while let Some(error) = cause {
            let text = error.to_string();
            if !last.contains(&text) {
                write!(f, ": {text}")?;
            }
            last = text;
            cause = error.source();
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Error");
        shown.field("kind", &self.0.kind).field("effect", &self.0.effect);
        shown.field("message", &format_args!("{self}"));
        if let Some(source) = &self.0.source {
            shown.field("source", source);
        }
        shown.finish()
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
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

    /// An application converts the errors of acquisitions and releases with one `From`.
    #[test]
    fn all_verbs_fail_with_one_type_of_error() {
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

    #[test]
    fn w3_an_error_names_operation_key_provider_and_keeps_its_cause() {
        let key = Arc::from("invoice/42");
        let error = Error::new(ErrorKind::Unavailable, "no answer within 2s")
            .with_source(std::io::Error::other("connection reset"))
            .in_operation(Operation::Acquire, Some(&key), &"redis".into())
            .in_operation(Operation::Release, None, &"outer".into());
        assert_eq!(error.to_string(), "acquire `invoice/42` on redis: no answer within 2s");
        assert!(error.source().unwrap().downcast_ref::<std::io::Error>().is_some());
        assert!(!error.to_string().contains("reset"), "the source is not repeated");
        assert!(format!("{error:#}").ends_with("no answer within 2s: connection reset"));
        assert_eq!(error.effect(), Effect::Unknown);
        let nested = Error::new(ErrorKind::Misconfigured, "outer").with_source(error);
        assert_eq!(
            format!("{nested:#}"),
            "outer: acquire `invoice/42` on redis: no answer within 2s: connection reset"
        );
        assert_eq!(std::mem::size_of::<Error>(), std::mem::size_of::<usize>());
    }
}
