//! The result of a run, and keeping it when the lease is lost after the work has succeeded.

use std::time::Duration;

use lock_core::loss::Loss;
use lock_core::{Error, ErrorKind, Lease, Result};
use tokio::task::JoinHandle;

use crate::markers::Marker;

/// The outcome of a run that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the run may have been skipped"]
pub enum Run<T> {
    /// The work ran and produced this output.
    Done(T),
    /// The work was not started.
    Skipped(Skipped),
}

impl<T> Run<T> {
    /// Returns the work's output, unless it was skipped.
    pub fn output(self) -> Option<T> {
        match self {
            Self::Done(output) => Some(output),
            Self::Skipped(_) => None,
        }
    }
}

/// Why a run was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Skipped {
    /// Another process is running the work.
    RunningElsewhere,
    /// The work has already succeeded.
    DoneAlready,
    /// The previous run started less than [`at_least`](crate::JobBuilder::at_least) ago.
    TooSoon,
    /// The occurrence is so old that the store may have forgotten a successful run. See
    /// [`remember`](crate::JobBuilder::remember).
    TooOld,
    /// An earlier attempt has [given up](crate::Job::give_up) the occurrence.
    GaveUp,
}

/// The output of work that succeeded, and what may have gone wrong around it.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use = "the work may not have been recorded"]
pub struct Finished<T> {
    /// The work's output.
    pub output: T,
    /// Whether the success was recorded in the store. If not, the work may run again.
    pub recorded: Result<()>,
    /// Whether the lock was held until the work finished. If not, another process may have run the
    /// same work concurrently.
    pub held: Result<()>,
}

impl<T> Run<Finished<T>> {
    /// Treats any problem after the work as an error.
    pub(crate) fn checked(self) -> Result<Run<T>> {
        match self {
            Self::Done(Finished { output, recorded, held }) => {
                recorded.and(held).map(|()| Run::Done(output))
            }
            Self::Skipped(reason) => Ok(Run::Skipped(reason)),
        }
    }
}

/// How the part of a run that holds the lock ended: skipped, successful (`None`) or failed.
pub(crate) type Ended<E> = Result<Option<Skipped>, E>;

/// Holds a run's success outside the future that is dropped when the lease is lost.
pub(crate) struct Success<T>(Option<Recording<T>>);

struct Recording<T> {
    finished: Finished<T>,
    lease: Lease,
    /// Writes the marker. As a task, it continues under the lock if the caller goes away.
    task: Option<JoinHandle<Result<()>>>,
}

impl<T> Success<T> {
    pub(crate) fn none() -> Self {
        Self(None)
    }

    /// Keeps the output of the work, and writes its marker.
    pub(crate) async fn record(&mut self, output: T, lease: Lease, marker: Option<Marker>) {
        self.record_with(output, lease, marker.map(Marker::write)).await;
    }

    /// Like [`record`](Self::record), with a future that writes the marker.
    pub(crate) async fn record_with(
        &mut self,
        output: T,
        lease: Lease,
        write: Option<impl Future<Output = Result<()>> + Send + 'static>,
    ) {
        let finished = Finished { output, recorded: Ok(()), held: lease.check(Duration::ZERO) };
        let task = write.map(|write| lease.spawn(write));
        self.0.insert(Recording { finished, lease, task }).wait().await;
    }

    /// Combines the success, if there was one, with the result of running under the lock.
    ///
    /// If the lease was lost, this waits for the marker until `end_of_grace` resolves.
    pub(crate) async fn conclude<E: From<Error>>(
        self,
        run: Result<Ended<E>>,
        end_of_grace: impl Future<Output = ()>,
    ) -> Result<Run<Finished<T>>, E> {
        let Some(mut recording) = self.0 else {
            return match run {
                Ok(ended) => Ok(Run::Skipped(ended?.unwrap_or(Skipped::DoneAlready))),
                Err(error) if error.is_held_by_another() => {
                    Ok(Run::Skipped(Skipped::RunningElsewhere))
                }
                Err(error) => Err(error.into()),
            };
        };

        match run.err() {
            Some(error) if error.is_cancelled() && recording.task.is_some() => {
                recording.finished.recorded = Err(cancelled().with_source(error));
                return Ok(Run::Done(recording.finished));
            }
            // Expiry after the work is harmless, but a key that was taken away may have been gone
            // for some time.
            Some(error) if error.is_lost() && recording.finished.held.is_ok() => {
                let loss = recording.lease.lost().await;
                if !matches!(loss, Some(Loss::Expired { .. })) {
                    recording.finished.held = Err(error);
                }
            }
            _ => {}
        }

        tokio::select! {
            biased;
            () = recording.wait() => {}
            () = end_of_grace => recording.finished.recorded = Err(cancelled()),
        }
        Ok(Run::Done(recording.finished))
    }
}

/// Builds the error for a marker that a shutdown has left to be written in the background.
fn cancelled() -> Error {
    let message = "the work succeeded, but was cancelled before that was recorded";
    Error::new(ErrorKind::Cancelled, message)
}

impl<T> Recording<T> {
    async fn wait(&mut self) {
        let Some(task) = &mut self.task else { return };
        self.finished.recorded = task.await.unwrap_or_else(|source| {
            let message = "the work succeeded, but the runtime shut down before that was recorded";
            Err(Error::new(ErrorKind::Cancelled, message).with_source(source))
        });
        self.task = None;
    }
}
