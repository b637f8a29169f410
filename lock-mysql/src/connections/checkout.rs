//! A connection while one request uses it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use lock_core::__transport::SessionSlot;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::{Connections, IDLE_POLL, MAX_LATENCY_TO_PREPARE, POOL_TIMEOUT, SERVER_TIMEOUT};
use crate::error::{is_broken, is_read_only, translate};
use crate::session::Session;

/// Whether a connection is known to have just been opened.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Age {
    Fresh,
    /// The connection may predate a switchover.
    Reused,
}

/// A session in use. Dropping it returns the connection if it is clean, and closes it otherwise.
pub(super) struct Checkout {
    connections: Arc<Connections>,
    session: Option<Session>,
    is_dedicated: bool,
    age: Age,
    /// A renewal does not pass its connection to another, because its own write may come next.
    pub(super) is_renewing: bool,
    busy: SessionSlot,
}

impl Checkout {
    pub(super) fn new(
        connections: &Arc<Connections>,
        session: Session,
        busy: SessionSlot,
        age: Age,
    ) -> Self {
        let is_dedicated = !session.is_borrowed();
        connections.dedicated_in_use.fetch_add(is_dedicated.into(), Ordering::SeqCst);
        Self {
            connections: Arc::clone(connections),
            session: Some(session),
            is_dedicated,
            age,
            is_renewing: false,
            busy,
        }
    }

    pub(super) async fn run<T>(
        mut self,
        work: impl FnOnce(&mut Session) -> BoxFuture<'_, mysql_async::Result<T>>,
    ) -> Result<T> {
        let Some(session) = &mut self.session else { unreachable!("taken only when discarded") };
        let connections = Arc::clone(&self.connections);
        session.may_prepare = connections.latency() < MAX_LATENCY_TO_PREPARE;

        let waiting = connections.silence.begin();
        let outcome = work(session).await;
        if !outcome.as_ref().is_err_and(is_broken) {
            waiting.answered();
        }

        match outcome {
            Ok(_) if session.is_clean() && session.autocommits() == Some(false) => {
                let message = "a connection has an open transaction or `autocommit` off, so \
                               nothing would be committed; check the driver's `init` and `setup`";
                // If `autocommit` is off globally, MySQL reports it as on until a statement opens a
                // transaction. A borrowed connection can then be replaced with a dedicated one.
                let error = if session.is_borrowed() {
                    Error::new(ErrorKind::Unavailable, message).with_disconnected(true)
                } else {
                    Error::misconfigured(message)
                };
                self.discard();
                Err(error.with_effect(Effect::Unknown))
            }
            Ok(output) => {
                self.linger_if_slow();
                Ok(output)
            }
            Err(error) if is_broken(&error) => {
                self.discard();
                // The client resends after a disconnect, and may then reach the new primary.
                let should_resend = self.age == Age::Reused && is_read_only(&error);
                let error = translate(error);
                Err(if should_resend { error.with_disconnected(true) } else { error })
            }
            Err(error) => Err(self.after_error(translate(error)).await),
        }
    }

    /// Keeps a renewal's borrowed connection until its next request has joined the queue. The pool
    /// would reset the connection first, which doubles the round trips.
    fn linger_if_slow(mut self) {
        if self.is_renewing && !self.is_dedicated && self.connections.latency() >= POOL_TIMEOUT {
            self.is_renewing = false;
            tokio::spawn(async move {
                sleep(IDLE_POLL).await;
                drop(self);
            });
        }
    }

    /// Replaces the connections after a denial, if the credentials have changed.
    async fn after_error(&mut self, error: Error) -> Error {
        let used = self.session.as_ref().and_then(|session| session.secrets.clone());
        let (Some(dialer), Some(used), true) =
            (self.connections.dialer.get(), used, error.is_denied())
        else {
            return error;
        };
        let error = Box::pin(dialer.login.after_denial(&used, error)).await;
        if error.is_disconnected() {
            self.discard();
        }
        error
    }

    fn discard(&mut self) {
        self.session.take().into_iter().for_each(Session::close);
        self.connections.distrust_idle();
    }

    /// Passes a clean connection to the oldest waiting renewal, if that began `before` this time.
    /// Returns whether there was one.
    pub(super) fn pass_to_renewal(&mut self, before: Option<Instant>) -> bool {
        let Ok(runtime) = Handle::try_current() else { return false };
        let Some(session) = self.session.take_if(|session| session.is_clean()) else {
            return false;
        };
        let renewals = &self.connections.renewals;
        let Some((renewal, busy)) = renewals.next(runtime.id(), before, &self.busy, SERVER_TIMEOUT)
        else {
            self.session = Some(session);
            return false;
        };
        // If the renewal has just left, dropping the checkout passes it on again.
        drop(renewal.send(Self::new(&self.connections, session, busy, Age::Reused)));
        true
    }

    fn put_back(&mut self) {
        if !self.is_renewing && self.pass_to_renewal(None) {
            return;
        }

        match (self.session.take(), Handle::try_current()) {
            (None, _) => {}
            (Some(session), Ok(runtime)) if session.is_clean() => {
                if session.is_borrowed() {
                    return; // the pool resets it as usual
                }
                let mut state = self.connections.state();
                state.idle.push((runtime.id(), session));
                if state.idle.len() > self.connections.config.connections {
                    state.idle.remove(0).1.close();
                }
            }
            (Some(session), _) => session.close(),
        }
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        self.put_back();
        self.connections.dedicated_in_use.fetch_sub(self.is_dedicated.into(), Ordering::SeqCst);
    }
}
