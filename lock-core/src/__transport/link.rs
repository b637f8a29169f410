//! One connection that all requests share.

use std::fmt;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex};

use tokio::runtime::{self, Handle};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::silence::{Health, Probes};
use crate::__private::spawn;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::mutex::lock;

/// Nothing reports the end of a runtime, so the oldest connection is dropped beyond this number.
const MAX_RUNTIMES: usize = 256;

/// A connection that a [`Link`] manages.
pub trait Linked: Send + Sync + 'static {
    /// Returns how the connection is responding.
    fn health(&self) -> Health;

    /// Returns whether the connection has failed or been replaced.
    fn is_retired(&self) -> bool;

    /// Marks the connection as replaced. Its requests in flight continue.
    fn retire(&self);
}

/// Keeps one connection for each runtime, since a connection runs on the runtime that opened it.
///
/// Concurrent requests share one attempt to connect, which runs in a task and outlives them.
pub struct Link<C>(Mutex<Vec<Arc<LinkState<C>>>>);

type Opened<C> = Option<Result<Arc<C>>>;

struct LinkState<C> {
    runtime: runtime::Id,
    /// `None` while the connection is being opened.
    opened: watch::Sender<Opened<C>>,
    probes: Probes,
    task: Mutex<Option<AbortHandle>>,
    /// The retired connection that this one replaces, until it is open.
    previous: Mutex<Option<Arc<C>>>,
}

impl<C: Linked> Link<C> {
    /// Returns this runtime's connection, opening one if necessary. Must be called on a runtime.
    ///
    /// `open` is given the suspect connection that the new one may replace, if there is one.
    ///
    /// # Errors
    ///
    /// Returns the error from `open`.
    pub async fn get<F>(&self, open: impl Fn(Option<&C>) -> F) -> Result<Arc<C>>
    where
        F: Future<Output = Result<C>> + Send + 'static,
    {
        let (mut slot, mut current) = self.current(&open).await?;
        if current.health() == Health::Suspect {
            let probe = || LinkState::probe(&slot, Arc::clone(&current), open(Some(&current)));
            Box::pin(slot.probes.run(|| current.health(), probe)).await;
            (slot, current) = self.current(&open).await?;
        }
        if current.health() == Health::Silent {
            current.retire();
            drop(slot);
            let silent = current;
            (_, current) = self.current(&|_| open(Some(&silent))).await?;
        }
        Ok(current)
    }

    /// Returns this runtime's connection without waiting, even if it has been retired.
    pub fn latest(&self) -> Option<Arc<C>> {
        let runtime = Handle::current().id();
        lock(&self.0).iter().find(|slot| slot.runtime == runtime)?.latest()
    }

    async fn current<F>(
        &self,
        open: &impl Fn(Option<&C>) -> F,
    ) -> Result<(Arc<LinkState<C>>, Arc<C>)>
    where
        F: Future<Output = Result<C>> + Send + 'static,
    {
        let slot = self.slot(open);
        let mut opened = slot.opened.subscribe();
        let opened = opened.wait_for(Option::is_some).await.ok().and_then(|one| one.clone());
        Ok((slot, opened.unwrap_or_else(|| Err(interrupted()))?))
    }

    fn slot<F>(&self, open: &impl Fn(Option<&C>) -> F) -> Arc<LinkState<C>>
    where
        F: Future<Output = Result<C>> + Send + 'static,
    {
        let mut slots = lock(&self.0);
        let runtime = Handle::current().id();
        let previous = match slots.iter().find(|slot| slot.runtime == runtime) {
            Some(slot) if slot.is_usable() => return Arc::clone(slot),
            slot => Mutex::new(slot.and_then(|slot| slot.latest())),
        };

        slots.retain(|slot| slot.is_usable());
        if slots.len() >= MAX_RUNTIMES {
            slots.remove(0);
        }

        let slot = Arc::new(LinkState {
            runtime,
            opened: watch::Sender::default(),
            probes: Probes::default(),
            task: Mutex::new(None),
            previous,
        });

        // Connect in a task, so that connecting continues if the caller gives up.
        let opening = open(None);
        // Fails the slot if the task panics, or is dropped with its runtime.
        let ending = DropGuard::new(Arc::downgrade(&slot), |slot| {
            if let Some(slot) = slot.upgrade().filter(|slot| slot.opened.borrow().is_none()) {
                slot.opened.send_replace(Some(Err(interrupted())));
            }
        });
        let task = spawn(async move {
            let began = Instant::now();
            let opened = opening.await;
            if let Some(slot) = ending.upgrade() {
                slot.probes.record_opening(began.elapsed());
                lock(&slot.previous).take_if(|_| opened.is_ok());
                slot.opened.send_replace(Some(opened.map(Arc::new)));
            }
            drop(ending);
        });

        *lock(&slot.task) = Some(task.abort_handle());
        slots.push(Arc::clone(&slot));
        slot
    }
}

