//! The choice between real time and tokio's paused time.

use std::time::Duration;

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
}
