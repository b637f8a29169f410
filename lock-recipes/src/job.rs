//! A job that is due on several replicas at once, and is done by one of them.

use std::future::Future;
use std::time::Duration;

use lock_core::clock::Moment;
use lock_core::{
    Acquire, CancellationToken, Error, ErrorKind, Lease, LockClient, LockGuard, LockKey, Metadata,
    Result,
};

use crate::denials::Denials;
use crate::markers::{Marker, as_marker, check_ttl, max_ttl};
use crate::occurrence::Occurrence;
use crate::outcome::{Ended, Finished, Run, Skipped, Success};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The default for `remember`, which covers a local day that daylight saving time has lengthened.
const LONG_DAY: Duration = Duration::from_secs(26 * 60 * 60);

/// The most that is added to a long lease to allow for differences between clocks.
const MAX_CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// A pause that is shorter is waited for. No store has to keep a lease for such a time.
const SHORT: Duration = Duration::from_secs(1);

/// A scheduled job, of which each replica has a copy. Each [`Occurrence`] is done by one of them.
///
/// | event | effect |
/// |---|---|
/// | another replica does this occurrence | this call waits, and then skips it |
/// | that replica dies, or its work fails | a call that waits does it, after one ttl or at once |
/// | another occurrence is still running | this call waits: two runs never overlap |
/// | the store does not answer | this call waits, for as long as the occurrence is remembered |
///
/// **If the replica dies after the work and before the store remembers it, the work is done
/// again.** Give its writes the fencing token of the lease, or make them refuse a second time.
///
/// The keys `<name>/pause` and `<name>/done/…` belong to the job too. It needs
/// [`Capability::SharedLocks`](lock_core::Capability::SharedLocks).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use lock_core::{Error, LockClient};
/// use lock_memory::MemoryProvider;
/// use lock_recipes::{Job, Occurrence, Run};
///
/// const HOUR: Duration = Duration::from_secs(60 * 60);
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let report = Job::builder(&locks, "report").at_most(HOUR).build()?; // at start-up
///
/// // Whenever the timer ticks, on each replica:
/// let run = report.run(Occurrence::every(HOUR), async |_| Ok::<_, Error>("12 pages")).await?;
/// assert_eq!(run, Run::Done("12 pages"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Job {
    locks: LockClient,
    lock: Acquire,
    /// Is locked for the shortest time between two runs.
    pause: Acquire,
    name: String,
    remember: Duration,
    wait: Duration,
    at_least: Duration,
    at_most: Option<Duration>,
}

/// The settings of a [`Job`].
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use lock_core::LockClient;
/// use lock_memory::MemoryProvider;
/// use lock_recipes::Job;
///
/// const HOUR: Duration = Duration::from_secs(60 * 60);
///
/// let locks = LockClient::new(MemoryProvider::new());
/// let nightly = Job::builder(&locks, "nightly")
///     .remember(7 * 24 * HOUR) // a replica may ask a week late
///     .at_most(2 * HOUR) // a run that hangs is stopped
///     .ttl(Duration::from_secs(10)) // another replica takes over this soon
///     .build()?;
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "this describes a job; `build` makes it"]
pub struct JobBuilder {
    locks: LockClient,
    lock: Acquire,
    name: String,
    remember: Duration,
    wait: Option<Duration>,
    ttl: Option<Duration>,
    at_least: Duration,
    at_most: Option<Duration>,
}

impl Job {
    /// Describes a job. All replicas give it the same name, which is the key of its lock.
    pub fn builder(locks: &LockClient, name: impl Into<String>) -> JobBuilder {
        let name = name.into();
        JobBuilder {
            lock: locks.lock(&*name),
            locks: locks.clone(),
            name,
            remember: max_ttl(locks).clamp(DAY, LONG_DAY),
            wait: None,
            ttl: None,
            at_least: Duration::ZERO,
            at_most: None,
        }
    }

