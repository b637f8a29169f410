//! Recording completed work as a *marker*: a lock that is never released.
//!
//! A marker is an ordinary lock, so it works on every store. Each occurrence has a fixed key, which
//! makes differences between the replicas' clocks irrelevant.

use std::time::Duration;

use lock_core::__client::wait_for_undos;
use lock_core::backend::{Mode, Ttl};
use lock_core::observe::RecipeEvent;
use lock_core::{Acquire, Capability, Error, ErrorKind, Holder, LockClient, LockKey, Result};

/// The TTL of a probe, which matters only if the process dies before releasing it.
const PROBE_TTL: Duration = Duration::from_secs(5);

/// How long writing a marker waits for its key. Anything that holds the key for longer is not a
/// probe, but the same marker.
const WRITE_WAIT: Duration = Duration::from_secs(20);

/// The metadata of a marker, which distinguishes it from a lock that protects running work.
pub const REMEMBERED: &str = "remembered by lock-recipes";

/// How long a failing request for a marker is retried.
const RETRY_TIME: Duration = Duration::from_secs(60);

/// The record that one piece of work has succeeded.
#[derive(Clone, Debug)]
pub(crate) struct Marker {
    pub(crate) locks: LockClient,
    pub(crate) key: String,
    pub(crate) ttl: Duration,
    /// The job for which the first failure of a retried request is reported.
    pub(crate) job: Option<LockKey>,
}

impl Marker {
    /// Checks that the store can keep markers with this TTL and keys as long as this one.
    pub(crate) fn check(&self) -> Result<()> {
        self.locks.require([Capability::SharedLocks])?;
        self.locks.info().check_key(&LockKey::new(&self.key)?)?;
        check_ttl(&self.locks, self.ttl)
    }

    /// Returns whether the marker exists. The caller must hold the recipe's lock.
    ///
    /// This tries to acquire the key rather than inspecting it. In a quorum, a server that may have
    /// lost its markers still takes part in an inspection, but grants nothing.
    pub(crate) async fn exists(&self) -> Result<bool> {
        let probe = self.locks.lock(&*self.key).shared().ttl(PROBE_TTL).no_renewal().no_wait();
        match self.retry(Error::is_unavailable, || probe.clone().acquire()).await {
            Ok(guard) => {
                let _ = guard.release().await; // at worst, it expires
                Ok(false)
            }
            Err(error) if error.is_held_by_another() => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Like [`exists`](Self::exists), but tries a read first if the store's reads are current.
    ///
    /// A marker's writer keeps the recipe's lock until the write is confirmed, so a read that
    /// follows the next grant finds it. Unlike a probe, a read does not show that the store would
    /// accept a new key. A job needs to know that, whereas the lock of an idempotency key is new
    /// itself.
    pub(crate) async fn exists_by_reading(&self) -> Result<bool> {
        if self.locks.info().has_current_reads()
            && let Ok(found) = self.locks.inspect(&*self.key).await
        {
            let is_marker = |one: &Holder| one.mode() == Mode::Exclusive && !one.is_foreign();
            if found.holder().is_some_and(is_marker) {
                return Ok(true);
            }
            if found.is_free() && found.waiting().unwrap_or(0) == 0 {
                return Ok(false);
            }
        }

        // The read may have been denied, or have found foreign data, or a probe behind which the
        // marker's writer is waiting.
        self.exists().await
    }

    /// Returns `true` only if the marker exists. This needs no lock, whereas a stream of probes
    /// could keep the marker from being written.
    pub(crate) async fn is_visible(&self) -> bool {
        self.look().await.unwrap_or(false)
    }

    /// Like [`is_visible`](Self::is_visible), but tells a missing marker from an error.
    pub(crate) async fn look(&self) -> Result<bool> {
        let found = self.locks.inspect(&*self.key).await?;
        Ok(found.holder().is_some_and(|one| one.mode() == Mode::Exclusive))
    }

    /// Writes the marker of a success.
    pub(crate) async fn write(self) -> Result<()> {
        self.hold().await.map_err(|error| {
            let message = format!(
                "the work succeeded, but writing its marker `{}` failed, so it may run again",
                self.key
            );
            Error::new(error.kind(), message).with_source(error)
        })
    }

    /// Acquires the marker's key for good, unless the marker exists already.
    pub(crate) async fn hold(&self) -> Result<()> {
        let lock = as_marker(&self.locks, self.locks.lock(&*self.key));
        let lock = lock.ttl(self.ttl).no_renewal().wait_at_most(WRITE_WAIT);

        // The login worked before the work started, so a password is probably being rotated.
        let is_transient = |error: &Error| error.is_unavailable() || error.is_denied();
        let acquire = async || match lock.clone().acquire().await {
            // A wait also times out if it has only lost races, or met an earlier attempt of its own
            // that is about to be undone. A single attempt after that is definite.
            Err(error) if error.is_held_by_another() => {
                wait_for_undos(&self.locks, &LockKey::new(&self.key)?).await;
                lock.clone().no_wait().acquire().await
            }
            result => result,
        };

        let held = self.retry(is_transient, acquire).await.map(lock_core::LockGuard::forget);
        held.or_else(|error| if error.is_held_by_another() { Ok(()) } else { Err(error) })
    }

    /// Repeats a request for as long as it fails transiently, up to a minute.
    pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(
        &self,
        is_transient: fn(&Error) -> bool,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let clock = self.locks.clock();
        let end = clock.now().after(RETRY_TIME);
        let mut unreported = self.job.as_ref();
        loop {
            match request().await {
                Err(error) if is_transient(&error) && clock.now() < end => {
                    if let Some(job) = unreported.take() {
                        self.locks.report(job, RecipeEvent::Retrying(error));
                    }
                    clock.sleep_until(clock.now().after(Duration::from_millis(250))).await;
                }
                result => return result,
            }
        }
    }
}

/// Labels a lock with [`REMEMBERED`], if the store supports metadata.
pub(crate) fn as_marker(locks: &LockClient, lock: Acquire) -> Acquire {
    if locks.capabilities().has(Capability::Metadata) { lock.metadata(REMEMBERED) } else { lock }
}

/// Returns the longest TTL that the store supports.
pub(crate) fn max_ttl(locks: &LockClient) -> Duration {
    locks.info().ttls().end().as_duration()
}

/// Checks that the store supports a TTL.
pub(crate) fn check_ttl(locks: &LockClient, time: Duration) -> Result<()> {
    let ttl = Ttl::new(time)?;
    let max = max_ttl(locks);
    if ttl.as_duration() <= max {
        return locks.info().check_ttl(ttl);
    }
    let message = format!(
        "this needs a lease of {time:?}, but `{}` supports at most {max:?}; choose a shorter time \
         or another store (on `redlock://`, the limit is the option `settle`)",
        locks.info().name(),
    );
    Err(Error::new(ErrorKind::Unsupported, message))
}
