//! Idempotency keys: running work once per key.

mod header;
mod record;
mod reply;
mod request;
mod responses;

use std::slice;
use std::time::Duration;

use lock_core::__client::{Hosting, run_work};
use lock_core::clock::Moment;
use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{Acquire, Error, ErrorKind, Lease, LockClient, LockKey, Result};

pub use self::reply::{Rejection, Reply};
pub use self::request::OnceRequest;
pub use self::responses::Responses;
use crate::markers::Marker;
use crate::outcome::{Finished, Run, Skipped, Success};

/// Runs work once per idempotency key, such as the ID of a payment or a message.
///
/// `Once` records only that the work succeeded. To return the first response to a client that
/// retries, as a web service should, use [`with_responses`](Self::with_responses).
///
/// **If the process dies after the work but before recording it, the work runs again.** Make its
/// writes idempotent, for example with a unique constraint on the key.
///
/// The store must support [`Capability::SharedLocks`](lock_core::Capability::SharedLocks).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use leasehold::memory::MemoryProvider;
/// use leasehold::recipes::{Once, Run, Skipped};
/// use leasehold::{Error, LockClient};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let payments = Once::new(&locks, "payment", Duration::from_hours(24))?; // at startup
///
/// for _ in 0..2 {
///     let paid = payments.run("7f3a", async |_| Ok::<_, Error>("receipt 12")).await?;
///     match paid {
///         Run::Done(receipt) => println!("{receipt}"),
///         Run::Skipped(Skipped::DoneAlready) => println!("already paid"),
///         Run::Skipped(why) => println!("try again later: {why:?}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Once {
    locks: LockClient,
    /// The name in events.
    name: LockKey,
    /// The start of every key: the name, followed by the request's scope if it has one.
    prefix: String,
    remember: Duration,
}

impl Once {
    /// Creates a set of idempotency keys, each of which is remembered for `remember` after its work
    /// has succeeded.
    ///
    /// The name prefixes the keys in the store and labels the metrics. Don't share it with another
    /// recipe.
    ///
    /// # Errors
    ///
    /// Fails if the name is not valid in a key, or if the store lacks shared locks or does not
    /// support a TTL of `remember`.
    pub fn new(locks: &LockClient, name: impl Into<String>, remember: Duration) -> Result<Self> {
        let prefix = name.into();
        let name = LockKey::new(if prefix.is_empty() { "(unnamed)" } else { &prefix })?;
        let once = Self { locks: locks.clone(), name, prefix, remember };
        once.marker("1").check()?;
        Ok(once)
    }

    /// Runs the work for this key, unless it has already succeeded or is running elsewhere.
    ///
    /// If the work returns an error, nothing is recorded and the next call runs it again. Every
    /// `Ok` is recorded, even if the work has seen that the lock is lost, so **work that stops
    /// early must return `Err`**.
    ///
    /// # Errors
    ///
    /// Returns the work's error, any error from [`Acquire::run`], or [`ErrorKind::Invalid`] if the
    /// key is empty.
    ///
    /// Also fails if the work succeeded but could not be recorded, or outlived the lock. Use
    /// [`run_detailed`](Self::run_detailed) to get its output in those cases.
    ///
    /// # Cancel safety
    ///
    /// **Dropping the future drops unfinished work, and the next call runs it again.** Work that
    /// has already succeeded is still recorded, and the lock is held until then. Web frameworks
    /// drop a handler when its client disconnects, so use [`Responses`] there, which runs the work
    /// in a separate task.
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
        let lock = self.locks.lock(self.lock_key(key));
        let nothing_else = |_: &T, _| std::future::ready(());
        let reason = match self.attempt(key, lock, &mut Some(work), nothing_else).await? {
            Run::Done(finished) => return Ok(Run::Done(finished)),
            // The lock may be held by another repeat that is only checking the marker.
            Run::Skipped(Skipped::RunningElsewhere) if self.marker(key).is_visible().await => {
                Skipped::DoneAlready
            }
            Run::Skipped(reason) => reason,
        };
        self.report(RunOutcome::Skipped, None);
        Ok(Run::Skipped(reason))
    }

    /// Keys come from clients, so `run` and `done` keep a lock from colliding with a marker.
    fn lock_key(&self, key: &str) -> String {
        format!("{}/run/{key}", self.prefix)
    }

    fn marker(&self, key: &str) -> Marker {
        let key = format!("{}/done/{key}", self.prefix);
        Marker { locks: self.locks.clone(), key, ttl: self.remember, job: None }
    }

    /// Takes the work and runs it, if the lock is free and there is no marker. After a success,
    /// writes the marker while it awaits the future from `beside`, even if the lease is lost.
    ///
    /// Reports an event only if the work was started.
    async fn attempt<T, E, W, F, A>(
        &self,
        key: &str,
        lock: Acquire,
        work: &mut Option<W>,
        beside: impl FnOnce(&T, Lease) -> A,
    ) -> Result<Run<Finished<T>>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
        A: Future<Output = ()> + Send + 'static,
    {
        let marker = self.marker(key);
        let mut success = Success::none();

        let running = lock.no_wait().run(async |lease| {
            let is_done = marker.exists_by_reading().await?;
            // If this process was paused after that response, another may have done the work.
            lease.check(Duration::ZERO)?;
            let Some(work) = work.take_if(|_| !is_done) else {
                return Ok(Some(Skipped::DoneAlready));
            };

            let mut report = Report::start(self);
            Hosting::announce_work(&lease);
            // Boxed, so that its depth does not add to ours against the user's recursion limit.
            let work = || Box::pin(work(lease.clone()));
            let result = run_work(slice::from_ref(&lease), Moment::NEVER, work).await?;
            report.end(if result.is_ok() { RunOutcome::Unrecorded } else { RunOutcome::Failed });
            let output = result?;

            // The run is reported as unrecorded unless the marker is written.
            let beside = beside(&output, lease.clone());
            let write = async move {
                let mark =
                    async { marker.write().await.map(|()| report.end(RunOutcome::Succeeded)) };
                tokio::join!(biased; mark, beside).0
            };
            success.record_with(output, lease, Some(write)).await;
            Ok(None)
        });

        let run = running.await;
        success.conclude(run, std::future::pending()).await
    }

    fn report(&self, outcome: RunOutcome, took: Option<Duration>) {
        self.locks.report(&self.name, RecipeEvent::OnceRun { outcome, took });
    }
}

/// Reports a run when dropped, so that work that panics or is dropped is reported too.
struct Report {
    once: Once,
    started: Moment,
    ended: Option<(RunOutcome, Duration)>,
}

impl Report {
    fn start(once: &Once) -> Self {
        Self { once: once.clone(), started: once.locks.clock().now(), ended: None }
    }

    /// Sets the outcome. The duration is measured up to the first call.
    fn end(&mut self, outcome: RunOutcome) {
        self.ended = Some((outcome, self.took()));
    }

    fn took(&self) -> Duration {
        let so_far = || self.once.locks.clock().now().since(self.started);
        self.ended.map_or_else(so_far, |(_, took)| took)
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let outcome = match self.ended {
            Some((outcome, _)) => outcome,
            None if std::thread::panicking() => RunOutcome::Failed,
            None => RunOutcome::Interrupted,
        };
        self.once.report(outcome, Some(self.took()));
    }
}