    /// Does the job for this occurrence, unless it was done before.
    ///
    /// Work that returns an error was not done. Another replica that waits tries it then.
    ///
    /// # Errors
    ///
    /// That of the work, and those of [`Acquire::run`]. A run that took longer than
    /// [`at_most`](JobBuilder::at_most) is [`ErrorKind::Lost`]. A login that is rejected while this
    /// call waits is retried for five minutes.
    ///
    /// Also fails if the work succeeded but could not be recorded, or outlived the lock. Use
    /// [`run_detailed`](Self::run_detailed) to get its output in those cases.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives up waiting, or drops unfinished work, which another replica then
    /// runs again. Work that has already succeeded is still recorded.
    pub async fn run<T, E, W, F>(&self, occurrence: Occurrence, work: W) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        Ok(self.run_detailed(occurrence, work).await?.checked()?)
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
        occurrence: Occurrence,
        work: W,
    ) -> Result<Run<Finished<T>>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let (clock, mut work, mut success) = (self.locks.clock(), Some(work), Success::none());
        let (end, mut denials) = (clock.now().after(self.wait), Denials::default());
        loop {
            let lock = self.lock.clone().wait_at_most(end.since(clock.now()));
            let due = Some(&occurrence);
            let run = lock.run(|lease| self.work(lease, due, end, &mut work, &mut success)).await;
            // Keep waiting, so that this replica can take over if the active one dies.
            let is_transient = run.as_ref().is_err_and(|error| {
                denials.tolerates(error, clock.now()) || error.is_unavailable()
            });
            if !is_transient || work.is_none() || clock.now() >= end {
                return success.conclude(run).await;
            }
            drop(run);
            let pause = Duration::from_secs(1).mul_f64(fastrand::f64());
            clock.sleep_until(clock.now().after(pause)).await;
        }
    }

    /// Returns the marker of an occurrence, which lasts at least until the next one is due.
    fn marker(&self, occurrence: &Occurrence) -> Marker {
        let left = occurrence.time_left();
        let ttl = with_clock_margin(left).min(max_ttl(&self.locks)).max(self.remember);
        Marker { locks: self.locks.clone(), key: format!("{}/done/{occurrence}", self.name), ttl }
    }

    /// Does the job now, if no replica is doing it. Nothing is remembered.
    ///
    /// Use it for a button or a command beside the schedule, or if a run may be left out. With
    /// [`at_least`](JobBuilder::at_least), it skips a run that comes too early.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work.
    pub async fn run_now<T, E, W, F>(&self, work: W) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let (now, mut work) = (self.locks.clock().now(), Some(work));
        let (lock, mut success) = (self.lock.clone().no_wait(), Success::none());
        let run = lock.run(|lease| self.work(lease, None, now, &mut work, &mut success)).await;
        Ok(success.conclude(run).await?.checked()?)
    }

    /// Does the work of one run, while this replica has the lock. Waits until `end` for the
    /// distance to the run before.
    async fn work<T, E, W, F>(
        &self,
        lease: Lease,
        occurrence: Option<&Occurrence>,
        end: Moment,
        work: &mut Option<W>,
        success: &mut Success<T>,
    ) -> Ended<E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        if let Some(occurrence) = occurrence {
            if self.marker(occurrence).exists().await? {
                return Ok(Some(Skipped::DoneAlready));
            }
            // The missing tenth allows for differences between the replicas' clocks.
            if occurrence.is_older_than(self.remember - self.remember / 10) {
                return Ok(Some(Skipped::TooOld));
            }
        }
        let clock = self.locks.clock();
        let mut pause = None;
        if !self.at_least.is_zero() {
            let pauses = match end.since(clock.now()) {
                // A wait that is over would leave the request less time than it may need.
                Duration::ZERO => self.pause.clone().no_wait(),
                left => self.pause.clone().wait_at_most(left),
            };
            match pauses.acquire().await {
                Ok(guard) => pause = Some(guard),
                Err(error) if error.is_held_by_another() => {
                    return Ok(Some(Skipped::TooSoon));
                }
                Err(error) => return Err(error.into()),
            }
        }
        // Each call has work for one run.
        let Some(work) = work.take() else { return Ok(Some(Skipped::DoneAlready)) };
        let began = clock.now();
        let output = tokio::select! {
            biased;
            output = work(lease.clone()) => output,
            error = self.too_long(began) => Err(error.into()),
        };
        let ended = match output {
            Ok(output) => {
                success.record(output, lease, occurrence.map(|one| self.marker(one))).await;
                Ok(None)
            }
            Err(error) => Err(error),
        };
        if let Some(pause) = pause {
            self.keep(pause, began.after(self.at_least)).await;
        }
        ended
    }

    /// Waits until a run has taken too long.
    async fn too_long(&self, began: Moment) -> Error {
        let Some(limit) = self.at_most else { return std::future::pending().await };
        self.locks.clock().sleep_until(began.after(limit)).await;
        Error::new(
            ErrorKind::Lost,
            format!("the run was stopped, because it took longer than {limit:?}"),
        )
    }

    /// Leaves a lock behind that ends at this time, and never earlier.
    async fn keep(&self, pause: LockGuard, until: Moment) {
        let clock = self.locks.clock();
        loop {
            let rest = until.since(clock.now());
            if rest < SHORT {
                clock.sleep_until(until).await;
                let _ = pause.release().await;
                return;
            }
            // The clock of the store may be faster than that of this replica.
            match pause.renew_to(with_clock_margin(rest)).await {
                Ok(()) => return pause.forget(),
                Err(error) if error.is_lost() => return,
                Err(_) => clock.sleep_until(clock.now().after(SHORT / 10)).await,
            }
        }
    }
}

