//! The settings of a job.

use std::time::{Duration, SystemTime};

use lock_core::__client::has_default_metadata;
use lock_core::{
    Acquire, CancellationToken, Capability, Error, ErrorKind, LockClient, LockKey, Metadata, Result,
};

use super::{Job, with_clock_margin};
use crate::markers::{Marker, as_marker, check_ttl, max_ttl};
use crate::record::{RECORD_TTL, this_process, unix_millis};
use crate::serve::{CatchUp, Policy};

const DAY: Duration = Duration::from_hours(24);

/// The default for `remember`, which covers a local day that daylight saving time has lengthened.
const LONG_DAY: Duration = Duration::from_hours(26);

/// The default for `remember` if an occurrence has a name, which may be that of a month.
const LONG_MONTH: Duration = Duration::from_hours(32 * 24);

/// A builder for a [`Job`].
///
/// Some options depend on how the job is run, and are ignored otherwise:
///
/// | affects | options |
/// |---|---|
/// | every run | [`at_most`](Self::at_most), [`at_least`](Self::at_least), [`cancelled_by`](Self::cancelled_by), [`ttl`](Self::ttl), [`note`](Self::note) |
/// | every run of an occurrence | [`remember`](Self::remember), [`allow_giving_up`](Self::allow_giving_up) |
/// | only [`serve`](Job::serve) and [`serve_owned`](Job::serve_owned) | [`attempts`](Self::attempts), [`backoff`](Self::backoff), [`catch_up`](Self::catch_up), [`start_within`](Self::start_within), [`starting_at`](Self::starting_at), [`accept_requests`](Self::accept_requests) |
/// | only [`run`](Job::run) | [`wait_at_most`](Self::wait_at_most) |
/// | only [`run`](Job::run) and [`run_now`](Job::run_now) | [`record_runs`](Self::record_runs) |
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use leasehold::LockClient;
/// use leasehold::memory::MemoryProvider;
/// use leasehold::recipes::Job;
///
/// const HOUR: Duration = Duration::from_hours(1);
///
/// let locks = LockClient::new(MemoryProvider::new());
/// let weekly = Job::builder(&locks, "weekly")
///     .at_most(2 * HOUR) // stop a run that hangs
///     .attempts(5)
///     .build()?;
/// # Ok::<(), leasehold::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "builders do nothing until `build` is called"]
pub struct JobBuilder {
    locks: LockClient,
    lock: Acquire,
    name: String,
    remember: Option<Duration>,
    wait: Option<Duration>,
    ttl: Option<Duration>,
    at_least: Duration,
    at_most: Option<Duration>,
    shutdown: Option<CancellationToken>,
    grace: Duration,
    records_runs: bool,
    accepts_requests: bool,
    allows_giving_up: bool,
    attempts: Option<u32>,
    backoff: Option<(Duration, Duration)>,
    catch_up: Option<CatchUp>,
    start_within: Option<Duration>,
    starting_at: Option<SystemTime>,
}

impl JobBuilder {
    pub(super) fn new(locks: &LockClient, name: String) -> Self {
        // A store that brings its own clock is in memory or simulated, and must behave the same in
        // every run.
        let is_real = locks.info().clock().is_none();
        let has_metadata = locks.capabilities().has(Capability::Metadata);
        let mut lock = locks.lock(&*name);
        if is_real && has_metadata && !has_default_metadata(locks) {
            lock = lock.metadata(this_process());
        }

        Self {
            lock,
            locks: locks.clone(),
            name,
            remember: None,
            wait: None,
            ttl: None,
            at_least: Duration::ZERO,
            at_most: None,
            shutdown: None,
            grace: Duration::ZERO,
            records_runs: false,
            accepts_requests: false,
            allows_giving_up: false,
            attempts: None,
            backoff: None,
            catch_up: None,
            start_within: None,
            starting_at: None,
        }
    }

