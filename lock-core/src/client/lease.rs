//! A read-only handle to a held lock.

use std::fmt;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::host::Hosting;
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::holding::{Hold, HoldingTask};
use crate::loss::{AtRisk, Loss};
use crate::observe::HoldOutcome;
use crate::value::{FencingToken, LockKey, Metadata, OwnerFingerprint, OwnerToken};

/// A read-only handle to a held lock, which can query the lock but not release it.
///
/// **Checking the lease does not protect the write that follows**, because the process may be
/// paused in between for longer than the TTL. Send the [`FencingToken`] with the write and have the
/// resource verify it.
///
/// A `Lease` is cheap to clone. [`LockGuard`](crate::LockGuard) dereferences to one, and
/// [`Acquire::run`](crate::Acquire::run) passes one to the work.
///
/// # Examples
///
/// ```
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// # let locks = LockClient::new(MemoryProvider::new());
///
/// let guard = locks.lock("invoice/42").acquire().await?;
/// let lease = guard.lease();
/// lease.check(Duration::from_secs(1))?;
/// println!("writing {} with token {:?}", lease.key(), lease.fencing_token());
/// guard.release().await?;
/// assert!(!lease.is_held()); // a `Lease` does not keep the lock alive
/// # Ok(())
/// # }
/// ```
pub struct Lease {
    pub(super) hold: Arc<Hold>,
    /// How many failed renewals [`at_risk`](Self::at_risk) has reported to this clone.
    reported: AtomicU64,
}

impl Clone for Lease {
    fn clone(&self) -> Self {
        let reported = AtomicU64::new(self.reported.load(Ordering::Relaxed));
        Self { hold: Arc::clone(&self.hold), reported }
    }
}

impl Lease {
    pub(super) fn new(hold: Arc<Hold>) -> Self {
        Self { hold, reported: AtomicU64::new(0) }
    }

    /// Returns the lock's key.
    pub fn key(&self) -> &LockKey {
        self.hold.bound.claim.key()
    }

    /// Returns the token that identifies this acquisition. Treat it as a secret: anyone who has it
    /// can act as the holder.
    pub fn owner_token(&self) -> &OwnerToken {
        self.hold.bound.claim.owner_token()
    }

    /// Returns a hash of the owner token that is safe to display, log or send to the resource.
    pub fn owner(&self) -> OwnerFingerprint {
        self.owner_token().fingerprint()
    }

