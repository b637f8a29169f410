//! Logging in to a server whose credentials and certificates may change at any time.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::credentials::Abandoned;
use super::errors::unavailable;
use super::{Certificates, CredentialRequest, CredentialSource, Credentials, TlsFiles};
use crate::error::{Effect, Error, Result};
use crate::mutex::lock;

/// The interval between logins while they are rejected. It is short during the grace period, since
/// leases are running out.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL_AFTER_GRACE: Duration = Duration::from_secs(2);

/// The interval between rereads of the credential source while connecting fails in other ways.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// What one connection attempt logs in with.
#[derive(Clone, Debug, PartialEq)]
pub struct Secrets {
    credentials: Credentials,
    certificates: Arc<Certificates>,
}

impl Secrets {
    /// Returns the user name.
    pub fn user(&self) -> Option<&str> {
        self.credentials.user.as_deref()
    }

    /// Returns the password.
    pub fn password(&self) -> Option<&str> {
        self.credentials.password.as_deref()
    }

    /// Returns the contents of the certificate files.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }
}

/// Supplies the secrets for each new connection to one server, and handles their rotation.
///
/// When the server rejects a login, [`open`](Self::open) rereads the credential source and the
/// certificate files, and tries again immediately if they have changed. If the login still fails:
///
/// | situation | error | further logins |
/// |---|---|---|
/// | no login has worked yet | the store's own, so a wrong password fails at startup | unlimited |
/// | for the first [30 seconds](Self::GRACE_PERIOD) | [`Unavailable`](crate::ErrorKind::Unavailable) and [pending](Error::is_login_pending), so the client keeps trying | four per second |
/// | after that, until a login works | the store's own | one every two seconds |
///
/// Between those logins, `open` fails without contacting the server, unless the URL file has
/// changed. A failing callback is handled like a rejected login. While connecting fails for other
/// reasons, the source is reread every five seconds, in case that failure hides a rejection.
///
/// See the [module documentation](super) for an example.
pub struct Login {
    server: Arc<str>,
    configured: Credentials,
    source: Option<CredentialSource>,
    abandoned: Abandoned,
    files: TlsFiles,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The credentials that the source returned last.
    credentials: Option<Credentials>,
    certificates: Option<Arc<Certificates>>,
    has_worked: bool,
    /// Whether the last attempt failed in a way that may hide a rejection. A driver that tries
    /// several addresses reports only one error, which may come from a server that is down.
    may_be_rejected: bool,
    last_refresh: Option<Instant>,
    rejection: Option<Rejection>,
}

/// A series of rejected logins that followed an accepted one.
struct Rejection {
    since: Instant,
    last_login: Instant,
    /// Whether the last login followed a long time without any.
    was_idle: bool,
    credentials: Option<Credentials>,
    error: Error,
}

impl Login {
    /// How long rejected logins count as temporary after one that worked.
    pub const GRACE_PERIOD: Duration = Duration::from_secs(30);

    /// Creates the login for `server`, which is passed to callbacks as
    /// [`CredentialRequest::server`].
    pub fn new(server: impl Into<String>, credentials: Credentials) -> Self {
        let (source, abandoned, files, state) = Default::default();
        Self {
            server: server.into().into(),
            configured: credentials,
            source,
            abandoned,
            files,
            state,
        }
    }

    /// Sets the source whose credentials take precedence over the configured ones.
    #[must_use]
    pub fn with_source(mut self, source: Option<CredentialSource>) -> Self {
        self.source = source;
        self
    }

    /// Sets the certificate files, which are read for the first connection and after a failed one.
    #[must_use]
    pub fn with_files(mut self, files: TlsFiles) -> Self {
        self.files = files;
        self
    }

    /// Opens a connection by calling `connect` with the current secrets, at most twice.
    ///
    /// `connect` should only perform the handshake and log in, under the store's connect timeout.
    /// Any [`Denied`](crate::ErrorKind::Denied) or
    /// [`Misconfigured`](crate::ErrorKind::Misconfigured) error from it counts as a rejected login.
    ///
    /// # Errors
    ///
    /// See the [type's documentation](Self). Other errors from `connect` are returned unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels `connect`. A callback keeps running, and the next call uses its
    /// result.
    pub async fn open<T, F>(&self, mut connect: impl FnMut(Secrets) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let is_retry = self.admit()?;
        let refresh = is_retry || self.is_refresh_due();
        let secrets = self.secrets(refresh).await.map_err(|error| self.reject(error))?;
        let mut result = connect(secrets.clone()).await;
        match result.as_ref().err().map(is_rejection) {
            Some(true) if !refresh => {
                let fresh = self.secrets(true).await.map_err(|error| self.reject(error))?;
                if fresh != secrets {
                    result = connect(fresh).await;
                }
            }
            // With TLS 1.3, a rejected client certificate can look like a reset connection.
            Some(false) => drop(self.certificates(true)),
            _ => {}
        }
        self.state().may_be_rejected = result.as_ref().is_err_and(|error| !is_rejection(error));
        self.observe(result)
    }

