//! Types that report a lost lock, or one at risk of being lost.

use std::fmt;

use crate::error::Error;

/// The reason a held lock was lost.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// use leasehold::loss::Loss;
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> lock_core::Result<()> {
///
/// # let store = MemoryProvider::new();
/// # let locks = LockClient::new(store.clone());
/// let guard = locks.lock("invoice/42").acquire().await?;
/// store.take_over(guard.key())?; // as an operator might
/// let _ = guard.renew_to(std::time::Duration::from_secs(30)).await;
/// match guard.lost().await {
///     Some(Loss::NotYours) => println!("another owner has the key"),
///     other => panic!("{other:?}"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Loss {
    /// The backend reported that this owner does not hold the key.
    ///
    /// Either the lease expired, or another process deleted or took over the key.
    NotYours,
    /// No renewal was confirmed in time, so the lease may have expired.
    #[non_exhaustive]
    Expired {
        /// The error from the last renewal, if it failed.
        cause: Option<Error>,
        /// Automatic renewal was enabled but did not get to run, because the runtime was blocked or
        /// the process was paused.
        stalled: bool,
    },
    /// The lock reached its [maximum hold time](crate::Acquire::max_hold), or a job's blocked work
    /// or [task](crate::Lease::spawn) has outlasted the job's `at_most`.
    MaxHold,
    /// Consecutive renewal failures reached the [configured
    /// limit](crate::Acquire::max_renewal_failures).
    ///
    /// The lease may not have expired yet.
    #[non_exhaustive]
    GaveUp {
        /// The number of consecutive failed renewals.
        failures: u32,
        /// The error from the last renewal.
        cause: Error,
    },
}

impl Loss {
    /// Returns a short name for the reason, such as `not_yours`, for use as a metric label.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::NotYours => "not_yours",
            Self::Expired { .. } => "expired",
            Self::MaxHold => "max_hold",
            Self::GaveUp { .. } => "gave_up",
        }
    }

    /// Returns the error that caused the loss, if there is one.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_memory as memory; }
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// use leasehold::memory::{Fault, Faults, Verb};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// # let faults = Faults::new();
    /// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
    /// let guard = locks.lock("k").ttl(Duration::from_millis(90)).acquire().await?;
    /// faults.always(Verb::Renew, Fault::unavailable());
    /// let loss = guard.lost().await.expect("no renewal succeeds");
    /// assert!(loss.cause().is_some_and(|cause| cause.is_unavailable()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn cause(&self) -> Option<&Error> {
        match self {
            Self::Expired { cause, .. } => cause.as_ref(),
            Self::GaveUp { cause, .. } => Some(cause),
            Self::NotYours | Self::MaxHold => None,
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::GaveUp { failures, .. } = self {
            return write!(
                f,
                "{failures} consecutive renewals failed, reaching the configured limit"
            );
        }

        f.write_str(match self {
            Self::NotYours => "the backend reported that this owner no longer holds the lock",
            Self::Expired { stalled: true, .. } => {
                "the lease was not renewed in time, because its renewal was never polled: the \
                 process was paused or its runtime was blocked"
            }
            Self::Expired { cause: None, .. } => "the lease was not renewed in time",
            Self::Expired { cause: Some(_), .. } => "the lease could not be renewed in time",
            Self::MaxHold => "the lock reached its maximum hold time",
            Self::GaveUp { .. } => "too many consecutive renewals failed",
        })
    }
}

/// A warning that renewals are failing, although the lock is still held.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_memory as memory; }
/// # use lock_core::LockClient;
/// # use lock_memory::MemoryProvider;
/// # use std::time::Duration;
/// use leasehold::memory::{Fault, Faults, Verb};
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> lock_core::Result<()> {
///
/// # let faults = Faults::new();
/// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
/// let guard = locks.lock("invoice/42").acquire().await?;
/// faults.always(Verb::Renew, Fault::unavailable());
/// assert!(guard.renew_to(Duration::from_secs(30)).await.is_err());
/// let risk = guard.at_risk().await.expect("the lock is still held");
/// assert_eq!(risk.failures, 1);
/// println!("take on no new work: {}", risk.cause);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AtRisk {
    /// The number of consecutive failed renewals.
    pub failures: u32,
    /// The error from the last renewal.
    pub cause: Error,
}
