//! Holding the keys of a set: checking them, noticing a loss and releasing them.

use std::fmt;
use std::ops::{Deref, Range};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use lock_core::loss::Loss;
use lock_core::{Error, ErrorKind, Lease, LockGuard, LockKey, Result};

/// Holds all keys of a set. Dropping it releases them in the background.
#[derive(Debug)]
#[must_use = "the keys are released when this is dropped"]
pub struct SetGuard {
    pub(super) guards: Vec<LockGuard>,
    pub(super) leases: SetLease,
}

impl SetGuard {
    /// Releases some locks, and keeps the others. A release that fails is retried in the background.
    pub(super) async fn release_some(&mut self, indices: Range<usize>) {
        self.leases.0.drain(indices.clone());
        join_all(self.guards.drain(indices).map(LockGuard::release)).await;
    }

    /// Releases all keys.
    ///
    /// # Errors
    ///
    /// Returns the error of a failed release, preferring one that says a key was
    /// [lost](ErrorKind::Lost). The other keys are still released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future continues the releases in the background.
    pub async fn release(self) -> Result<()> {
        let released = join_all(self.guards.into_iter().map(LockGuard::release)).await;
        let errors: Vec<_> = released.into_iter().filter_map(Result::err).collect();
        let lost = errors.iter().position(Error::is_lost).unwrap_or(0);
        errors.into_iter().nth(lost).map_or(Ok(()), Err)
    }
}

impl Deref for SetGuard {
    type Target = SetLease;

    fn deref(&self) -> &SetLease {
        &self.leases
    }
}

/// A read-only handle to the keys of a set.
#[derive(Clone, Debug)]
pub struct SetLease(pub(super) Vec<Lease>);

impl SetLease {
    /// Returns the lease of each key, sorted by store and then by key.
    pub fn leases(&self) -> &[Lease] {
        &self.0
    }

    /// Returns whether all keys are held. This reads the clock and performs no I/O.
    pub fn is_held(&self) -> bool {
        self.0.iter().all(Lease::is_held)
    }

    /// Checks that all keys are guaranteed to be held for at least another `min_left`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Lost`], naming the first key that fails the check.
    pub fn check(&self, min_left: Duration) -> Result<()> {
        self.0.iter().try_for_each(|lease| lease.check(min_left))
    }

    /// Waits until the first key is lost. This never completes once the keys are released.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) -> SetLoss {
        let mut losses: FuturesUnordered<_> = self.0.iter().cloned().map(loss_of).collect();
        match losses.next().await {
            Some(loss) => loss,
            None => std::future::pending().await,
        }
    }
}

/// Waits until a key is lost, which never happens once it is released.
pub(super) async fn loss_of(lease: Lease) -> SetLoss {
    match lease.lost().await {
        Some(loss) => SetLoss { key: lease.key().clone(), loss },
        None => std::future::pending().await,
    }
}

/// The first key of a set that was lost, and why.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SetLoss {
    /// The key.
    pub key: LockKey,
    /// Why it was lost.
    pub loss: Loss,
}

impl fmt::Display for SetLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` of the set was lost: {}", self.key.as_str(), self.loss)
    }
}

impl From<SetLoss> for Error {
    fn from(loss: SetLoss) -> Self {
        Self::new(ErrorKind::Lost, loss.to_string())
    }
}