    /// Applies the grace period to the result of a login that [`open`](Self::open) cannot perform,
    /// such as one made by the application's pool.
    ///
    /// # Errors
    ///
    /// Returns the error in `result`, as a [pending](Error::is_login_pending) one if it is a
    /// rejection within the grace period.
    pub fn observe<T>(&self, result: Result<T>) -> Result<T> {
        match result {
            Ok(connection) => {
                let mut state = self.state();
                state.has_worked = true;
                if state.rejection.take().is_some() {
                    drop(state);
                    tracing::info!(server = %self.server, "the server accepts logins again");
                }
                Ok(connection)
            }
            Err(error) if is_rejection(&error) => Err(self.reject(error)),
            Err(error) => Err(error),
        }
    }

    /// Limits the rate of logins while they are rejected, and returns whether they are.
    fn admit(&self) -> Result<bool> {
        let State { rejection: Some(rejection), credentials, .. } = &mut *self.state() else {
            return Ok(false);
        };
        // A new password in the file is tried without delay.
        let is_new = |source: &CredentialSource| source.has_changed(credentials.as_ref());
        let interval =
            if rejection.is_in_grace() { RETRY_INTERVAL } else { RETRY_INTERVAL_AFTER_GRACE };
        if rejection.last_login.elapsed() < interval && !self.source.as_ref().is_some_and(is_new) {
            return Err(rejection.error());
        }
        rejection.was_idle = rejection.last_login.elapsed() >= Self::GRACE_PERIOD;
        rejection.last_login = Instant::now();
        Ok(true)
    }

    fn is_refresh_due(&self) -> bool {
        let mut state = self.state();
        let is_due = state.may_be_rejected
            && state.last_refresh.is_none_or(|last| last.elapsed() >= REFRESH_INTERVAL);
        if is_due {
            state.last_refresh = Some(Instant::now());
        }
        is_due
    }

    async fn secrets(&self, after_rejection: bool) -> Result<Secrets> {
        let request = CredentialRequest { server: Arc::clone(&self.server), after_rejection };
        let fetched = match &self.source {
            Some(source) => source.fetch(request, &self.abandoned).await?,
            None => None,
        };
        let certificates = self.certificates(after_rejection)?;
        let mut state = self.state();
        state.credentials = fetched.or(state.credentials.take());
        let credentials = state.credentials.clone().unwrap_or_default().or(&self.configured);
        Ok(Secrets { credentials, certificates })
    }

    fn certificates(&self, reread: bool) -> Result<Arc<Certificates>> {
        let known = self.state().certificates.clone();
        let read = match known {
            Some(known) if !reread || self.files.has_stream() => return Ok(known),
            // Keeping the same value keeps its cached connector.
            Some(known) => match self.files.read() {
                Ok(read) if read != *known => read,
                Ok(_) => return Ok(known),
                Err(error) => {
                    tracing::warn!(%error, "keeping the previous certificates");
                    return Ok(known);
                }
            },
            None => self.files.read()?,
        };
        Ok(Arc::clone(self.state().certificates.insert(Arc::new(read))))
    }

    /// Records a rejected login, and returns the error to report for it.
    fn reject(&self, error: Error) -> Error {
        let error = error.with_effect(Effect::NotApplied).with_disconnected(false);
        let mut state = self.state();
        if !state.has_worked {
            return error;
        }
        let (now, credentials) = (Instant::now(), state.credentials.clone());
        // If no connection was needed since the previous rotation, this is a new one.
        let is_same = |earlier: &Rejection| !earlier.was_idle || earlier.credentials == credentials;
        let ongoing = state.rejection.take().filter(is_same);
        let since = ongoing.as_ref().map_or(now, |earlier| earlier.since);
        let rejection = Rejection {
            since,
            last_login: now,
            was_idle: false,
            credentials,
            error: error.clone(),
        };
        let reported = state.rejection.insert(rejection).error();
        drop(state);
        if ongoing.is_none() {
            tracing::warn!(server = %self.server, %error, "a login failed after earlier ones worked");
        }
        reported
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Rejection {
    fn is_in_grace(&self) -> bool {
        self.since.elapsed() < Login::GRACE_PERIOD
    }

    fn error(&self) -> Error {
        if !self.is_in_grace() || self.error.is_login_pending() {
            return self.error.clone();
        }
        let message = format!("waiting for new credentials: {}", self.error);
        unavailable(message).with_login_pending(true).with_source(self.error.clone())
    }
}

/// A pending error comes from a nested login, when the driver cannot tell which of two failed.
fn is_rejection(error: &Error) -> bool {
    error.is_denied() || error.is_misconfigured() || error.is_login_pending()
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("server", &self.server).finish_non_exhaustive()
    }
}
