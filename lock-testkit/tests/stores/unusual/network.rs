//! A simulated network between a provider and its store.

use std::future::{Ready, ready};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, LockKey, Result};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Quirk;

#[derive(Clone, Debug)]
pub(super) struct Network {
    one_way: Duration,
    state: watch::Sender<State>,
    max_idle: Option<Duration>,
    closes_after_request: bool,
    last_used: Arc<Mutex<Instant>>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) cuts: u64,
    pub(super) muted: bool,
    pub(super) down: bool,
    pub(super) denied: bool,
    pub(super) stalled: Option<LockKey>,
}

impl Network {
    pub(super) fn new(quirks: &[Quirk]) -> Self {
        let round_trips = quirks.iter().filter_map(|quirk| match quirk {
            Quirk::Slow(round_trip) => Some(*round_trip),
            _ => None,
        });
        let max_idle = quirks.iter().find_map(|quirk| match quirk {
            Quirk::ClosesIdle(after) => Some(*after),
            _ => None,
        });
        Self {
            one_way: round_trips.sum::<Duration>() / 2,
            state: watch::Sender::default(),
            max_idle,
            closes_after_request: quirks.contains(&Quirk::ClosesAfterRequest),
            last_used: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// Changes the state, and returns a future for use as a hook.
    pub(super) fn change<F: FnOnce(&mut State)>(&self, change: F) -> Ready<()> {
        self.state.send_modify(change);
        ready(())
    }

    pub(super) fn is_stalled(&self, key: &LockKey) -> bool {
        self.state.borrow().stalled.as_ref() == Some(key)
    }

    /// Carries a request to the store, and its response back.
    pub(super) async fn send<T>(
        &self,
        key: Option<&LockKey>,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let cuts = match &*self.state.borrow() {
            State { down: true, .. } => {
                return Err(
                    broken(io::ErrorKind::ConnectionRefused).with_effect(Effect::NotApplied)
                );
            }
            State { denied: true, .. } => return Err(Error::new(ErrorKind::Denied, "no access")),
            state => state.cuts,
        };
        let idle =
            std::mem::replace(&mut *self.last_used.lock().unwrap(), Instant::now()).elapsed();
        let is_closed = self.max_idle.is_some_and(|max| idle >= max);
        let closed = || broken(io::ErrorKind::UnexpectedEof).with_disconnected(true);
        if is_closed && !self.closes_after_request {
            return Err(closed());
        }
        let round_trip = async {
            self.travel().await;
            self.until(|state| !state.muted && (key.is_none() || state.stalled.as_ref() != key))
                .await;
            let response = request.await;
            self.travel().await;
            if is_closed { Err(closed()) } else { response }
        };
        tokio::select! {
            biased;
            response = round_trip => response,
            () = self.until(|state| state.cuts != cuts) => {
                Err(broken(io::ErrorKind::ConnectionReset).with_effect(Effect::Unknown))
            }
        }
    }

    async fn travel(&self) {
        if !self.one_way.is_zero() {
            tokio::time::sleep(self.one_way).await;
        }
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        if !condition(&self.state.borrow()) {
            self.state.subscribe().wait_for(condition).await.unwrap();
        }
    }
}

fn broken(kind: io::ErrorKind) -> Error {
    Error::new(ErrorKind::Unavailable, "the connection failed").with_source(io::Error::from(kind))
}
