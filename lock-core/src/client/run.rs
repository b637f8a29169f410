//! Running work while a lock is held.

use std::future::ready;
use std::pin::{Pin, pin};
use std::slice;
use std::time::Duration;

use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::acquire::Acquire;
use super::guard::LockGuard;
use super::host::Hosting;
use super::lease::Lease;
use super::work::{release_after_work, run_work};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::loss::Loss;
use crate::observe::HoldOutcome;

impl Acquire {
    /// Gives the work passed to [`run`](Acquire::run) a grace period to clean up when it must stop.
    ///
    /// The work learns that it must stop from [`Lease::lost`], [`Lease::cancellation_token`] or the
    /// token passed to [`cancelled_by`](Acquire::cancelled_by), and is dropped when the grace
    /// period ends. By default there is no grace period.
    ///
    /// | reason to stop | grace period | result if the work finishes in time |
    /// |---|---|---|
    /// | the lease is about to expire, or [too many renewals failed](Acquire::max_renewal_failures) | `limit`, or until the lease may expire if that is sooner | [`ErrorKind::Lost`] |
    /// | the backend reports that this owner no longer holds the lock | none | [`ErrorKind::Lost`] |
    /// | the [maximum hold time](Acquire::max_hold) was reached | none | [`ErrorKind::Lost`] |
    /// | the token was cancelled | `limit`, during which renewals continue | the work's output |
    ///
    /// A lease that is about to expire has only its [stop
    /// margin](crate::ClientBuilder::stop_margin) left, which defaults to a tenth of the TTL and at
    /// most 5 seconds. To get a longer grace period in that case, increase the stop margin.
    ///
    /// Without a grace period, the work is dropped at its next await point, and only its
    /// destructors run after that.
    ///
    /// A cancelled `run` then waits for its release, so it returns after the grace period plus the
    /// time of that release. If the store is silent, that adds a [request
    /// timeout](crate::ClientBuilder::request_timeout), or two if a renewal is in flight.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// use leasehold::CancellationToken;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let shutdown = CancellationToken::new();
    /// let stop = shutdown.clone();
    /// let work = locks.lock("report").grace(Duration::from_secs(2)).cancelled_by(shutdown.clone());
    /// let work = work.run(async |lease| {
    ///     let lost = lease.cancellation_token();
    ///     let mut pages = 0;
    ///     while !lost.is_cancelled() && !stop.is_cancelled() {
    ///         tokio::time::sleep(Duration::from_millis(100)).await; // … write a page …
    ///         pages += 1;
    ///     }
    ///     pages // … after closing the file
    /// });
    /// # tokio::spawn(async move {
    /// #     tokio::time::sleep(Duration::from_secs(60)).await;
    /// #     shutdown.cancel(); // the service shuts down
    /// # });
    /// println!("{} pages", work.await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn grace(mut self, limit: Duration) -> Self {
        self.grace = limit;
        self
    }

    /// Acquires the lock, runs `work` while holding it, and then releases it.
    ///
    /// The lease is renewed while the work runs, unless [`no_renewal`](Acquire::no_renewal) is set.
    ///
    /// | if | then |
    /// |---|---|
    /// | the lock is lost | the work is dropped at its next await point, after its [`grace`](Acquire::grace) period |
    /// | the [token](Acquire::cancelled_by) is cancelled | the work is dropped in the same way, or never started, and the lock is released; after any tasks from [`Lease::spawn`], that happens in the background |
    /// | the work returns while tasks from [`Lease::spawn`] are running | they count as part of the work, so this call waits for them |
    /// | the work panics | the lock is released, and the panic propagates to the caller |
    /// | the release is not confirmed | the output is still returned, and the release is retried in the background; at worst the key expires with its TTL |
    ///
    /// **Tasks spawned by the work, including blocking tasks, keep running after it is dropped.**
    /// Have them send the fencing token with every write, so that the resource rejects them once a
    /// later holder has written.
    ///
    /// Work that blocks its thread cannot be stopped, and holds up other tasks, although the lease
    /// is still renewed. Use [`run_blocking`](Acquire::run_blocking) for it.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | any error from [`acquire`](Acquire::acquire) | the lock was not acquired, and the work never started |
    /// | [`ErrorKind::Cancelled`] | the work was stopped by the cancellation token |
    /// | [`ErrorKind::Lost`] | the lock was lost before the work finished, so another holder may have run concurrently |
    ///
    /// A loss is sometimes detected only on [release](super::LockGuard::release), in which case the
    /// work's output is discarded.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work and releases the lock in the background, after any tasks
    /// from [`Lease::spawn`] have ended.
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
    /// let total = locks
    ///     .lock("invoice/42")
    ///     .run(|lease| async move {
    ///         println!("writing with fencing token {:?}", lease.fencing_token());
    ///         42
    ///     })
    ///     .await?;
    /// assert_eq!(total, 42);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run<W, F>(self, work: W) -> Result<F::Output>
    where
        W: FnOnce(Lease) -> F,
        F: Future,
    {
        let grace = self.grace;
        let cancelled = self.cancelled.clone();
        let plan = self.plan()?;
        let span = tracing::debug_span!("run", key = %plan.key(), provider = %plan.provider());

        // Instrumenting copies the whole future, so skip it if the span is disabled.
        let guard = if span.is_none() {
            plan.acquire().await?
        } else {
            Box::pin(plan.acquire().instrument(span.clone())).await?
        };
        if !guard.is_hosted() {
            return run_under(guard, work, cancelled, grace).instrument(span).await;
        }
        let hosting = Hosting::under(slice::from_ref(&guard));
        hosting.run(run_under(guard, work, cancelled, grace).instrument(span)).await
    }

    /// Like [`run`](Acquire::run), for work that blocks its thread.
    ///
    /// The work runs on tokio's [blocking thread pool](tokio::task::spawn_blocking), so other tasks
    /// continue. Don't exhaust that pool, because the SQLite store needs it too.
    ///
    /// Blocking code cannot be interrupted, which has three consequences:
    ///
    /// * If the lock is lost, the work keeps running and this call waits for it. Check
    ///   [`Lease::is_held`] between steps, and send the fencing token with every write.
    /// * The [cancellation token](Acquire::cancelled_by) cancels only the wait for the lock.
    /// * The [`grace`](Acquire::grace) period has no effect.
    ///
    /// If the work returns, this call also waits for its tasks from [`Lease::spawn`]. If it panics,
    /// the lock is released and the panic propagates to the caller.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | any error from [`acquire`](Acquire::acquire) | the lock was not acquired, and the work never started |
    /// | [`ErrorKind::Cancelled`] | the runtime shut down before the work started |
    /// | [`ErrorKind::Lost`] | the lock was lost before the work finished, so another holder may have run concurrently |
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after the lock was acquired, the work still runs to completion. The
    /// lock stays held and renewed until then, and is released in the background.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # fn compress(_part: u32) {}
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// locks
    ///     .lock("archive")
    ///     .run_blocking(|lease| (0..10).take_while(|_| lease.is_held()).for_each(compress))
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run_blocking<W, T>(self, work: W) -> Result<T>
    where
        W: FnOnce(Lease) -> T + Send + 'static,
        T: Send + 'static,
    {
        let plan = self.plan()?;
        let span = tracing::debug_span!("run", key = %plan.key(), provider = %plan.provider());
        let guard = plan.acquire().instrument(span.clone()).await?;
        let lease = guard.lease();
        let work_span = span.clone();

        // The thread owns the guard, so that the lock outlives the work whatever the caller does.
        let task = tokio::task::spawn_blocking(move || {
            // The lock may have been lost while the work was waiting for a thread.
            let output = guard.is_held().then(|| work_span.in_scope(|| work(guard.lease())));
            (output.filter(|_| guard.is_held()), guard)
        });

        match task.await.map_err(JoinError::try_into_panic) {
            Ok((Some(output), guard)) => {
                // The work has returned, so this waits only for its tasks.
                run_work(slice::from_ref(&lease), Moment::NEVER, || ready(())).await?;
                release_after_work(guard).instrument(span).await.map(|()| output)
            }
            Ok((None, _guard)) => Err(lease.logged_error().await),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_)) => {
                let error = Error::new(ErrorKind::Cancelled, "the runtime is shutting down");
                Err(lease.hold.bound.add_lock_context(error))
            }
        }
    }
}

