//! Leader election.

use std::fmt::Display;
use std::mem::DropGuard;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use lock_core::__client::jitter;
use lock_core::__private::locked;
use lock_core::observe::{RecipeEvent, Role};
use lock_core::{
    Acquire, CancellationToken, Capability, Error, FencingToken, Lease, LockClient, LockKey,
    Metadata, Result,
};
use tokio::sync::watch;

use crate::denials::Denials;
use crate::leadership::{Leadership, View};
use crate::markers::check_ttl;
use crate::work::Work;

/// The maximum delay before a candidate campaigns again after an error.
const MAX_PAUSE: Duration = Duration::from_secs(1);

const SMALLEST: FencingToken = match FencingToken::new(1) {
    Some(token) => token,
    None => FencingToken::MAX_RAISE,
};

/// A builder for a [`Candidate`].
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use leasehold::recipes::Election;
/// use leasehold::{CancellationToken, Capability, LockClient};
///
/// async fn relay(locks: &LockClient, shutdown: CancellationToken) -> std::io::Result<()> {
///     locks.require([Capability::CrossProcess])?;
///     let candidate = Election::new(locks, "outbox").cancelled_by(shutdown).candidate("host-3")?;
///     candidate
///         .lead(async |term| {
///             while !term.is_over() {
///                 send_batch().await?;
///                 tokio::select! {
///                     () = tokio::time::sleep(Duration::from_secs(1)) => {}
///                     () = term.over() => {}
///                 }
///             }
///             Ok(())
///         })
///         .await
/// }
/// # async fn send_batch() -> std::io::Result<()> { Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "builders do nothing until `candidate` is called"]
pub struct Election {
    locks: LockClient,
    key: Result<LockKey>,
    ttl: Duration,
    interval: Duration,
    grace: Duration,
    shutdown: Option<CancellationToken>,
}

impl Election {
    /// Creates a builder for the election with this key, which all candidates must share.
    pub fn new(locks: &LockClient, key: impl AsRef<str>) -> Self {
        Self {
            locks: locks.clone(),
            key: LockKey::new(key),
            ttl: Duration::from_secs(10),
            interval: Duration::from_secs(1).max(locks.info().poll_interval()),
            grace: Duration::from_secs(5),
            shutdown: None,
        }
    }

    /// Sets the TTL of the leader's lock, which is the failover time after a crash. The default is
    /// 10 seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long the work has to finish once the candidate is stopped. The default is 5
    /// seconds.
    pub fn grace(mut self, limit: Duration) -> Self {
        self.grace = limit;
        self
    }

    /// Stops the candidate when the application's token is cancelled. Cancelling the candidate's
    /// own [`stop_token`](Candidate::stop_token) does not affect this token.
    #[doc(alias = "shutdown")]
    pub fn cancelled_by(mut self, token: CancellationToken) -> Self {
        self.shutdown = Some(token);
        self
    }

    /// Sets how often a follower polls for the current leader. The default is once per second, or
    /// the store's [poll interval](lock_core::backend::ProviderInfo::poll_interval) if that is
    /// longer.
    ///
    /// This affects only [`watch_leader`](Candidate::watch_leader), not the failover time.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Creates a candidate. The others see `name` while it leads.
    ///
    /// # Errors
    ///
    /// Fails if the key, name or TTL is invalid, or if the store lacks
    /// [`Capability::Fencing`], [`Capability::Inspect`] or [`Capability::Metadata`].
    pub fn candidate(self, name: impl AsRef<str>) -> Result<Candidate> {
        self.locks.require([Capability::Fencing, Capability::Metadata])?;
        check_ttl(&self.locks, self.ttl)?;
        let key = self.key?;
        let view = View::new(&self.locks, key.clone())?;
        let stop = self.shutdown.map(|token| token.child_token()).unwrap_or_default();
        let lock = self.locks.lock(key).metadata(Metadata::new(name.as_ref())?);
        let lock = lock.ttl(self.ttl).wait_forever().grace(self.grace).cancelled_by(stop.clone());
        let lock = lock.standby();
        Ok(Candidate {
            locks: self.locks,
            lock,
            interval: self.interval,
            stop,
            view: Arc::new(view),
        })
    }
}

