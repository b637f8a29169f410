//! Common patterns: running a job at most once per period, shutting down cleanly, and taking locks
//! from synchronous code.
//!
//! This module contains only documentation, and its examples are complete and compile as shown. The
//! types for jobs, elections and idempotency keys are in `leasehold::recipes`, which is the crate
//! `lock-recipes`.
//!
//! # Only one of N replicas
//!
//! **A lock alone does not make a job run only once.** If N replicas wait for the lock, the job
//! runs N times in sequence, and a replica that starts late finds the lock free and runs it yet
//! again. Pick the pattern that fits:
//!
//! | you want | use |
//! |---|---|
//! | a job that succeeds once per scheduled time, with catch-up and retries | `Job` from `lock-recipes` |
//! | one active replica with automatic failover | `Election` from `lock-recipes` |
//! | a job at most once per period, where a missed run is better than a duplicate | [a lock kept until its TTL expires](#a-job-at-most-once-per-period) |
//!
//! ## A job at most once per period
//!
//! **If the replica crashes, that period's job is skipped.** The job runs at most once as long as:
//!
//! * the store loses no data, and
//! * every call for a period comes within one TTL of the first.
//!
//! ```
//! # use lock_core as leasehold;
//! use std::time::Duration;
//!
//! use leasehold::{LockClient, Result};
//!
//! async fn send_reminders(locks: &LockClient, day: &str) -> Result<()> {
//!     let two_days = Duration::from_secs(2 * 24 * 60 * 60);
//!     match locks.lock(format!("reminders/{day}")).ttl(two_days).try_acquire().await {
//!         Ok(guard) => guard.forget(), // the TTL keeps the other replicas out
//!         Err(error) if error.is_held_by_another() => return Ok(()), // another replica does it
//!         Err(error) => return Err(error),
//!     }
//!     // … send them …
//!     Ok(())
//! }
//! ```
//!
//! With `redlock://`, the TTL is capped by the `settle` option. Its default of one minute is too
//! short for this example.
//!
//! # Shutting down
//!
//! **If a process exits without these steps, its keys stay locked until their TTLs expire.**
//!
//! | step | how |
//! |---|---|
//! | stop waiting for locks, and stop work started with `run` | [`cancelled_by`](crate::Acquire::cancelled_by), with a [`grace`](crate::Acquire::grace) period to let it finish |
//! | release the other locks | [`release`](crate::LockGuard::release); a dropped guard is released in the background |
//! | wait for background releases | [`drain`](crate::LockClient::drain), with a timeout |
//!
//! ```
//! # use lock_core as leasehold;
//! use std::time::Duration;
//!
//! use leasehold::{CancellationToken, LockClient, Result};
//! # use lock_memory::MemoryProvider;
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<()> {
//! # let locks = LockClient::new(MemoryProvider::new());
//!
//! let shutdown = CancellationToken::new();
//! let report = locks.lock("report").grace(Duration::from_secs(5)).cancelled_by(shutdown.clone());
//! let working = tokio::spawn(report.run(async |lease| {
//!     let stop = lease.cancellation_token();
//!     // … work until `stop` or `shutdown` is cancelled …
//! #   stop.cancelled().await;
//! }));
//! let guard = locks.lock("upload/7").acquire().await?;
//!
//! // On a shutdown signal:
//! # tokio::task::yield_now().await;
//! shutdown.cancel();
//! guard.release().await?;
//! let stopped = working.await.expect("the work does not panic");
//! # assert!(stopped.is_err_and(|error| error.is_cancelled()));
//! let all_released = tokio::time::timeout(Duration::from_secs(5), locks.drain()).await;
//! # assert!(all_released.is_ok());
//! # Ok(())
//! # }
//! ```
//!
//! # Programs without `async`
//!
//! Create a tokio runtime, keep it alive for the life of the program, and call the library through
//! [`block_on`](tokio::runtime::Runtime::block_on):
//!
//! ```
//! # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
//! use leasehold::{LockClient, Result};
//! use tokio::runtime::Builder;
//!
//! fn main() -> Result<()> {
//!     let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
//!     let locks = LockClient::new(leasehold::memory::MemoryProvider::new());
//!
//!     let guard = runtime.block_on(locks.lock("report").acquire())?;
//!     // … blocking work, while the runtime's worker thread renews the lease …
//!     runtime.block_on(guard.release())
//! }
//! ```
//!
//! * **With [`new_current_thread`](tokio::runtime::Builder::new_current_thread), nothing runs
//!   between calls to `block_on`**, so leases are not renewed and the lock is lost when its TTL
//!   expires.
//! * **Release the guard before the runtime shuts down.** A guard dropped after that cannot reach
//!   the store, so its key stays locked until the client sends a request on another runtime or the
//!   TTL expires.
//!
//! In async code, use [`run_blocking`](crate::Acquire::run_blocking) for blocking work. Otherwise
//! it can delay renewals, like any other task on the runtime.
