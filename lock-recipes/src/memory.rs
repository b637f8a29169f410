//! Remembers for a time that something is done, as a lock that nobody releases.

use std::future::Future;
use std::time::Duration;

use lock_core::backend::Ttl;
use lock_core::{Acquire, Capability, Error, ErrorKind, LockClient, LockKey, Result};

/// The ttl of a probe, which is released at once unless the process dies.
const PROBE: Duration = Duration::from_secs(5);

/// How long a new note waits for a free key. What has the key for longer is no probe, but a note.
const PATIENCE: Duration = Duration::from_secs(20);

/// What others see of a key that is locked in order to remember something. Nobody is at work under
/// it.
pub const REMEMBERED: &str = "remembered by lock-recipes";

/// How long a request is repeated while the store does not answer.
const OUTAGE: Duration = Duration::from_secs(60);

/// What a store remembers for a recipe.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    locks: LockClient,
    time: Duration,
}

impl Memory {
    /// Checks that the store can remember for this time. `longest` is the longest key of the
    /// recipe.
    pub(crate) fn new(locks: &LockClient, time: Duration, longest: &str) -> Result<Self> {
        locks.require([Capability::SharedLocks])?;
        locks.info().check_key(&LockKey::new(longest)?)?;
        check_time(locks, time)?;
        Ok(Self { locks: locks.clone(), time })
    }

    /// Returns whether the note is there.
    ///
    /// This is an attempt and no inspection. In a quorum, a server that may have forgotten its
    /// notes takes part in an inspection, but grants nothing.
    pub(crate) async fn has(&self, note: &str) -> Result<bool> {
        let probe = self.locks.lock(note).shared().ttl(PROBE).no_wait();
        match self.patiently(|| probe.clone().acquire()).await {
            Ok(guard) => {
                let _ = guard.release().await; // at the latest, it ends by its ttl
                Ok(false)
            }
            Err(error) if error.is_held_by_another() => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Leaves a note.
    ///
    /// The caller holds the lock of the recipe, so nobody else writes this note.
    pub(crate) async fn note(&self, note: &str) -> Result<()> {
        let lock = with_note(&self.locks, self.locks.lock(note));
        let lock = lock.ttl(self.time).wait_at_most(PATIENCE);
        match self.patiently(|| lock.clone().acquire()).await {
            Ok(guard) => guard.forget(),
            Err(error) if error.is_held_by_another() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Repeats a request while the store does not answer.
    async fn patiently<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let clock = self.locks.clock();
        let end = clock.now().after(OUTAGE);
        loop {
            match request().await {
                Err(error) if error.is_unavailable() && clock.now() < end => {
                    clock.sleep_until(clock.now().after(Duration::from_millis(250))).await;
                }
                answer => return answer,
            }
        }
    }
}

/// Adds [`REMEMBERED`], if the store keeps notes.
pub(crate) fn with_note(locks: &LockClient, lock: Acquire) -> Acquire {
    if locks.capabilities().has(Capability::Metadata) { lock.metadata(REMEMBERED) } else { lock }
}

/// Checks that a store keeps a lease for this time.
pub(crate) fn check_time(locks: &LockClient, time: Duration) -> Result<()> {
    let (ttl, most) = (Ttl::new(time)?, locks.info().ttls().end());
    if ttl <= *most {
        return locks.info().check_ttl(ttl);
    }
    let message = format!(
        "this needs a lease of {time:?}, but `{}` keeps one for {:?} at most; choose a shorter time, or another store \
         (for `redlock://`, the option `settle` is the limit)",
        locks.info().name(),
        most.as_duration(),
    );
    Err(Error::new(ErrorKind::Unsupported, message))
}
