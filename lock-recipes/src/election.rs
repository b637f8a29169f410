//! Candidates of which one leads.

use std::future::Future;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use lock_core::observe::{RecipeEvent, Role};
use lock_core::{
    Acquire, CancellationToken, Capability, Error, FencingToken, Lease, LockClient, LockKey,
    Metadata, Result,
};
use tokio::sync::watch;

use crate::denials::Denials;
use crate::leadership::{Leadership, View};
use crate::markers::check_ttl;

/// The longest pause after a lost term, before the candidate stands again.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

const SMALLEST: FencingToken = match FencingToken::new(1) {
    Some(token) => token,
    None => FencingToken::MAX_RAISE,
};

/// The settings of a [`Candidate`].
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use lock_core::LockClient;
/// use lock_memory::MemoryProvider;
/// use lock_recipes::Election;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> lock_core::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let candidate = Election::new(&locks, "scheduler").candidate("host-3")?; // at start-up
///
/// let stop = candidate.stop_token();
/// # let shutdown = stop.clone();
/// # tokio::spawn(async move { tokio::time::sleep(Duration::from_secs(60)).await; shutdown.cancel() });
/// // When the service gets the signal to stop, it calls `stop.cancel()`.
/// candidate
///     .run(async |term| {
///         while !term.is_over() {
///             // … one round of work …
///             tokio::select! {
///                 () = tokio::time::sleep(Duration::from_secs(1)) => {}
///                 () = term.over() => {}
///             }
///         }
///     })
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "this describes an election; `candidate` takes part"]
pub struct Election {
    locks: LockClient,
    key: Result<LockKey>,
    ttl: Duration,
    interval: Duration,
    grace: Duration,
    shutdown: Option<CancellationToken>,
}

impl Election {
    /// Describes an election. All candidates give it the same key.
    pub fn new(locks: &LockClient, key: impl AsRef<str>) -> Self {
        Self {
            locks: locks.clone(),
            key: LockKey::new(key),
            ttl: Duration::from_secs(10),
            interval: Duration::from_secs(1),
            grace: Duration::from_secs(5),
            shutdown: None,
        }
    }

    /// Sets the ttl of the lock. If the leader dies, another candidate can lead when it has passed.
    /// The default is 10 seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long the work has to end when this candidate is stopped. The default is 5 seconds.
    pub fn grace(mut self, limit: Duration) -> Self {
        self.grace = limit;
        self
    }

    /// Stops the candidate when the application's token is cancelled. Cancelling the candidate's own
    /// [`stop_token`](Candidate::stop_token) does not affect this token.
    pub fn cancelled_by(mut self, token: CancellationToken) -> Self {
        self.shutdown = Some(token);
        self
    }

    /// Sets how often a candidate that does not lead asks who does. The default is once per second.
    ///
    /// It takes over without asking, so this is only for those who watch.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Makes a candidate with this name, which the others see when it leads.
    ///
    /// # Errors
    ///
    /// Those for which it could never lead: the key is invalid, or the store lacks
    /// [`Capability::Fencing`], [`Capability::Inspect`] or [`Capability::Metadata`].
    pub fn candidate(self, name: impl AsRef<str>) -> Result<Candidate> {
        self.locks.require([Capability::Fencing, Capability::Metadata])?;
        check_ttl(&self.locks, self.ttl)?;
        let key = self.key?;
        let view = View::new(&self.locks, key.clone())?;
        let stop = self.shutdown.map(|token| token.child_token()).unwrap_or_default();
        let lock = self.locks.lock(key).metadata(Metadata::new(name.as_ref())?);
        let lock = lock.ttl(self.ttl).wait_forever().grace(self.grace).cancelled_by(stop.clone());
        Ok(Candidate {
            locks: self.locks,
            lock,
            interval: self.interval,
            stop,
            view: Arc::new(view),
        })
    }
}

