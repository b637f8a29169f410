//! Lets a simulation pause or kill a client's calls, in whichever task they run. It is not public
//! API.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use super::lease::Lease;
use super::lock_client::LockClient;
use crate::engine::Engine;
use crate::observe::host::Host;

/// The simulated process to which a future belongs, if any, and the locks whose work it is.
#[derive(Debug, Default)]
pub struct Hosting {
    host: Option<Arc<dyn Host>>,
    holds: Vec<u64>,
}

impl Hosting {
    /// For a call of this client.
    pub fn of(locks: &LockClient) -> Self {
        Self::on(&locks.engine)
    }

    /// For the work under these leases.
    pub fn under(leases: &[Lease]) -> Self {
        let Some(hosted) = leases.iter().find(|lease| lease.is_hosted()) else {
            return Self::default();
        };
        let holds = leases.iter().map(|lease| lease.hold.bound.id).collect();
        Self { holds, ..Self::on(&hosted.hold.bound.engine) }
    }

    /// Tells the simulated process, if any, that a recipe is about to call its work.
    pub fn announce_work(lease: &Lease) {
        if let Some(host) = lease.hold.bound.engine.reporter.host() {
            host.on_work(lease.owner());
        }
    }

    pub(super) fn on(engine: &Engine) -> Self {
        Self { host: engine.reporter.host().cloned(), holds: Vec::new() }
    }

    /// Boxes a future, and polls it only while the process is running. Once that has died, the
    /// future is dropped and this never returns, so that the calling task cannot carry on.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let mut alive = Some(Box::pin(work));
        poll_fn(move |context| {
            let Some(work) = &mut alive else { return Poll::Pending };
            let Some(host) = &self.host else { return work.as_mut().poll(context) };

            let mut output = Poll::Pending;
            if !host.step(&self.holds, context, &mut |context| output = work.as_mut().poll(context))
            {
                alive = None;
            }
            output
        })
    }
}

impl Lease {
    /// Returns whether the lock is held in a simulated process. Other locks need no [`Hosting`].
    #[inline]
    pub(super) fn is_hosted(&self) -> bool {
        self.hold.bound.engine.reporter.host().is_some()
    }
}