/// A participant in a leader election.
///
/// # Examples
///
/// For a readiness check and a status page:
///
/// ```
/// # use leasehold::LockClient;
/// # use leasehold::memory::MemoryProvider;
/// use std::time::Duration;
///
/// use leasehold::recipes::{Candidate, Election};
///
/// fn is_ready(candidate: &Candidate) -> bool {
///     candidate.unknown_for() < Duration::from_secs(30)
/// }
///
/// fn status(candidate: &Candidate) -> String {
///     match candidate.watch_leader().borrow().leader() {
///         _ if candidate.is_leader() => "this replica leads".into(),
///         Some(name) => format!("{name} leads"),
///         None => "the leader is not known".into(),
///     }
/// }
/// # let locks = LockClient::new(MemoryProvider::new());
/// # let candidate = Election::new(&locks, "scheduler").candidate("host-3")?;
/// # assert!(is_ready(&candidate) && status(&candidate).ends_with("not known"));
/// # Ok::<(), leasehold::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Candidate {
    locks: LockClient,
    lock: Acquire,
    interval: Duration,
    stop: CancellationToken,
    view: Arc<View>,
}

impl Candidate {
    /// Campaigns, and runs the work each time this candidate becomes the leader, until the work
    /// returns or the candidate is stopped.
    ///
    /// | event | effect |
    /// |---|---|
    /// | the work returns | the leader waits for its [tasks](Lease::spawn) and steps down, and this returns the work's result |
    /// | the work returns `Err` or panics | the term [is over](Term::is_over), which tells those tasks to end |
    /// | the candidate is [stopped](Self::stop_token) | the work gets its grace period, and the leader steps down; returns `Ok` unless the work failed |
    /// | the lease is lost | the work is dropped at its next await point, before another candidate can lead, and this one campaigns again |
    /// | the store is unavailable | the candidate keeps trying |
    ///
    /// The closure may own its data and change it from one term to the next. The future does not
    /// borrow the candidate, so it can be spawned. See [Closures](crate#closures) if the compiler
    /// rejects yours.
    ///
    /// **A paused leader does not notice that its term is over.** Send the [term](Term::number)
    /// with every write, and have the resource reject smaller ones.
    ///
    /// # Errors
    ///
    /// Returns the work's error, or an error from the store if retrying would not help. A rejected
    /// login is retried for five minutes, unless it was the first request of this call. After an
    /// error, **this replica is no longer a candidate** until you call this method again.
    ///
    /// Errors are also logged, in case nobody awaits the task. If the work fails after its lease
    /// was lost, the error is only logged and the candidate campaigns again.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work and steps down in the background.
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::recipes::Candidate;
    /// use tokio::task::JoinHandle;
    ///
    /// fn start(candidate: &Candidate, mut outbox: Outbox) -> JoinHandle<std::io::Result<()>> {
    ///     tokio::spawn(candidate.lead(async move |term| {
    ///         while !term.is_over() {
    ///             outbox.send_batch(term.number()).await?;
    ///         }
    ///         Ok(())
    ///     }))
    /// }
    /// # struct Outbox;
    /// # impl Outbox {
    /// #     async fn send_batch<T>(&mut self, _token: T) -> std::io::Result<()> { Ok(()) }
    /// # }
    /// ```
    pub fn lead<E, W>(&self, work: W) -> impl Future<Output = Result<(), E>> + use<E, W>
    where
        W: AsyncFnMut(Term) -> Result<(), E>,
        E: From<Error> + Display,
    {
        let candidate = self.clone();
        let work = Work::new(work);
        async move {
            let name = &candidate.view.key;
            let work = &work;
            // This logs within the term, because `run` discards the output if the lease was lost.
            let logged = |term: Term| async move {
                let stop = term.stop.clone();
                work.call(term).await.inspect_err(|error| {
                    stop.cancel();
                    let error = format!("{error:#}");
                    tracing::error!(%name, ?error, "the leader's work failed");
                })
            };
            candidate.run(logged).await?.unwrap_or(Ok(()))
        }
    }