/// One of several processes, of which one leads.
///
/// # Examples
///
/// For a readiness check and a status page:
///
/// ```
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// use std::time::Duration;
///
/// use lock_recipes::{Candidate, Election};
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
/// # Ok::<(), lock_core::Error>(())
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
    /// Does the work whenever this candidate leads, until the work returns or the candidate is
    /// stopped.
    ///
    /// | event | effect |
    /// |---|---|
    /// | the work returns | another candidate leads, and this returns `Some` with the output |
    /// | the candidate is [stopped](Self::stop_token) | the work has its grace to end; then another candidate leads. Returns `Some` if the work has ended by itself, and `None` otherwise |
    /// | the lease is lost | the work is dropped at its next await point, before another candidate leads. This one stands again |
    /// | the store does not answer | the candidate keeps standing |
    ///
    /// **A paused leader does not notice that its term is over.** Give its writes the
    /// [term](Term::number), and let what is written to refuse smaller ones.
    ///
    /// # Errors
    ///
    /// Fails if retrying would not help. A rejected login is retried for five minutes, unless it was
    /// the first request of this call.
    ///
    /// # Examples
    ///
    /// The closure is called once per term, so it must clone anything that its future takes
    /// ownership of:
    ///
    /// ```
    /// use std::sync::Arc;
    ///
    /// async fn lead(candidate: lock_recipes::Candidate, state: Arc<String>) -> lock_core::Result<()> {
    ///     let work = move |term: lock_recipes::Term| {
    ///         let state = Arc::clone(&state);
    ///         async move { println!("{state} in term {}", term.number()) }
    ///     };
    ///     candidate.run(work).await.map(drop)
    /// }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work and gives up the lead in the background.
    pub async fn run<T, W, F>(&self, mut work: W) -> Result<Option<T>>
    where
        W: FnMut(Term) -> F,
        F: Future<Output = T>,
    {
        let (mut denials, role) = (Denials::default(), Reported::standby(self));
        loop {
            let turn = self.lock.clone().run(|lease| {
                role.set(Role::Leader);
                self.view.change(Leadership::Leading(lease.clone()));
                work(Term { lease, stop: self.stop.clone() })
            });
            // Also if this future is dropped, or the work panics.
            let end = Ended(&self.view);
            let ended = tokio::select! {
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
                Err(error) => return Err(error),
            }
            role.set(Role::Standby);
            let pause = LONGEST_PAUSE.mul_f64(fastrand::f64());
            let until = self.locks.clock().now().after(pause);
            tokio::select! {
                () = self.locks.clock().sleep_until(until) => {}
                () = self.stop.cancelled() => return Ok(None),
            }
        }
    }

    /// Returns the token that stops this candidate. Cancel it when the service shuts down.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Returns whether this candidate leads now. It compares a clock, and sends no request.
    pub fn is_leader(&self) -> bool {
        self.view.leads()
    }

    /// Returns a receiver that tells who leads, while [`run`](Self::run) is running.
    pub fn watch_leader(&self) -> watch::Receiver<Leadership> {
        self.view.states.subscribe()
    }

    /// Returns for how long this candidate has not known who leads, for a readiness check.
    ///
    /// It is zero for the leader, and about one [interval](Election::interval) for the others,
    /// unless the store does not answer.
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
        let mut last = self.1.lock().unwrap_or_else(PoisonError::into_inner);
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

/// Tells those who watch that this candidate does not lead any more.
struct Ended<'a>(&'a View);

impl Drop for Ended<'_> {
    fn drop(&mut self) {
        self.0.change(Leadership::Unknown);
    }
}

/// Returns whether standing again may help.
fn is_transient(error: &Error) -> bool {
    error.is_lost() || error.is_unavailable() || error.is_held_by_another()
}

/// The time for which a candidate leads.
#[derive(Clone, Debug)]
pub struct Term {
    lease: Lease,
    stop: CancellationToken,
}

impl Term {
    /// Returns the number of the term, which is a fencing token: larger than that of every term
    /// before.
    pub fn number(&self) -> FencingToken {
        // The store has declared fencing, so each grant has a token. Otherwise the smallest is
        // refused everywhere.
        self.lease.fencing_token().unwrap_or(SMALLEST)
    }

    /// Returns whether the work should end: the lead is lost, or this candidate is stopped.
    pub fn is_over(&self) -> bool {
        self.stop.is_cancelled() || !self.lease.is_held()
    }

    /// Waits until the work should end.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    pub async fn over(&self) {
        tokio::select! {
            _ = self.lease.lost() => {}
            () = self.stop.cancelled() => {}
        }
    }
}

/// The lease of the lock by which the candidate leads.
impl Deref for Term {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}
