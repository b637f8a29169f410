//! Work that is done once for each key.

use std::future::Future;
use std::time::Duration;

use lock_core::{Error, Lease, LockClient, Result};

use crate::memory::Memory;

/// What became of a run.
///
/// # Examples
///
/// ```
/// use lock_recipes::{Run, Skipped};
///
/// assert_eq!(Run::Done(42).output(), Some(42));
/// assert_eq!(Run::<()>::Skipped(Skipped::TooSoon).output(), None);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the run may have been skipped"]
pub enum Run<T> {
    /// The work was done, and this is its output.
    Done(T),
    /// The work did not begin.
    Skipped(Skipped),
}

impl<T> Run<T> {
    /// Returns the output of the work, unless it was skipped.
    pub fn output(self) -> Option<T> {
        match self {
            Self::Done(output) => Some(output),
            Self::Skipped(_) => None,
        }
    }
}

/// Why a run was skipped. This is no error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Skipped {
    /// Another process is doing it.
    RunningElsewhere,
    /// It was done before, and is still remembered.
    DoneAlready,
    /// The run before began a shorter time ago than [`at_least`](crate::JobBuilder::at_least).
    TooSoon,
}

/// Does work once for each key, such as the id of a payment: an idempotency key.
///
/// **If the process dies after the work and before the store remembers it, the work is done
/// again.** Make its writes refuse a second time, or give them the fencing token.
///
/// It needs [`Capability::SharedLocks`](lock_core::Capability::SharedLocks).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use lock_core::{Error, LockClient};
/// use lock_memory::MemoryProvider;
/// use lock_recipes::{Once, Run, Skipped};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let payments = Once::new(&locks, "payment", Duration::from_secs(24 * 60 * 60))?; // at start-up
///
/// for _ in 0..2 {
///     let paid = payments.run("7f3a", async |_| Ok::<_, Error>("receipt 12")).await?;
///     match paid {
///         Run::Done(receipt) => println!("{receipt}"),
///         Run::Skipped(Skipped::DoneAlready) => println!("paid before"),
///         Run::Skipped(why) => println!("try again later: {why:?}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Once {
    locks: LockClient,
    name: String,
    memory: Memory,
}

impl Once {
    /// Describes a kind of work, each of which is remembered for a time after it was done.
    ///
    /// # Errors
    ///
    /// Those for which no work could be remembered: the store lacks a capability, or keeps no lease
    /// for so long.
    pub fn new(locks: &LockClient, name: impl Into<String>, remember: Duration) -> Result<Self> {
        let name = name.into();
        let memory = Memory::new(locks, remember, &format!("{name}/done/1"))?;
        Ok(Self { locks: locks.clone(), name, memory })
    }

    /// Does the work for this key, unless it was done before or is being done.
    ///
    /// Work that returns an error was not done, so the next call does it.
    ///
    /// # Errors
    ///
    /// That of the work, and those of [`run`](lock_core::Acquire::run). If the store could not
    /// remember the work, the error says so.
    ///
    /// # Cancel safety
    ///
    /// **Dropping the future drops the work, and the next call does it again**, even if only the
    /// last step was missing. A web framework drops the handler when its client disconnects, so
    /// call this in a task of its own there.
    pub async fn run<T, E, W, F>(&self, key: impl AsRef<str>, work: W) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let (name, key) = (&self.name, key.as_ref());
        // Keys come from clients, so no key may look like the note of another one.
        let (lock, note) = (format!("{name}/run/{key}"), format!("{name}/done/{key}"));
        let running = self.locks.lock(lock).no_wait().run(async |lease| {
            if self.memory.has(&note).await? {
                return Ok(Run::Skipped(Skipped::DoneAlready));
            }
            let output = work(lease).await?;
            self.memory.note(&note).await?;
            Ok(Run::Done(output))
        });
        unless_held(running.await)
    }
}

/// Turns the refusal of a lock into a run that was skipped.
pub(crate) fn unless_held<T, E: From<Error>>(run: Result<Result<Run<T>, E>>) -> Result<Run<T>, E> {
    match run {
        Ok(run) => run,
        Err(error) if error.is_held_by_another() => Ok(Run::Skipped(Skipped::RunningElsewhere)),
        Err(error) => Err(error.into()),
    }
}
