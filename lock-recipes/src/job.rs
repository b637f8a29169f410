//! A job that is due on several replicas at once, and is done by one of them.

use std::future::Future;
use std::time::Duration;

use lock_core::clock::Moment;
use lock_core::{
    Acquire, CancellationToken, Error, ErrorKind, Lease, LockClient, LockGuard, LockKey, Metadata,
    Result,
};

use crate::memory::{Memory, check_time, with_note};
use crate::occurrence::Occurrence;
use crate::once::{Run, Skipped, unless_held};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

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
    memory: Memory,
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
            remember: DAY,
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
    /// [`at_most`](JobBuilder::at_most) is [`ErrorKind::Lost`]. If the store could not remember the
    /// occurrence, the error says so.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives up waiting, or drops the work. Then another replica does it again,
    /// even if only the last step was missing.
    pub async fn run<T, E, W, F>(&self, occurrence: Occurrence, work: W) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let (clock, mut work) = (self.locks.clock(), Some(work));
        let (note, end) =
            (format!("{}/done/{occurrence}", self.name), clock.now().after(self.wait));
        loop {
            let lock = self.lock.clone().wait_at_most(end.since(clock.now()));
            let run = lock.run(|lease| self.work(lease, Some(&note), end, &mut work)).await;
            match run {
                // This replica has to be there if the one that works dies.
                Err(error) if error.is_unavailable() && work.is_some() && clock.now() < end => {
                    let pause = Duration::from_secs(1).mul_f64(fastrand::f64());
                    clock.sleep_until(clock.now().after(pause)).await;
                }
                run => return unless_held(run),
            }
        }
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
        let lock = self.lock.clone().no_wait();
        unless_held(lock.run(|lease| self.work(lease, None, now, &mut work)).await)
    }

    /// Does the work of one run, while this replica has the lock. Waits until `end` for the
    /// distance to the run before.
    async fn work<T, E, W, F>(
        &self,
        lease: Lease,
        note: Option<&str>,
        end: Moment,
        work: &mut Option<W>,
    ) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        if let Some(note) = note
            && self.memory.has(note).await?
        {
            return Ok(Run::Skipped(Skipped::DoneAlready));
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
                    return Ok(Run::Skipped(Skipped::TooSoon));
                }
                Err(error) => return Err(error.into()),
            }
        }
        // Each call has work for one run.
        let Some(work) = work.take() else { return Ok(Run::Skipped(Skipped::DoneAlready)) };
        let began = clock.now();
        let output = tokio::select! {
            biased;
            output = work(lease) => output,
            error = self.too_long(began) => Err(error.into()),
        };
        let noted = match (&output, note) {
            (Ok(_), Some(note)) => self.memory.note(note).await,
            _ => Ok(()),
        };
        if let Some(pause) = pause {
            self.keep(pause, began.after(self.at_least)).await;
        }
        noted?;
        output.map(Run::Done)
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
            match pause.renew_to(rest + rest / 100).await {
                Ok(()) => return pause.forget(),
                Err(error) if error.is_lost() => return,
                Err(_) => clock.sleep_until(clock.now().after(SHORT / 10)).await,
            }
        }
    }
}

impl JobBuilder {
    /// Sets for how long an occurrence is remembered. The default is a day.
    ///
    /// Choose more than the clocks and timers of the replicas differ, and more than the longest
    /// run. An occurrence that a replica asks for later is done again.
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember = time;
        self
    }

    /// Sets the shortest time from the beginning of one run to that of the next. [`run`](Job::run)
    /// waits until it is over, and [`run_now`](Job::run_now) skips a run that comes earlier.
    ///
    /// Choose less than the time between two occurrences. It also applies after work that fails,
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
        let memory = Memory::new(&locks, remember, &longest)?;
        if !at_least.is_zero() {
            check_time(&locks, at_least + at_least / 100)?;
        }
        if at_most.is_some_and(|limit| limit.is_zero()) {
            return Err(Error::new(
                ErrorKind::Invalid,
                "`at_most` is zero, so no run could end; choose a longer time",
            ));
        }
        let mut pause = with_note(&locks, locks.lock(format!("{name}/pause"))).auto_renew();
        if let Some(ttl) = ttl {
            check_time(&locks, ttl)?;
            // Whoever takes over waits for both.
            (lock, pause) = (lock.ttl(ttl), pause.ttl(ttl));
        }
        Ok(Job {
            locks,
            lock,
            pause,
            name,
            memory,
            wait: wait.unwrap_or(remember),
            at_least,
            at_most,
        })
    }
}
