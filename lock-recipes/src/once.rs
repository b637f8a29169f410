//! Work that is done once for each key.

use std::future::Future;
use std::time::Duration;

use lock_core::{Error, ErrorKind, Lease, LockClient, Result};

use crate::markers::Marker;
use crate::outcome::{Finished, Run, Skipped, Success};

/// Does work once for each key, such as the id of a payment: an idempotency key.
///
/// **If the process dies after the work and before the store remembers it, the work is done
/// again.** Make its writes refuse a second time, or give them the fencing token.
///
/// It needs [`Capability::SharedLocks`](lock_core::Capability::SharedLocks).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use lock_core::{Error, LockClient};
/// use lock_memory::MemoryProvider;
/// use lock_recipes::{Once, Run, Skipped};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let payments = Once::new(&locks, "payment", Duration::from_secs(24 * 60 * 60))?; // at start-up
///
/// for _ in 0..2 {
///     let paid = payments.run("7f3a", async |_| Ok::<_, Error>("receipt 12")).await?;
///     match paid {
///         Run::Done(receipt) => println!("{receipt}"),
///         Run::Skipped(Skipped::DoneAlready) => println!("paid before"),
///         Run::Skipped(why) => println!("try again later: {why:?}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Once {
    locks: LockClient,
    name: String,
    remember: Duration,
}

impl Once {
    /// Describes a kind of work, each of which is remembered for a time after it was done.
    ///
    /// # Errors
    ///
    /// Those for which no work could be remembered: the store lacks a capability, or keeps no lease
    /// for so long.
    pub fn new(locks: &LockClient, name: impl Into<String>, remember: Duration) -> Result<Self> {
        let once = Self { locks: locks.clone(), name: name.into(), remember };
        once.marker("1").check()?;
        Ok(once)
    }

    fn marker(&self, key: &str) -> Marker {
        let key = format!("{}/done/{key}", self.name);
        Marker { locks: self.locks.clone(), key, ttl: self.remember }
    }

    /// Does the work for this key, unless it was done before or is being done.
    ///
    /// Work that returns an error was not done, so the next call does it.
    ///
    /// # Errors
    ///
    /// Returns the work's error, any error from [`Acquire::run`](lock_core::Acquire::run), or
    /// [`ErrorKind::Invalid`] if the key is empty.
    ///
    /// Also fails if the work succeeded but could not be recorded, or outlived the lock. Use
    /// [`run_detailed`](Self::run_detailed) to get its output in those cases.
    ///
    /// # Cancel safety
    ///
    /// **Dropping the future drops unfinished work, and the next call runs it again.** Web
    /// frameworks drop a handler when its client disconnects, so call this from a spawned task
    /// there. Work that has already succeeded is still recorded.
    pub async fn run<T, E, W, F>(&self, key: impl AsRef<str>, work: W) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        Ok(self.run_detailed(key, work).await?.checked()?)
    }

    /// Like [`run`](Self::run), but always returns the output of work that succeeded.
    ///
    /// Recording a success is retried for a minute, even if the lock is lost in the meantime.
    /// [`Finished`] says whether it worked.
    ///
    /// # Errors
    ///
    /// Fails only if the work failed, was interrupted or never started.
    ///
    /// # Cancel safety
    ///
    /// See [`run`](Self::run).
    pub async fn run_detailed<T, E, W, F>(
        &self,
        key: impl AsRef<str>,
        work: W,
    ) -> Result<Run<Finished<T>>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let key = key.as_ref();
        if key.is_empty() {
            let message = "the idempotency key is empty; each request needs a unique one";
            return Err(Error::new(ErrorKind::Invalid, message).into());
        }
        let (marker, mut success) = (self.marker(key), Success::none());
        // Keys come from clients, so the `run` keeps one from colliding with another's marker.
        let lock = self.locks.lock(format!("{}/run/{key}", self.name)).no_wait();
        let running = lock.run(async |lease| {
            if marker.exists().await? {
                return Ok(Some(Skipped::DoneAlready));
            }
            let output = work(lease.clone()).await?;
            success.record(output, lease, Some(marker.clone())).await;
            Ok(None)
        });
        let run = running.await;
        // The lock may be held by another repeat that is only checking the marker.
        if run.as_ref().is_err_and(Error::is_held_by_another) && marker.is_visible().await {
            return Ok(Run::Skipped(Skipped::DoneAlready));
        }
        success.conclude(run).await
    }
}