    /// Like [`lead`](Self::lead), for work that produces a value or cannot fail.
    ///
    /// Returns `Some` with the work's output, or `None` if the candidate was stopped and the work
    /// did not finish within its grace period.
    ///
    /// **Use `lead` if the work returns a `Result`.** Here, its error ends up inside the `Option`,
    /// where `run(work).await?;` discards it without a warning. Nor does it end the
    /// [term](Term::is_over) for the work's tasks.
    ///
    /// # Errors
    ///
    /// Fails if retrying would not help. A rejected login is retried for five minutes, unless it
    /// was the first request of this call.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work and steps down in the background.
    ///
    /// # Examples
    ///
    /// ```
    /// async fn hold_office(candidate: &leasehold::recipes::Candidate) -> leasehold::Result<()> {
    ///     // Other tasks ask `candidate.is_leader()`.
    ///     candidate.run(async |term| term.over().await).await?;
    ///     Ok(())
    /// }
    /// ```
    pub async fn run<T, W, F>(&self, mut work: W) -> Result<Option<T>>
    where
        W: FnMut(Term) -> F,
        F: Future<Output = T>,
    {
        let mut denials = Denials::default();
        let role = Reported::standby(self);

        loop {
            let turn = self.lock.clone().run(|lease| {
                role.set(Role::Leader);
                self.view.change(Leadership::Leading(lease.clone()));

                // The tasks of work that panics or is dropped must stop, since they keep the lock.
                let stop = self.stop.child_token();
                let unless_returned = stop.clone().drop_guard();
                work(Term { lease, stop }).inspect(|_| drop(unless_returned.disarm()))
            });

            // A guard, in case this future is dropped or the work panics.
            let end = DropGuard::new(&self.view, |view| view.change(Leadership::Unknown));
            let ended = tokio::select! {
                biased;
                ended = turn => ended,
                never = self.view.follow(&self.locks, self.interval) => match never {},
            };
            drop(end);

            match ended {
                Ok(output) => return Ok(Some(output)),
                Err(_) if self.stop.is_cancelled() => return Ok(None),
                Err(error)
                    if denials.tolerates(&error, self.locks.clock().now())
                        || is_transient(&error) => {}
                Err(error) => {
                    // The caller has probably spawned this call, and may never see the result.
                    tracing::error!(name = %self.view.key, %error, "failed to campaign, giving up");
                    return Err(error);
                }
            }

            // Campaign again after a random pause, so that the candidates do not retry in step.
            role.set(Role::Standby);
            let pause = MAX_PAUSE.mul_f64(jitter(&self.locks));
            let until = self.locks.clock().now().after(pause);
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Ok(None),
                () = self.locks.clock().sleep_until(until) => {}
            }
        }
    }

    /// Returns the token that stops this candidate. Cancel it when the service shuts down.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Returns whether this candidate is the leader. This reads the clock and performs no I/O.
    pub fn is_leader(&self) -> bool {
        self.view.leads()
    }

    /// Returns a receiver for the current leader, which is updated while this candidate campaigns.
    pub fn watch_leader(&self) -> watch::Receiver<Leadership> {
        self.view.states.subscribe()
    }

    /// Returns the time since this candidate last knew who leads, for use in a readiness check.
    ///
    /// It is zero for the leader, and up to about one [interval](Election::interval) for a follower
    /// while the store responds.
    pub fn unknown_for(&self) -> Duration {
        self.view.unknown_for(&self.locks)
    }
}

/// Reports each change of a candidate's role, and that it has stopped when this is dropped.
struct Reported<'a>(&'a Candidate, Mutex<Role>);

impl<'a> Reported<'a> {
    fn standby(candidate: &'a Candidate) -> Self {
        let reported = Self(candidate, Mutex::new(Role::Stopped));
        reported.set(Role::Standby);
        reported
    }

    fn set(&self, role: Role) {
        let mut last = locked(&self.1);
        if std::mem::replace(&mut *last, role) != role {
            self.0.locks.report(&self.0.view.key, RecipeEvent::Election(role));
        }
    }
}

impl Drop for Reported<'_> {
    fn drop(&mut self) {
        self.set(Role::Stopped);
    }
}

/// Returns whether campaigning again may help.
fn is_transient(error: &Error) -> bool {
    error.is_lost() || error.is_unavailable() || error.is_held_by_another()
}

/// One uninterrupted period of leadership.
#[derive(Clone, Debug)]
pub struct Term {
    lease: Lease,
    /// Cancelled when the candidate is stopped, or this term's work fails.
    stop: CancellationToken,
}

impl Term {
    /// Returns the term's number, a fencing token that is larger than that of any earlier term.
    pub fn number(&self) -> FencingToken {
        // The store declared fencing, so every grant has a token. If one is missing anyway, the
        // smallest is the safest substitute.
        self.lease.fencing_token().unwrap_or(SMALLEST)
    }

    /// Returns whether the work should stop, because the lease was lost or the candidate stopped.
    ///
    /// It also becomes `true` once the work has panicked, been dropped or returned `Err` to
    /// [`lead`](Candidate::lead), so that its [tasks](Lease::spawn) can end. The lock is kept until
    /// they have.
    pub fn is_over(&self) -> bool {
        self.stop.is_cancelled() || !self.lease.is_held()
    }

    /// Waits until the term [is over](Self::is_over).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn over(&self) {
        tokio::select! {
            biased;
            _ = self.lease.lost() => {}
            () = self.stop.cancelled() => {}
        }
    }
}

/// Dereferences to the lease of the leader's lock.
impl Deref for Term {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}
