//! `Pace`: whether the cases run in real time or in tokio's paused time.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::watchdog::Idle;
use crate::case::Case;

/// Sets how time passes while a case runs.
///
/// # Examples
///
/// ```
/// use lock_memory::MemoryProvider;
/// use lock_testkit::{Pace, Subject, cases, run};
///
/// let case = cases::all().remove(0);
/// run("mine", Pace::Paused, case, || async { Subject::new(MemoryProvider::new()) });
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// Real time, on a runtime with two threads.
    #[default]
    Real,
    /// The paused time of tokio, on one thread. When every task waits, time jumps to the next
    /// timer.
    ///
    /// For stores in this process whose time is a [`TokioClock`](lock_core::clock::TokioClock). The
    /// provider brings the same clock with
    /// [`with_clock`](lock_core::backend::ProviderInfo::with_clock). A case of another provider
    /// fails at once.
    Paused,
}

impl Pace {
    /// Returns the smallest unit of ttls and waits.
    pub(crate) const fn unit(self) -> Duration {
        match self {
            Self::Real => Duration::from_millis(500),
            Self::Paused => Duration::from_secs(10),
        }
    }

    /// Makes a runtime. In virtual time, it reports when its thread has nothing to do.
    pub(super) fn runtime(self, case: Case, idle: &Arc<Idle>) -> Runtime {
        let (sleeps, wakes) = (Arc::clone(idle), Arc::clone(idle));
        match self {
            Self::Real if case.needs_one_thread() => {
                Builder::new_current_thread().enable_all().build()
            }
            Self::Real => Builder::new_multi_thread().worker_threads(2).enable_all().build(),
            Self::Paused => Builder::new_current_thread()
                .enable_all()
                .start_paused(true)
                .on_thread_park(move || sleeps.set(true))
                .on_thread_unpark(move || wakes.set(false))
                .build(),
        }
        .expect("a tokio runtime")
    }
}