impl LockGuard {
    /// Runs `work` under this lock, and then releases it.
    ///
    /// This is [`Acquire::run`] for a lock that you already hold, such as one that you have
    /// [redeemed](crate::LockClient::redeem). The lease is renewed while the work runs, and the work
    /// is dropped as soon as the lock is lost. There is no grace period or cancellation token, even
    /// if the acquisition had one.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::Lost`] if the lock was lost before the work finished. If that had
    /// already happened, the work is not started.
    ///
    /// # Cancel safety
    ///
    /// See [`Acquire::run`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// async fn start_import(locks: &leasehold::LockClient) -> leasehold::Result<()> {
    ///     let guard = locks.lock("import").try_acquire().await?; // fails if one is running
    ///     tokio::spawn(guard.run(async |_lease| println!("importing")));
    ///     Ok(())
    /// }
    /// ```
    pub async fn run<W, F>(self, work: W) -> Result<F::Output>
    where
        W: FnOnce(Lease) -> F,
        F: Future,
    {
        self.hold.stop_if_due();
        if !self.is_held() {
            return Err(self.logged_error().await);
        }
        self.auto_renew();
        let provider = self.hold.bound.engine.provider.info().name();
        let span = tracing::debug_span!("run", key = %self.key(), %provider);
        if !self.is_hosted() {
            return run_under(self, work, None, Duration::ZERO).instrument(span).await;
        }
        let hosting = Hosting::under(slice::from_ref(&self));
        hosting.run(run_under(self, work, None, Duration::ZERO).instrument(span)).await
    }
}

