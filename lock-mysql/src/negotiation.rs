//! Decides whether a connection uses TLS, when the URL leaves that to the server.
//!
//! A provider starts with TLS. The driver has to choose before it has seen the server's greeting,
//! and hangs up if that offers no TLS. A server blocks a host after `max_connect_errors` such
//! handshakes without a login in between. So after a fallback, a provider logs in without TLS and
//! asks the server before it tries again.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::{Error, Result};
use tokio::time::Instant;

use crate::error::{
    is_access_denied, is_full, is_hang_up, is_network_failure, is_refused_login, is_tls_unusable,
    lacks_tls, suggest_disabling_tls,
};
use crate::session::Session;

/// The most attempts for a provider's first connection: two handshakes, and the fallback.
pub(crate) const MAX_ATTEMPTS: u32 = 3;

/// How long to leave a server's TLS alone after it has failed. The server logs each failure.
const RETRY_TLS_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Transport {
    #[default]
    Tls,
    Plain,
}

/// What a provider has learned about its server's TLS.
#[derive(Default)]
pub(crate) struct Negotiation {
    state: Mutex<State>,
    /// Held while TLS is tried after a refusal, so that concurrent refusals share one handshake.
    retrying: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// What the next connection begins with.
    first: Transport,
    has_tls_worked: bool,
    /// When TLS last failed, unless the server has since said that it has none.
    tls_failed_at: Option<Instant>,
    has_tls_failed_since_login: bool,
    /// Whether the last fallback was because the server offered no TLS at all.
    lacks_tls: bool,
}

impl Negotiation {
    /// Returns what new connections use.
    pub(crate) fn transport(&self) -> Transport {
        self.state().first
    }

    /// Opens a connection, with as many calls of `attempt` as that takes.
    pub(crate) async fn open<F>(&self, attempt: impl Fn(Transport) -> F) -> Result<Session>
    where
        F: Future<Output = Result<Session>>,
    {
        let opened = match self.transport() {
            Transport::Tls => self.prefer_tls(attempt).await,
            Transport::Plain => match attempt(Transport::Plain).await {
                Ok(session) if self.should_upgrade(&session) => {
                    session.close();
                    // If the server still counts that session and is full, the next try skips it.
                    self.state().first = Transport::Tls;
                    self.prefer_tls(attempt).await
                }
                Ok(session) => Ok(session),
                Err(error) => self.retry_with_tls(&error, attempt).await.unwrap_or(Err(error)),
            },
        };

        let mut state = self.state();
        let has_no_tls = state.first == Transport::Plain && state.lacks_tls;
        let session = match opened {
            Err(error) if has_no_tls && (is_refused_login(&error) || is_full(&error)) => {
                return Err(suggest_disabling_tls(&error));
            }
            opened => opened?,
        };

        state.has_tls_failed_since_login = false;
        if session.offers_tls == Some(false) {
            state.tls_failed_at = None;
        }
        Ok(session)
    }

    /// Returns whether to replace a session in plain text. If the server would not say whether it
    /// has TLS, trying is harmless, because the login has reset its count of errors.
    fn should_upgrade(&self, session: &Session) -> bool {
        session.offers_tls != Some(false)
            && self.state().tls_failed_at.is_none_or(|time| time.elapsed() >= RETRY_TLS_AFTER)
    }

    async fn prefer_tls<F>(&self, attempt: impl Fn(Transport) -> F) -> Result<Session>
    where
        F: Future<Output = Result<Session>>,
    {
        match self.try_tls(&attempt).await {
            Some(opened) => opened,
            None => attempt(Transport::Plain).await,
        }
    }

    /// Tries TLS if the lack of it may explain `error`, but only once in a series of refusals.
    async fn retry_with_tls<F>(
        &self,
        error: &Error,
        attempt: impl Fn(Transport) -> F,
    ) -> Option<Result<Session>>
    where
        F: Future<Output = Result<Session>>,
    {
        // The server may be restarting with other settings.
        if is_network_failure(error) {
            self.state().has_tls_failed_since_login = false;
        }

        let _retrying = is_refused_login(error).then(|| self.retrying.try_lock())?.ok()?;
        if self.state().has_tls_failed_since_login {
            return None;
        }
        self.try_tls(attempt).await
    }

    /// Returns `None` if TLS does not work with the server.
    async fn try_tls<F>(&self, attempt: impl Fn(Transport) -> F) -> Option<Result<Session>>
    where
        F: Future<Output = Result<Session>>,
    {
        // Some servers hang up instead of rejecting a handshake, but so does a proxy that restarts.
        let may_be_rejection = |error: &_| is_hang_up(error) && !self.state().has_tls_worked;
        let mut opened = attempt(Transport::Tls).await;
        if opened.as_ref().is_err_and(may_be_rejection) {
            opened = attempt(Transport::Tls).await;
        }

        match &opened {
            Err(error) if is_tls_unusable(error) || may_be_rejection(error) => {
                self.fall_back(error);
                return None;
            }
            Err(error) if !is_access_denied(error) => {}
            // Even a refusal has come over TLS.
            _ => {
                let mut state = self.state();
                state.first = Transport::Tls;
                state.has_tls_worked = true;
            }
        }
        Some(opened)
    }

    fn fall_back(&self, error: &Error) {
        let mut state = self.state();
        let was_encrypted = state.has_tls_worked && state.first == Transport::Tls;
        state.first = Transport::Plain;
        state.tls_failed_at = Some(Instant::now());
        state.has_tls_failed_since_login = true;
        state.lacks_tls = lacks_tls(error);
        drop(state);

        if was_encrypted {
            tracing::warn!(%error, "TLS no longer works with the server; using plain text");
        } else {
            tracing::debug!(%error, "TLS does not work with the server");
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }
}