    /// Returns the grant's fencing token, or `None` if the provider does not support fencing.
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.hold.fencing
    }

    /// Returns the permit's *seat*: a slot number below the limit that no other live permit of the
    /// [semaphore](crate::LockClient::semaphore) has.
    ///
    /// The store assigns the lowest free number, so you can use it to pick one of several
    /// resources, such as a license, a port or a partition. Returns `None` for locks that are not
    /// permits.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.semaphore("gpus", 4).acquire().await?;
    /// println!("using GPU {}", guard.seat().expect("a permit has a seat"));
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn seat(&self) -> Option<u32> {
        self.hold.seat
    }

    /// Returns the metadata stored with the lock, which may be empty.
    ///
    /// Returns `None` for a [resumed](crate::Acquire::resume) lock, whose metadata is known only to
    /// the store.
    pub fn metadata(&self) -> Option<&Metadata> {
        (!self.hold.is_resumed()).then(|| self.hold.bound.claim.metadata())
    }

    /// Returns `true` if the lock is guaranteed to still be held (guarantee G1).
    ///
    /// This performs no I/O. It becomes `false` before the lease can expire on the backend, even if
    /// the machine was suspended.
    ///
    /// **The answer also decides whether a job counts as done.** Once any clone of a job's lease
    /// has reported a loss, here or through another method, the run is not recorded (guarantee J2).
    /// Check before each step, rather than after the last one.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("invoice/42").acquire().await?;
    /// for step in ["debit", "credit"] {
    ///     if !guard.is_held() {
    ///         break; // another holder may have taken over
    ///     }
    ///     println!("{step}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn is_held(&self) -> bool {
        !self.left().is_zero()
    }

    /// Checks that the lock is guaranteed to be held for at least another `min_left` (guarantee
    /// G1).
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the lock was lost or released, or if
    /// less than `min_left` remains. The message says which.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::{Duration, SystemTime};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("invoice/42").ttl(Duration::from_secs(30)).acquire().await?;
    /// guard.check(Duration::from_secs(5))?; // the write takes up to five seconds
    /// assert!(guard.check(Duration::from_secs(60)).unwrap_err().is_lost());
    /// # Ok(())
    /// # }
    /// ```
    pub fn check(&self, min_left: Duration) -> Result<()> {
        let left = self.left();
        if left.is_zero() || left < min_left {
            return Err(self.lost_error());
        }
        Ok(())
    }

    /// Returns the time that is left, for an answer to the application.
    fn left(&self) -> Duration {
        let left = self.hold.left();
        if left.is_zero() {
            self.hold.record_told();
        }
        left
    }

    /// Builds the error returned when the hold has ended or has too little time left.
    pub(crate) fn lost_error(&self) -> Error {
        self.hold.stop_if_due();
        self.hold.lost_error()
    }

    /// Like [`lost_error`](Self::lost_error), once the work has stopped and the loss is in the log.
    pub(super) async fn logged_error(&self) -> Error {
        let error = self.lost_error();
        self.hold.wait_for_log().await;
        error
    }

    /// Builds the error returned when the caller cancels the work.
    pub(super) fn cancelled_error(&self) -> Error {
        let error = Error::new(ErrorKind::Cancelled, "the caller cancelled the work");
        self.hold.bound.add_lock_context(error)
    }

    /// Returns the time, on the client's clock, until which the lock is guaranteed to be held.
    ///
    /// Each renewal updates it. Returns `None` once [`is_held`](Self::is_held) is `false`.
    pub fn held_until(&self) -> Option<Moment> {
        self.is_held().then(|| self.hold.deadline())
    }

    /// Returns the time, on the client's clock, at which the lock was acquired.
    ///
    /// The clock is read just before the request that acquires or resumes the lock is sent.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("invoice/42").acquire().await?;
    /// println!("held for {:?}", locks.clock().now().since(guard.held_since()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn held_since(&self) -> Moment {
        self.hold.since()
    }

    /// Returns [`held_since`](Self::held_since) as wall-clock time, for display.
    ///
    /// **Do not base decisions on this value.** The system clock can be wrong or jump backwards.
    pub fn acquired_at(&self) -> SystemTime {
        let held_for = self.hold.now().since(self.hold.since());
        SystemTime::now().checked_sub(held_for).unwrap_or(SystemTime::UNIX_EPOCH)
    }

    /// Returns [`held_until`](Self::held_until) as wall-clock time, for display.
    ///
    /// **Do not base decisions on this value.** The system clock can be wrong or jump backwards.
    /// Use [`check`](Self::check) or [`lost`](Self::lost) instead.
    pub fn expires_at(&self) -> Option<SystemTime> {
        let left = self.hold.left();
        if left.is_zero() { None } else { SystemTime::now().checked_add(left) }
    }

    /// Returns the TTL of the last grant or renewal that the backend confirmed.
    pub fn ttl(&self) -> Duration {
        self.hold.ttl().as_duration()
    }

    /// Asks the backend how much time is left on the lease.
    ///
    /// Returns `None` if this owner no longer holds the key or the backend does not report the
    /// time. It may also return `None` if the key has more holders than the backend lists
    /// ([`Occupancy::MOST_LISTED`](crate::Occupancy::MOST_LISTED)).
    ///
    /// # Errors
    ///
    /// See [`LockClient::inspect`](crate::LockClient::inspect).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, since it only reads.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::{Duration, SystemTime};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// let store = MemoryProvider::new();
    /// let locks = LockClient::new(store.clone());
    /// let guard = locks.lock("invoice/42").ttl(Duration::from_secs(30)).acquire().await?;
    /// assert!(guard.remaining().await? > Some(Duration::from_secs(25)));
    /// store.expire_now(guard.key());
    /// assert_eq!(guard.remaining().await?, None);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn remaining(&self) -> Result<Option<Duration>> {
        let occupancy = self.hold.bound.engine.inspect(self.key()).await?;
        let ours = occupancy.holders().iter().find(|holder| holder.owner() == self.owner());
        Ok(ours.and_then(|holder| holder.remaining()))
    }

    /// Waits until the lock is lost and returns the reason. Returns `None` if the guard is
    /// released, detached or forgotten first.
    ///
    /// If the lease is not renewed in time, this resolves one [stop
    /// margin](crate::ClientBuilder::stop_margin) *before* it can expire on the backend (guarantee
    /// G2). If the lock has already been lost, it resolves immediately.
    ///
    /// This does not wait for the warning about the loss to reach the log. Await
    /// [`drain`](crate::LockClient::drain) before the program exits.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Later calls return the same result.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::{Duration, SystemTime};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("invoice/42").no_renewal().acquire().await?;
    /// tokio::select! {
    ///     _ = tokio::time::sleep(Duration::from_secs(60)) => println!("the work is done"),
    ///     Some(loss) = guard.lost() => println!("stopped: {loss}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lost(&self) -> Option<Loss> {
        match self.hold.wait_for_end().await {
            HoldOutcome::Lost(loss) => {
                self.hold.record_told();
                Some(loss)
            }
            HoldOutcome::GivenBack | HoldOutcome::Detached | HoldOutcome::Forgotten => None,
        }
    }

    /// Waits until a renewal fails. Returns `None` once the lock is no longer held.
    ///
    /// After a failed renewal the lock is still held and renewals continue (guarantee G3), but it
    /// is a good time to stop accepting new work. Each failure is reported once, so the next call
    /// waits for another one. Failures that were followed by a successful renewal are not reported.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_memory as memory; }
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::{Duration, SystemTime};
    /// use leasehold::memory::{Fault, Faults, Verb};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let faults = Faults::new();
    /// let locks = LockClient::new(faults.around(MemoryProvider::new()));
    /// let guard = locks.lock("k").ttl(Duration::from_secs(1)).acquire().await?;
    /// faults.next(Verb::Renew, 1, Fault::unavailable());
    /// let risk = guard.at_risk().await.expect("a renewal failed");
    /// assert!(risk.cause.is_unavailable() && guard.is_held());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn at_risk(&self) -> Option<AtRisk> {
        let reported = self.reported.load(Ordering::Relaxed);
        let Some((risk, failures)) = self.hold.wait_for_risk(reported).await else {
            self.hold.record_told();
            return None;
        };
        self.reported.store(failures, Ordering::Relaxed);
        Some(risk)
    }

    /// Returns a token that is cancelled when the lock is lost, but not when it is released.
    ///
    /// Any clone of the token can cancel it, so pass a `child_token` to each of your tasks. The
    /// first call spawns a task on the current runtime, which runs for as long as the lock is held.
    ///
    /// If a loss cancels the token of a job's lease, the run is not recorded as done, whether or not
    /// the work has checked the token (guarantee J2).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::{Duration, SystemTime};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("invoice/42").no_renewal().acquire().await?;
    /// let stop = guard.cancellation_token().child_token();
    /// let worker = tokio::spawn(async move { stop.cancelled().await });
    /// worker.await.expect("it stops when the lock is lost");
    /// # Ok(())
    /// # }
    /// ```
    pub fn cancellation_token(&self) -> CancellationToken {
        self.hold.watch_for_loss()
    }

    /// Spawns a task that finishes under the lock even if the caller is dropped.
    ///
    /// Use it for a last step, such as recording that the work is done, which the next holder must
    /// not overtake. The lock stays held and renewed until the task ends:
    ///
    /// * If the work of [`run`](crate::Acquire::run) or of a recipe returns, even with an error,
    ///   the call waits for the task. A loss, a time limit or the end of the grace period cuts that
    ///   wait short, with the same result as if the work itself had still been running. The task's
    ///   output is ignored, so await the handle if it can fail. A panic during that wait is ignored
    ///   too, except that it fails the run of a job.
    /// * If that work is dropped or panics, or the guard is dropped, the lock is released in the
    ///   background after the task. [`drain`](crate::LockClient::drain) waits for both.
    ///
    /// **The task must therefore not wait for that release**, whether through [`lost`](Self::lost),
    /// `drain`, an acquisition of the same key, or a loop such as `while lease.is_held() { .. }`.
    /// The task would keep the lock and the lock would keep the task, so no other process could ever
    /// get it. The client logs a warning once tasks have postponed a release for a whole TTL.
    ///
    /// An explicit [`release`](crate::LockGuard::release) does not wait for the task.
    ///
    /// The task keeps running if the lock is lost. That also happens when the lock reaches its
    /// [`max_hold`](crate::Acquire::max_hold), or a job's run its `at_most`, so a long task should
    /// check [`is_held`](Self::is_held) between its steps. It must still end by itself.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # async fn send_invoice() {}
    /// # async fn mark_as_sent() {}
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let billing = locks.lock("invoice/42").run(async |lease| {
    ///     send_invoice().await;
    ///     lease.spawn(mark_as_sent()).await
    /// });
    /// billing.await?.expect("the task does not panic");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Start a task that runs for as long as the lock is held, such as a heartbeat, with
    /// `tokio::spawn` instead. It does not delay the release, and ends soon afterwards:
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # async fn send_heartbeat() {}
    /// # async fn import_orders() {}
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let import = locks.lock("import").run(async |lease| {
    ///     tokio::spawn(async move {
    ///         while lease.is_held() {
    ///             send_heartbeat().await;
    ///             tokio::time::sleep(Duration::from_secs(1)).await;
    ///         }
    ///     });
    ///     import_orders().await;
    /// });
    /// import.await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let holding = HoldingTask::new(&self.hold);
        let task = async move {
            let _holding = holding;
            task.await
        };
        if self.is_hosted() {
            tokio::spawn(Hosting::under(slice::from_ref(self)).run(task))
        } else {
            tokio::spawn(task)
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.hold.fmt(f)
    }
}