    /// Sets how long the store remembers that an occurrence succeeded. The default is 26 hours, and
    /// 32 days for a [named](crate::Occurrence::named) occurrence. If the store supports less, the
    /// default is the store's limit, which must be at least a day.
    ///
    /// Choose a time longer than the longest run, and than any difference between the replicas'
    /// clocks and timers. What happens to an older occurrence depends on its source:
    ///
    /// * [`serve`](Job::serve) starts no attempt later than nine tenths of this time after its
    ///   scheduled time or, for a retry, after its backoff. If you set neither this nor
    ///   [`start_within`](Self::start_within), the latest occurrence has until the next one is due.
    /// * One from [`Occurrence::at`](crate::Occurrence::at) or
    ///   [`named`](crate::Occurrence::named) runs again. If the job is also served, it is
    ///   remembered for at least as long as `serve` could catch up on it.
    /// * One from [`Schedule::next`](crate::Schedule::next) or
    ///   [`Occurrence::every`](crate::Occurrence::every) is remembered at least until the next one
    ///   is due. After that, it is skipped as [`TooOld`](crate::Skipped::TooOld) once its age
    ///   reaches nine tenths of this time.
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember = Some(time);
        self
    }

    /// Sets the minimum time between the starts of two runs. [`serve`](Job::serve) and
    /// [`run`](Job::run) wait for it, whereas [`run_now`](Job::run_now) skips the run.
    ///
    /// The wait is 1% longer, up to a minute, to allow for clock drift, so leave that much room
    /// before the next occurrence. It also delays the retry of a run that failed or was stopped by
    /// a shutdown, but not of one that crashed. After a run is stopped or dropped, call
    /// [`drain`](LockClient::drain) before exiting, so that the store learns of the wait.
    pub fn at_least(mut self, time: Duration) -> Self {
        self.at_least = time;
        self
    }

    /// Sets a timeout for each run. Work that takes longer is dropped at its next await point,
    /// before another run can start. The time includes the wait for the work's tasks from
    /// [`Lease::spawn`](lock_core::Lease::spawn).
    ///
    /// Work that blocks its thread cannot be dropped. Its lock is not renewed after this time, so
    /// another run can start within one TTL.
    ///
    /// **This does not stop tasks and threads that the work has spawned.** They must check the
    /// lease themselves. A task from `Lease::spawn` finds the lock lost after this time, and the
    /// next run starts when the task has ended or the lease has expired.
    #[doc(alias = "max_hold", alias = "timeout")]
    pub fn at_most(mut self, time: Duration) -> Self {
        self.at_most = Some(time);
        self
    }

    /// Sets how long [`run`](Job::run) waits for a run on another replica. The default is the
    /// [`remember`](Self::remember) time. Here, that is 26 hours by default even for a named
    /// occurrence.
    ///
    /// **A call that does not wait cannot take over** if that replica dies. One that has been cut
    /// off from the store for about the `remember` time is skipped as
    /// [`TooOld`](crate::Skipped::TooOld), because it may have missed a success.
    pub fn wait_at_most(mut self, time: Duration) -> Self {
        self.wait = Some(time);
        self
    }

    /// Sets the TTL of the job's lock, which is how long a crashed replica blocks the job. The lock
    /// is renewed during a run. The default is the client's TTL.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets the [metadata](Acquire::metadata) of the job's lock, which also identifies this replica
    /// in the job's [status](Job::status).
    ///
    /// The default is the [client's](lock_core::ClientBuilder::metadata), or else `host:pid`. The
    /// latter is left out of the lock on the memory store, so that tests repeat exactly.
    #[doc(alias = "metadata")]
    pub fn note<M>(mut self, note: M) -> Self
    where
        M: TryInto<Metadata>,
        Error: From<M::Error>,
    {
        self.lock = self.lock.metadata(note);
        self
    }

    /// Stops the job on this replica when `token` is cancelled. Work that is running then has
    /// `grace` to finish before it is dropped.
    #[doc(alias = "grace", alias = "shutdown")]
    pub fn cancelled_by(mut self, token: CancellationToken, grace: Duration) -> Self {
        self.shutdown = Some(token);
        self.grace = grace;
        self
    }

    /// Makes [`run`](Job::run) and [`run_now`](Job::run_now) add each run that ends to the job's
    /// [status](Job::status), at the cost of two requests. [`serve`](Job::serve) always does.
    pub fn record_runs(mut self) -> Self {
        self.records_runs = true;
        self
    }

    /// Makes [`serve`](Job::serve) carry out [`request_run`](Job::request_run) and
    /// [`request_retry`](Job::request_retry), at the cost of a read every five seconds.
    pub fn accept_requests(mut self) -> Self {
        self.accepts_requests = true;
        self
    }

    /// Lets the work [give up](Job::give_up) an occurrence, at the cost of a read before each
    /// attempt. A replica without this option ignores the marker of such an occurrence.
    pub fn allow_giving_up(mut self) -> Self {
        self.allows_giving_up = true;
        self
    }

    /// Sets how often [`serve`](Job::serve) attempts each occurrence, across all replicas. The
    /// default is 3.
    ///
    /// An attempt is counted in the store before the work starts, so crashes count too. One that is
    /// stopped by a shutdown does not, up to ten times, unless the limit is 1, which means **at
    /// most once**.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = Some(attempts);
        self
    }

    /// Sets how long [`serve`](Job::serve) waits after a failed attempt. The delay starts at `min`
    /// and doubles up to `max`. The defaults are 10 seconds and 6 minutes.
    ///
    /// The replica whose attempt failed waits a fifth of `min` longer, between one and five
    /// seconds, so that any other goes first. It times the attempt on its own clock, so clock drift
    /// during a long attempt makes the retry that much earlier or later.
    ///
    /// After an outage, `min` is also the time that a replica has to record work that it finished
    /// in the meantime, before another one repeats it.
    #[doc(alias = "retry")]
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.backoff = Some((min, max));
        self
    }

    /// Sets which occurrences [`serve`](Job::serve) runs when several are due. The default is
    /// [`CatchUp::Latest`].
    pub fn catch_up(mut self, catch_up: CatchUp) -> Self {
        self.catch_up = Some(catch_up);
        self
    }

    /// Makes [`serve`](Job::serve) count an occurrence as missed if its first attempt cannot start
    /// within this time. Use it for work that must not run late, such as a nightly restart.
    /// Retries are not limited by it, so consider allowing only one attempt.
    ///
    /// The maximum is nine tenths of [`remember`](Self::remember), which is also the default. If you
    /// set neither, the latest occurrence is caught up and retried until the next one is due, even
    /// if that is later, provided that the job was already served on this schedule at its time.
    pub fn start_within(mut self, time: Duration) -> Self {
        self.start_within = Some(time);
        self
    }

    /// Sets the time from which [`serve`](Job::serve) owes runs. By default, that is when a replica
    /// first serves the job.
    ///
    /// A time in the past makes the first deployment catch up, and one in the future lets the job
    /// take over from another scheduler at an agreed moment.
    ///
    /// The first deployment looks back no further than [`start_within`](Self::start_within), or
    /// about 23 hours by default. Earlier occurrences are neither run nor counted as missed, since
    /// the job had no record then.
    pub fn starting_at(mut self, time: SystemTime) -> Self {
        self.starting_at = Some(time);
        self
    }

    /// Creates the job.
    ///
    /// # Errors
    ///
    /// Fails if the name or a setting is invalid, or if the store lacks a capability that the
    /// settings need or cannot keep a lease for the [`remember`](Self::remember) time.
    pub fn build(self) -> Result<Job> {
        let name = LockKey::new(&self.name)?;
        let remember = self.remember.unwrap_or(max_ttl(&self.locks).clamp(DAY, LONG_DAY));
        let remember_named = self.remember.unwrap_or(max_ttl(&self.locks).clamp(DAY, LONG_MONTH));

        // Check the marker's key and TTL now, with the longest name that a scheduled time can have.
        let longest_key = format!("{name}/done/1970-01-01T00:00:00.000000000Z");
        Marker { locks: self.locks.clone(), key: longest_key, ttl: remember, job: None }.check()?;

        let policy = self.policy(remember)?;
        let Self { locks, mut lock, at_least, at_most, grace, .. } = self;
        if at_most.is_some_and(|limit| limit.is_zero()) {
            return Err(invalid("`at_most` is zero, so no run could finish; choose a longer time"));
        }

        // `at_least` spaces out the runs with a second lock, which stays held after a run.
        let mut pause = None;
        if !at_least.is_zero() {
            check_ttl(&locks, with_clock_margin(at_least))?;
            pause = Some(as_marker(&locks, locks.lock(format!("{name}/pause"))));
        }

        if let Some(ttl) = self.ttl {
            check_ttl(&locks, ttl)?;
            // A replica that takes over has to wait for both.
            lock = lock.ttl(ttl);
            pause = pause.map(|pause| pause.ttl(ttl));
        }

        Ok(Job {
            locks,
            lock: lock.grace(grace),
            pause,
            name,
            remember,
            remember_named,
            wait: self.wait.unwrap_or(remember),
            at_least,
            at_most,
            shutdown: self.shutdown,
            grace,
            records_runs: self.records_runs,
            accepts_requests: self.accepts_requests,
            given_up: self.allows_giving_up.then(Default::default),
            policy,
        })
    }

    /// Checks the settings that need the job's record.
    fn policy(&self, remember: Duration) -> Result<Policy> {
        let Self { attempts, backoff, catch_up, start_within, starting_at, .. } = *self;
        let has_policy =
            (attempts, backoff, catch_up, start_within, starting_at) != Default::default();
        if self.records_runs || self.accepts_requests || has_policy {
            self.locks.require([Capability::Fencing, Capability::Values])?;
        }

        let (min_backoff, max_backoff) =
            backoff.unwrap_or((Duration::from_secs(10), Duration::from_mins(6)));
        // The missing tenth allows for differences between the replicas' clocks.
        let usable = |time: Duration| time - time / 10;
        let window = usable(remember);
        let catches_up_late = start_within.is_none() && self.remember.is_none();

        if attempts == Some(0) {
            return Err(invalid("`attempts` is zero, so the job could never run; use 1 or more"));
        }
        if min_backoff.is_zero() || min_backoff > max_backoff || max_backoff > RECORD_TTL {
            return Err(invalid(format!(
                "the backoff goes from {min_backoff:?} to {max_backoff:?}; it must start above \
                 zero and end at its start or later, within a year"
            )));
        }
        if let Some(time) = start_within.filter(|time| *time < MIN_START_WITHIN || *time > window) {
            return Err(invalid(format!(
                "`start_within` is {time:?}; it must be between {MIN_START_WITHIN:?} and \
                 {window:?}, which is nine tenths of `remember`"
            )));
        }

        Ok(Policy {
            attempts: attempts.unwrap_or(3),
            min_backoff,
            max_backoff,
            catch_up: catch_up.unwrap_or_default(),
            window,
            start_within: start_within.unwrap_or(window),
            late_window: catches_up_late.then(|| usable(max_ttl(&self.locks))),
            starting_at: starting_at.map(unix_millis),
        })
    }
}

/// Starting a run takes several requests, so anything shorter would miss runs at random.
const MIN_START_WITHIN: Duration = Duration::from_secs(1);

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, message.into())
}
