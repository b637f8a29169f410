//! Logging in to a server whose credentials and certificates may change at any time.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::calls::{Call, Callback, Calls};
use super::credentials::Origin;
use super::errors::unavailable;
use super::{Certificates, CredentialRequest, CredentialSource, Credentials, Secrets, TlsFiles};
use crate::error::{Effect, Error, Result};
use crate::mutex::lock;

/// The interval between logins while they are rejected. It is short during the grace period, since
/// leases are running out.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL_AFTER_GRACE: Duration = Duration::from_secs(2);

/// The interval between rereads of the credential source while connecting fails in other ways.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// For how long a callback's result is reused while connecting fails.
const REUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);

/// The shortest interval between two calls to a callback because of denied requests.
const DENIAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a callback if there are credentials that have worked.
const PATIENCE: Duration = Duration::from_secs(1);

/// Whether certificate files that have been read before are read again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Files {
    Cached,
    Reread,
}

/// Looks up a user's password in a file.
type PasswordFile =
    dyn Fn(Option<&str>) -> Option<String> + Send + Sync + UnwindSafe + RefUnwindSafe;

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
/// Each change of the secrets starts a new grace period. A callback may return another token each
/// time, so its changes count only after 30 seconds without a login.
///
/// Between those logins, `open` fails without contacting the server, unless the URL file has
/// changed. While connecting fails for other reasons, the source is reread every five seconds, in
/// case that failure hides a rejection. If a callback fails or hangs, `open` tries the last
/// credentials that worked.
///
/// A user can also lose its permissions while its connections stay open. Pass the error of every
/// denied request to [`after_denial`](Self::after_denial).
///
/// See the [module documentation](super) for an example.
pub struct Login {
    server: Arc<str>,
    configured: Credentials,
    source: Option<CredentialSource>,
    calls: Calls,
    files: TlsFiles,
    password_file: Option<Box<PasswordFile>>,
    state: Mutex<LoginState>,
}

#[derive(Default)]
struct LoginState {
    /// The credentials that the source returned last.
    credentials: Option<Credentials>,
    /// The credentials of the last login that the server accepted.
    accepted: Option<Credentials>,
    /// What the last login used.
    tried: Option<Secrets>,
    /// Whether the callback failed when it was last asked.
    is_source_failing: bool,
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
    tried: Option<Secrets>,
    error: Error,
}

impl Login {
    /// How long rejected logins count as temporary after one that worked.
    pub const GRACE_PERIOD: Duration = Duration::from_secs(30);

