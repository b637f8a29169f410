//! The choice between real time and tokio's paused time.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::watchdog::Idle;
use crate::case::Case;
use crate::failure::Panics;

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
    /// Tokio's paused time, on one thread. Whenever all tasks are idle, time jumps to the next
    /// timer.
    ///
    /// This requires an in-process store that runs on a
    /// [`TokioClock`](lock_core::clock::TokioClock), and a provider that supplies the same clock
    /// through [`with_clock`](lock_core::backend::ProviderInfo::with_clock). With any other
    /// provider, every case fails immediately.
    Paused,
}

impl Pace {
    /// Returns the default unit for TTLs and waits.
    pub(crate) const fn unit(self) -> Duration {
        match self {
            Self::Real => Duration::from_millis(500),
            Self::Paused => Duration::from_secs(10),
        }
    }

    /// Builds a runtime. In virtual time, it updates `idle` whenever its thread parks or unparks.
    pub(super) fn runtime(self, case: Case, idle: &Arc<Idle>, panics: Panics) -> Runtime {
        let parking = Arc::clone(idle);
        let unparking = Arc::clone(idle);

        match self {
            Self::Real if case.needs_one_thread() => {
                Builder::new_current_thread().enable_all().build()
            }
            Self::Real => Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .on_thread_start(move || panics.collect_on_this_thread())
                .build(),
            Self::Paused => Builder::new_current_thread()
                .enable_all()
                .start_paused(true)
                .on_thread_park(move || parking.record_park())
                .on_thread_unpark(move || unparking.record_unpark())
                .build(),
        }
        .expect("failed to build a tokio runtime")
    }
}
