//! Recipes: a job runs at most once per period, a service shuts down, and a program without `async`
//! takes a lock.
//!
//! This module has no code. The programs are complete, and compile as they are here.
//!
//! # Only one of N replicas
//!
//! **A lock alone does not make a job run only once.** If N replicas wait for the lock, the job
//! runs N times, one after the other. A replica that starts later finds the lock free, and runs the
//! job again. Choose what you need:
//!
//! | you want | use |
//! |---|---|
//! | a job that succeeds once per scheduled time, and is retried until then | `Job` of the crate `lock-recipes` |
//! | one active replica, and another that takes over | `Election` of the crate `lock-recipes` |
//! | a job at most once per period, where a missing run does less harm than a second one | [a lock that is kept until its ttl ends](#a-job-at-most-once-per-period) |
//!
//! ## A job at most once per period
//!
//! **If the replica crashes, the job of that period is not done.** It runs at most once under two
//! conditions:
//!
//! * The store loses no data.
//! * No call for a period comes later than one ttl after the first call.
//!
//! ```
//! use std::time::Duration;
//!
//! use lock_core::{LockClient, Result};
//!
//! async fn send_reminders(locks: &LockClient, day: &str) -> Result<()> {
//!     let two_days = Duration::from_secs(2 * 24 * 60 * 60);
//!     match locks.lock(format!("reminders/{day}")).ttl(two_days).try_acquire().await {
//!         Ok(guard) => guard.forget(), // not released: its ttl keeps the others away
//!         Err(error) if error.is_held_by_another() => return Ok(()), // another replica does it
//!         Err(error) => return Err(error),
//!     }
//!     // … send them …
//!     Ok(())
//! }
//! ```
//!
//! With `redlock://`, this ttl is too long: the option `settle` limits it, which is one minute by
//! default.
//!
//! # Shutting down
//!
//! **If a process ends without these steps, its keys stay locked until their ttl ends.**
//!
//! | step | how |
//! |---|---|
//! | stop waiting for locks, and stop the work of `run` | [`cancelled_by`](crate::Acquire::cancelled_by), with a [`grace`](crate::Acquire::grace) to let it finish |
//! | release the other locks | [`release`](crate::LockGuard::release); a dropped guard is released in the background |
//! | wait for the releases in the background | [`drain`](crate::LockClient::drain), with a time limit |
//!
//! ```
//! use std::time::Duration;
//!
//! use lock_core::{CancellationToken, LockClient, Result};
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
//! // The service gets the signal to stop:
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
//! Make a tokio runtime, keep it for as long as the program runs, and call the library through
//! [`block_on`](tokio::runtime::Runtime::block_on):
//!
//! ```
//! use lock_core::{LockClient, Result};
//! use tokio::runtime::Builder;
//!
//! fn main() -> Result<()> {
//!     let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
//!     let locks = LockClient::new(lock_memory::MemoryProvider::new());
//!
//!     let guard = runtime.block_on(locks.lock("report").auto_renew().acquire())?;
//!     // … work that blocks; the lease is renewed by the thread of the runtime …
//!     runtime.block_on(guard.release())
//! }
//! ```
//!
//! * **With [`new_current_thread`](tokio::runtime::Builder::new_current_thread), nothing runs between two
//!   calls of `block_on`.** So no lease is renewed, and the lock is lost when its ttl has passed.
//! * **Release the guard before the runtime ends.** A guard that is dropped later cannot reach the store. Its key
//!   stays locked until the client sends its next request on another runtime, or until the ttl ends.
//!
//! In async code, run work that blocks for long with
//! [`spawn_blocking`](tokio::task::spawn_blocking). Otherwise it may hold up the renewals, like all
//! other tasks of the runtime.