    /// Creates the login for `server`, which is passed to callbacks as
    /// [`CredentialRequest::server`].
    pub fn new(server: impl Into<String>, credentials: Credentials) -> Self {
        Self {
            server: server.into().into(),
            configured: credentials,
            source: None,
            calls: Calls::default(),
            files: TlsFiles::default(),
            password_file: None,
            state: Mutex::default(),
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

    /// Sets where to look for a user's password if the credentials have none.
    ///
    /// PostgreSQL needs this for `.pgpass`, which is consulted for each login because both the file
    /// and the user can change. This is not public API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_password_file(mut self, look_up: Box<PasswordFile>) -> Self {
        self.password_file = Some(look_up);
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
        let mut secrets = self.secrets(refresh).await.map_err(|error| self.reject(error))?;

        let pending = self.calls.outstanding();
        let mut result = connect(secrets.clone()).await;
        match result.as_ref().err().map(is_rejection) {
            // The secrets were rejected and may be out of date, so try again if there are new ones.
            Some(true) if !refresh => {
                let fetched = self.replace(&secrets, pending).await;
                let fresh =
                    fetched.and_then(|fetched| self.with_files_read(fetched, Files::Reread));
                let fresh = fresh.map_err(|error| self.reject(error))?;
                if fresh != secrets {
                    secrets = fresh;
                    result = connect(secrets.clone()).await;
                }
            }
            // With TLS 1.3, a rejected client certificate can look like a reset connection.
            Some(false) => drop(self.certificates(Files::Reread)),
            _ => {}
        }

        if secrets.stored_password.is_some() && result.as_ref().is_err_and(Error::is_denied) {
            let hint = "the password came from the password file, `PGPASSFILE` or `~/.pgpass`";
            result = result.map_err(|error| error.with_hint(hint));
        }
        self.record(secrets, result.as_ref().err());
        self.observe(result)
    }

    /// Handles the error of a request on a connection that logged in with `used`.
    ///
    /// If the request was [denied](Error::is_denied), this rereads the source and the certificate
    /// files, and calls a callback at most once a second. If the secrets have changed, the result
    /// is a [disconnected](Error::is_disconnected) error. The store should then close the
    /// connection, and the client resends the request. Otherwise the result is `error`.
    pub async fn after_denial(&self, used: &Secrets, error: Error) -> Error {
        if !error.is_denied() {
            return error;
        }

        let fetched = match self.source.as_ref().map(|source| (source.origin(), source.timeout())) {
            None => None,
            Some((Origin::File(file), _)) => file.try_read().ok(),
            Some((Origin::Callback(callback), timeout)) => {
                let after_rejection = true;
                let call = self.call((callback, timeout), after_rejection, Some(DENIAL_INTERVAL));
                // Some callbacks return another token each time, so an older one proves nothing.
                call.wait(PATIENCE).await.ok().filter(|_| call.began > used.obtained)
            }
        };

        let credentials =
            if fetched.is_some() { self.remember(fetched) } else { used.credentials.clone() };
        let has_changed =
            self.with_files_read(credentials, Files::Reread).is_ok_and(|current| current != *used);
        if !has_changed {
            return error;
        }

        tracing::info!(server = %self.server, "reconnecting with new credentials after a denial");
        let replaced = unavailable("a request was denied, and the credentials have changed");
        replaced.with_effect(error.effect()).with_disconnected(true).with_source(error)
    }

    fn record(&self, secrets: Secrets, error: Option<&Error>) {
        let mut state = self.state();
        state.may_be_rejected = error.is_some_and(|error| !is_rejection(error));
        if error.is_none() {
            state.accepted = Some(secrets.credentials.clone());
        }
        state.tried = Some(secrets);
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
        let LoginState { rejection: Some(rejection), credentials, .. } = &mut *self.state() else {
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

    /// Returns the secrets for a first attempt.
    async fn secrets(&self, after_rejection: bool) -> Result<Secrets> {
        let (accepted, has_failed) = {
            let state = self.state();
            (state.accepted.clone(), state.may_be_rejected)
        };
        let max_age = has_failed.then_some(REUSE_AFTER_FAILURE);
        let patience = if accepted.is_some() { PATIENCE } else { Duration::MAX };
        let fetched = self.fetch(after_rejection, max_age, patience).await;

        let was_failing = std::mem::replace(&mut self.state().is_source_failing, fetched.is_err());
        let credentials = match (fetched, accepted) {
            (Err(error), Some(accepted)) => {
                if !was_failing {
                    let server = &self.server;
                    tracing::warn!(%server, %error, "using the last credentials that worked");
                }
                accepted
            }
            (fetched, _) => fetched?,
        };

        let files = if after_rejection { Files::Reread } else { Files::Cached };
        self.with_files_read(credentials, files)
    }

    /// Returns the credentials to try after these were rejected.
    async fn replace(&self, rejected: &Secrets, pending: Option<Arc<Call>>) -> Result<Credentials> {
        // The first attempt stopped waiting for this call, and used older credentials instead.
        if let Some(call) = pending
            && let Ok(fetched) = call.wait(Duration::MAX).await
        {
            let credentials = self.remember(Some(fetched));
            if credentials != rejected.credentials {
                return Ok(credentials);
            }
        }

        // Another connection may have asked for new credentials in the meantime.
        let max_age = Some(rejected.obtained.elapsed());
        let after_rejection = true;
        self.fetch(after_rejection, max_age, Duration::MAX).await
    }

    /// Asks the source. A callback's result may be up to `max_age` old.
    async fn fetch(
        &self,
        after_rejection: bool,
        max_age: Option<Duration>,
        patience: Duration,
    ) -> Result<Credentials> {
        let Some(source) = &self.source else { return Ok(self.configured.clone()) };
        let fetched = match source.origin() {
            Origin::File(file) => after_rejection.then(|| file.read()).flatten(),
            Origin::Callback(callback) => {
                let call = self.call((callback, source.timeout()), after_rejection, max_age);
                Some(call.wait(patience).await?)
            }
        };
        Ok(self.remember(fetched))
    }

    fn call(
        &self,
        callback: (&Callback, Duration),
        after_rejection: bool,
        max_age: Option<Duration>,
    ) -> Arc<Call> {
        let request = CredentialRequest { server: Arc::clone(&self.server), after_rejection };
        self.calls.join(callback, request, max_age)
    }

    /// Notes what the source has returned, if anything, and returns the current credentials.
    fn remember(&self, fetched: Option<Credentials>) -> Credentials {
        let mut state = self.state();
        state.credentials = fetched.or(state.credentials.take());
        state.credentials.clone().unwrap_or_default().or(&self.configured)
    }

    fn with_files_read(&self, credentials: Credentials, files: Files) -> Result<Secrets> {
        let certificates = self.certificates(files)?;
        let password_file = self.password_file.as_ref().filter(|_| credentials.password.is_none());
        let user = credentials.user.as_deref();
        let stored_password = password_file.and_then(|look_up| {
            // The file may have gone while its password is still valid.
            let previous = || self.state().tried.clone().filter(|tried| tried.user() == user);
            look_up(user).or_else(|| previous()?.stored_password)
        });
        Ok(Secrets { credentials, stored_password, certificates, obtained: Instant::now() })
    }

    fn certificates(&self, files: Files) -> Result<Arc<Certificates>> {
        let known = self.state().certificates.clone();
        let read = match known {
            Some(known) if files == Files::Cached || self.files.has_stream() => return Ok(known),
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

        let now = Instant::now();
        let tried = state.tried.clone();
        // The previous rotation may have ended unnoticed, because no connection was needed.
        let has_callback = self.source.as_ref().is_some_and(CredentialSource::is_callback);
        let is_same_rotation =
            |earlier: &Rejection| earlier.tried == tried || (has_callback && !earlier.was_idle);
        let ongoing = state.rejection.take().filter(is_same_rotation);
        let since = ongoing.as_ref().map_or(now, |earlier| earlier.since);

        let rejection =
            Rejection { since, last_login: now, was_idle: false, tried, error: error.clone() };
        let reported = state.rejection.insert(rejection).error();
        drop(state);

        if ongoing.is_none() {
            tracing::warn!(server = %self.server, %error, "a login failed after earlier ones worked");
        }
        reported
    }

    fn state(&self) -> MutexGuard<'_, LoginState> {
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
