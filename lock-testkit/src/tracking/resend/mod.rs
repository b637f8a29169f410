//! Resends a request whose connection turned out to be closed, by the same rules as the client.

mod provider;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use lock_core::backend::Effect;
use lock_core::{Error, Result};

use crate::base::failure::Cause;
pub(crate) use provider::Resending;

/// How many copies of a request the client sends at most.
const MAX_COPIES: u32 = 10;

/// The resends of one case.
#[derive(Debug, Default)]
pub(crate) struct Resends {
    count: AtomicUsize,
    strays: AtomicUsize,
    /// What explains the error of the latest request, if it had one.
    cause: Mutex<Option<Cause>>,
}

/// The response to the last copy of a request.
#[derive(Debug)]
pub(crate) struct Resent<T> {
    pub(crate) response: T,
    /// Whether an earlier copy may have taken effect.
    pub(crate) has_stray: bool,
}

impl Resends {
    /// Sends a request, and resends it while it fails with [`Error::is_disconnected`].
    pub(crate) async fn send<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl FnMut() -> F,
    ) -> Result<T> {
        Ok(self.send_in_detail(request).await?.response)
    }

    /// Like [`send`](Self::send), for a request whose response depends on its earlier copies.
    pub(crate) async fn send_in_detail<T, F: Future<Output = Result<T>>>(
        &self,
        mut request: impl FnMut() -> F,
    ) -> Result<Resent<T>> {
        let mut has_stray = false;
        let mut copies = 1;
        let outcome = loop {
            let error = match request().await {
                Ok(response) => break Ok(Resent { response, has_stray }),
                Err(error) => error,
            };

            if !error.is_disconnected() || copies == MAX_COPIES {
                break Err(if has_stray { error.with_effect(Effect::Unknown) } else { error });
            }
            if error.effect() != Effect::NotApplied {
                has_stray = true;
                self.strays.fetch_add(1, Ordering::Relaxed);
            }
            copies += 1;
            self.record();
        };

        *self.cause.lock().unwrap_or_else(PoisonError::into_inner) =
            outcome.as_ref().err().and_then(cause_of);
        outcome
    }

    /// Counts a request that the caller resends itself.
    pub(crate) fn record(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns how many of the copies that were replaced may have taken effect.
    pub(crate) fn strays(&self) -> usize {
        self.strays.load(Ordering::Relaxed)
    }

    /// Returns the likely cause if the latest request failed, and forgets it.
    pub(crate) fn take_cause(&self) -> Option<Cause> {
        self.cause.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

fn cause_of(error: &Error) -> Option<Cause> {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};

    if error.is_disconnected() {
        return Some(Cause::NoReconnect);
    }
    std::iter::successors(std::error::Error::source(error), |error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>().map(io::Error::kind))
        .any(|kind| {
            matches!(kind, BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
        })
        .then_some(Cause::ClosedConnection)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use lock_core::ErrorKind;

    use super::*;

    fn closed() -> Error {
        Error::new(ErrorKind::Unavailable, "closed").with_disconnected(true)
    }

    async fn play(responses: Vec<Result<()>>) -> (Result<Resent<()>>, usize) {
        let resends = Resends::default();
        let mut responses = responses.into_iter();
        (resends.send_in_detail(|| ready(responses.next().unwrap())).await, resends.count())
    }

    #[tokio::test]
    async fn resends_only_after_a_disconnect() {
        let (outcome, count) = play(vec![Err(closed().with_disconnected(false))]).await;
        assert!(outcome.is_err() && count == 0);
        let (outcome, count) = play(vec![Err(closed()), Ok(())]).await;
        assert!(outcome.unwrap().has_stray && count == 1);
        let (outcome, _) = play(vec![Err(closed().with_effect(Effect::NotApplied)), Ok(())]).await;
        assert!(!outcome.unwrap().has_stray);
    }

    #[tokio::test]
    async fn effect_stays_unknown_if_a_later_copy_is_not_applied() {
        let refused = closed().with_disconnected(false).with_effect(Effect::NotApplied);
        let (outcome, _) = play(vec![Err(closed()), Err(refused)]).await;
        assert_eq!(outcome.unwrap_err().effect(), Effect::Unknown);
    }
}