impl<C: Linked> LinkState<C> {
    fn is_usable(&self) -> bool {
        let opened = self.opened.borrow();
        opened.as_ref().is_none_or(|opened| opened.as_ref().is_ok_and(|one| !one.is_retired()))
    }

    fn latest(&self) -> Option<Arc<C>> {
        let opened = self.opened.borrow().clone().and_then(Result::ok);
        opened.or_else(|| lock(&self.previous).clone())
    }

    fn probe<F: Future<Output = Result<C>>>(
        slot: &Arc<Self>,
        suspect: Arc<C>,
        opening: F,
    ) -> impl Future<Output = bool> + use<C, F> {
        let slot = Arc::downgrade(slot);
        async move {
            let (Ok(new), Some(slot)) = (opening.await, slot.upgrade()) else { return false };
            if suspect.health() == Health::Responsive {
                return false;
            }
            slot.opened.send_replace(Some(Ok(Arc::new(new))));
            suspect.retire();
            true
        }
    }
}

impl<C> Drop for LinkState<C> {
    fn drop(&mut self) {
        lock(&self.task).iter().for_each(AbortHandle::abort);
    }
}

fn interrupted() -> Error {
    let error = Error::new(ErrorKind::Unavailable, "connecting was interrupted");
    error.with_effect(Effect::NotApplied).with_disconnected(true)
}

impl<C> Default for Link<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C> fmt::Debug for Link<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::super::Silence;
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[derive(Default)]
    struct Connection {
        number: u32,
        silence: Silence,
        is_retired: AtomicBool,
    }

    impl Linked for Connection {
        fn health(&self) -> Health {
            self.silence.health()
        }

        fn is_retired(&self) -> bool {
            self.is_retired.load(SeqCst)
        }

        fn retire(&self) {
            self.is_retired.store(true, SeqCst);
        }
    }

    #[derive(Default)]
    struct Client {
        link: Link<Connection>,
        opened: AtomicU32,
    }

    impl Client {
        /// Returns the connection. Opening one takes `millis`.
        async fn get(&self, millis: u32) -> Arc<Connection> {
            let open = |_: Option<&_>| {
                let number = self.opened.fetch_add(1, SeqCst);
                async move {
                    sleep(millis * MS).await;
                    Ok(Connection { number, ..Connection::default() })
                }
            };
            self.link.get(open).await.unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connecting_outlives_impatient_callers() {
        let client = Client::default();
        while timeout(100 * MS, client.get(1_000)).await.is_err() {}
        assert_eq!(client.opened.load(SeqCst), 1);
    }

    ///
    #[tokio::test(start_paused = true)]
    async fn connection_is_replaced_if_a_new_one_responds_first() {
        let client = Client::default();
        let first = client.get(1).await;
        let _hangs = first.silence.begin();
        sleep(300 * MS).await;
        assert_eq!(client.get(1).await.number, 1);
        assert!(first.is_retired());
    }

    /// Covers G6.
    #[tokio::test(start_paused = true)]
    async fn connection_is_kept_if_the_whole_link_is_slow() {
        let client = Client::default();
        let first = client.get(1).await;
        let slow = first.silence.begin();
        let began = Instant::now();
        sleep(2_000 * MS).await;
        assert_eq!(client.get(2_500).await.number, 0);
        assert!(began.elapsed() < 2_200 * MS, "the request hardly waited for the probe");
        slow.answered();
        sleep(5_000 * MS).await;
        assert_eq!(client.get(2_500).await.number, 0);
    }
}