/// Lengthens a time, so that it does not end early on a clock that is faster or ahead.
fn with_clock_margin(time: Duration) -> Duration {
    time.saturating_add((time / 100).min(MAX_CLOCK_MARGIN))
}

impl JobBuilder {
    /// Sets how long a successful occurrence is recorded. The default is 26 hours, or a day if the
    /// store supports no more.
    ///
    /// Choose a time longer than the longest run, and than any difference between the replicas'
    /// clocks and timers. What happens to an occurrence that is requested later depends on its
    /// source:
    ///
    /// * One from [`Occurrence::at`] or [`Occurrence::named`] runs again.
    /// * One from a [`Schedule`](crate::Schedule) or [`Occurrence::every`] is recorded at least
    ///   until the next one is due. After that, it is skipped as [`TooOld`](Skipped::TooOld) once
    ///   its age reaches nine tenths of this time.
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember = time;
        self
    }

    /// Sets the shortest time from the beginning of one run to that of the next. [`run`](Job::run)
    /// waits until it is over, and [`run_now`](Job::run_now) skips a run that comes earlier.
    ///
    /// The wait is 1% longer, up to a minute, to allow for clock drift, so leave that much room
    /// before the next occurrence. It also applies after work that fails,
    /// and not after a replica that dies.
    pub fn at_least(mut self, time: Duration) -> Self {
        self.at_least = time;
        self
    }

    /// Sets the longest time for a run. Work that takes longer is dropped at its next await point,
    /// before another run can start.
    ///
    /// **It does not stop tasks and threads that the work has started.** They have to look at the
    /// lease.
    pub fn at_most(mut self, time: Duration) -> Self {
        self.at_most = Some(time);
        self
    }

    /// Sets how long [`run`](Job::run) waits for a run elsewhere. The default is as long as an
    /// occurrence is remembered.
    ///
    /// **A call that does not wait cannot take over** when the replica that runs the job dies.
    pub fn wait_at_most(mut self, time: Duration) -> Self {
        self.wait = Some(time);
        self
    }

    /// Sets the ttl of the lock, which is renewed while the job runs. If a replica dies, another
    /// one can take over when it has passed. The default is that of the client.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Adds a note for others to read, as [`Acquire::metadata`] does. It is stored while the job
    /// runs.
    pub fn note<M>(mut self, note: M) -> Self
    where
        M: TryInto<Metadata>,
        Error: From<M::Error>,
    {
        self.lock = self.lock.metadata(note);
        self
    }

    /// Stops waiting and working when the token is cancelled, as [`Acquire::cancelled_by`] does.
    /// The work has the time `grace` to end.
    pub fn cancelled_by(mut self, token: CancellationToken, grace: Duration) -> Self {
        self.lock = self.lock.cancelled_by(token).grace(grace);
        self
    }

    /// Makes the job.
    ///
    /// # Errors
    ///
    /// Those for which no run could succeed: a name or a time is invalid, or the store lacks a
    /// capability, or keeps no lease for as long as an occurrence has to be remembered.
    pub fn build(self) -> Result<Job> {
        let Self { locks, mut lock, name, remember, wait, ttl, at_least, at_most } = self;
        LockKey::new(&name)?;
        let longest = format!("{name}/done/1970-01-01T00:00:00.000000000Z");
        Marker { locks: locks.clone(), key: longest, ttl: remember }.check()?;
        if !at_least.is_zero() {
            check_ttl(&locks, with_clock_margin(at_least))?;
        }
        if at_most.is_some_and(|limit| limit.is_zero()) {
            return Err(Error::new(
                ErrorKind::Invalid,
                "`at_most` is zero, so no run could end; choose a longer time",
            ));
        }
        let mut pause = as_marker(&locks, locks.lock(format!("{name}/pause"))).auto_renew();
        if let Some(ttl) = ttl {
            check_ttl(&locks, ttl)?;
            // Whoever takes over waits for both.
            (lock, pause) = (lock.ttl(ttl), pause.ttl(ttl));
        }
        Ok(Job {
            locks,
            lock,
            pause,
            name,
            remember,
            wait: wait.unwrap_or(remember),
            at_least,
            at_most,
        })
    }
}