/// Runs the work until it finishes or must stop, and releases the lock.
async fn run_under<W, F>(
    guard: LockGuard,
    work: W,
    cancelled: Option<CancellationToken>,
    grace: Duration,
) -> Result<F::Output>
where
    W: FnOnce(Lease) -> F,
    F: Future,
{
    let lease = guard.lease();
    // The grant may have arrived together with the cancellation.
    let stopped = match cancelled {
        Some(token) if token.is_cancelled() => None,
        // Pinned here, so that the functions below add nothing to the depth of the caller's future.
        _ => run_until_stopped(pin!(work(lease.clone())), &lease, cancelled, grace).await,
    };
    let Some(output) = stopped else {
        if !lease.is_held() {
            return Err(lease.logged_error().await);
        }
        // Await the release, because the process may be about to exit.
        release_after_work(guard).await?;
        return Err(lease.cancelled_error());
    };
    release_after_work(guard).await.map(|()| output)
}

/// Polls the work until it finishes, or until it must stop and its grace period has elapsed.
/// Returns the output only if the lock was still held when the work finished.
async fn run_until_stopped<F: Future>(
    work: Pin<&mut F>,
    lease: &Lease,
    cancelled: Option<CancellationToken>,
    grace: Duration,
) -> Option<F::Output> {
    let mut work = pin!(run_work(slice::from_ref(lease), Moment::NEVER, || work));
    // Unlike `Lease::lost`, the hold does not take this wait for the application's.
    let hold = &lease.hold;
    let clock = &lease.hold.bound.engine.clock;

    // The grace period starts with the loss or the cancellation, whichever comes first.
    let (ended, limit) = tokio::select! {
        biased;
        // Work that never yields can outlive its lease, so check the clock.
        output = &mut work => return output.ok().filter(|_| lease.is_held()),
        ended = hold.wait_for_end() => (ended, clock.now().after(grace)),
        () = wait_for_cancellation(cancelled) => {
            let limit = clock.now().after(grace);
            tokio::select! {
                biased;
                output = &mut work => return output.ok().filter(|_| lease.is_held()),
                ended = hold.wait_for_end() => (ended, limit),
                () = clock.sleep_until(limit) => return None,
            }
        }
    };

    // Let the work finish until the lease's deadline, unless the key is known to be gone already.
    if !matches!(ended, HoldOutcome::Lost(Loss::NotYours)) {
        tokio::select! {
            biased;
            () = clock.sleep_until(limit.min(hold.deadline())) => {}
            _ = work => {}
        }
    }
    None
}

async fn wait_for_cancellation(token: Option<CancellationToken>) {
    match token {
        Some(token) => token.cancelled_owned().await,
        None => std::future::pending().await,
    }
}
