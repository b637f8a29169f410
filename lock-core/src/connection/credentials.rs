//! Credentials, and the sources that supply them at run time.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::calls::Callback;
use super::provider_url::ProviderUrl;
use super::url_file::UrlFile;

/// A user name and password. `Debug` shows neither.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Credentials {
    /// The user name. From a [`CredentialSource`], `None` keeps the configured user.
    pub user: Option<String>,
    /// The password or token. From a [`CredentialSource`], `None` keeps the configured password.
    pub password: Option<String>,
}

impl Credentials {
    /// Creates credentials from a user name and password.
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: Some(user.into()), password: Some(password.into()) }
    }

    /// Creates credentials that change only the password.
    pub fn from_password(password: impl Into<String>) -> Self {
        Self { user: None, password: Some(password.into()) }
    }

    pub(super) fn or(self, configured: &Self) -> Self {
        let Self { user, password } = configured.clone();
        Self { user: self.user.or(user), password: self.password.or(password) }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// Describes the connection that a [`CredentialSource`] callback supplies credentials for.
#[derive(Clone, Debug)]
pub struct CredentialRequest {
    pub(super) server: Arc<str>,
    pub(super) after_rejection: bool,
}

impl CredentialRequest {
    /// Returns the server's address, as `host:port` or the path of a socket.
    ///
    /// Each Redlock server is asked for separately. Where several servers share one login, as in a
    /// cluster, their addresses are separated by commas.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Returns `true` if the previous login failed or a request was denied, so that a cached secret
    /// should be refreshed.
    ///
    /// While the server is unreachable, this is `true` at most every five seconds.
    pub fn after_rejection(&self) -> bool {
        self.after_rejection
    }
}

/// Supplies the credentials for each new connection, for example from Vault or as an IAM token.
///
/// Pass it to [`ProviderConfig::with_credentials`] or [`LocksConfig::with_credentials`], or to a
/// store's own configuration. Stores that have no login ignore it.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::connection::{CredentialSource, Credentials};
/// use leasehold::registry::ProviderConfig;
/// # async fn sign_token(_: &str) -> std::io::Result<String> { Ok(String::new()) }
///
/// let tokens = CredentialSource::from_fn(|request| async move {
///     sign_token(request.server()).await.map(Credentials::from_password)
/// });
/// let config = ProviderConfig::new("postgres://app@db-1/app?sslmode=require");
/// let config = config.with_credentials(tokens);
/// ```
///
/// [`ProviderConfig::with_credentials`]: crate::registry::ProviderConfig::with_credentials
/// [`LocksConfig::with_credentials`]: crate::registry::LocksConfig::with_credentials
#[derive(Clone)]
pub struct CredentialSource {
    origin: Origin,
    sentinel: Option<Box<Self>>,
    timeout: Duration,
}

#[derive(Clone)]
pub(super) enum Origin {
    Callback(Callback),
    File(UrlFile),
}

// A callback's panics are caught, and the configuration types that hold a source are unwind safe.
impl std::panic::UnwindSafe for CredentialSource {}
impl std::panic::RefUnwindSafe for CredentialSource {}

impl CredentialSource {
    /// How long a callback may take by default.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

    /// Creates a source that calls `callback` for each new connection.
    ///
    /// Each call runs in its own task. Connections that open at the same time share one call, and
    /// after a failure to connect, its result is reused for two seconds. If fetching a secret is
    /// slow or rate-limited, cache it, and refresh it
    /// [after a rejection](CredentialRequest::after_rejection).
    ///
    /// If the callback fails, panics or takes more than a second, the client tries the last
    /// credentials that worked. Without any, it waits for the [timeout](Self::with_timeout), and
    /// fails with [`Unavailable`](crate::ErrorKind::Unavailable). The callback's error is dropped
    /// because it may quote a secret, so log what you need inside the callback.
    pub fn from_fn<F, E>(callback: impl Fn(CredentialRequest) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
    {
        Self::new(Origin::Callback(Arc::new(move |request| {
            let fetch = callback(request);
            Box::pin(async move { fetch.await.ok() })
        })))
    }

    fn new(origin: Origin) -> Self {
        Self { origin, sentinel: None, timeout: Self::DEFAULT_TIMEOUT }
    }

    /// Creates a source that rereads the file from which `url` came.
    pub(crate) fn from_url_file(path: &Path, url: &ProviderUrl) -> Self {
        let file = UrlFile::new(path, url);
        Self::new(Origin::File(file.clone()))
            .with_sentinel(Self::new(Origin::File(file.sentinel())))
    }

    /// Sets how long the callback may take. The default is [five seconds](Self::DEFAULT_TIMEOUT).
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the source for logins to Redis sentinels, which never get the data servers' password.
    #[must_use]
    pub fn with_sentinel(mut self, source: Self) -> Self {
        self.sentinel = Some(Box::new(source));
        self
    }

    pub(crate) fn or_sentinel_of(self, other: Self) -> Self {
        Self { sentinel: self.sentinel.or(other.sentinel), ..self }
    }

    /// Returns the source for logins to Redis sentinels, if there is one.
    pub fn sentinel(&self) -> Option<&Self> {
        self.sentinel.as_deref()
    }

    /// Returns `true` if this is a callback, rather than the file that the URL was read from.
    pub fn is_callback(&self) -> bool {
        matches!(self.origin, Origin::Callback(_))
    }

    /// Returns how long the source may take, which a store adds to its timeout for connecting.
    pub fn timeout(&self) -> Duration {
        if self.is_callback() { self.timeout } else { Duration::ZERO }
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns whether a URL file has credentials other than `known`. A callback is not asked,
    /// because that may be expensive.
    pub(super) fn has_changed(&self, known: Option<&Credentials>) -> bool {
        let Origin::File(file) = &self.origin else { return false };
        file.try_read().is_ok_and(|credentials| known != Some(&credentials))
    }
}

impl fmt::Debug for CredentialSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialSource").finish_non_exhaustive()
    }
}
