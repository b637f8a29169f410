//! Occurrences that have failed for good, because another attempt would end in the same way.
//!
//! Their marker has a key of its own, since versions before 0.3.0 would take any holder of
//! `<name>/done/…` for a success.

use std::fmt::Display;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::{Capability, Error, ErrorKind, Result};

use super::Job;
use crate::markers::Marker;
use crate::occurrence::Occurrence;

impl Job {
    /// Fails an occurrence for good, so that no replica attempts it again by itself.
    ///
    /// Call this from the work, on the job that runs it or a clone, and then return `Err`.
    /// [`serve`](Self::serve) counts the occurrence as failed at once, and [`run`](Self::run) skips
    /// it as [`GaveUp`](crate::Skipped::GaveUp). Every replica needs
    /// [`allow_giving_up`](crate::JobBuilder::allow_giving_up).
    ///
    /// This writes the marker `<name>/fail/<occurrence>`, which lasts for the
    /// [`remember`](crate::JobBuilder::remember) time, or until you revoke it. A
    /// [requested retry](Self::request_retry) ignores the marker, and a success overrides it.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::Invalid`] without `allow_giving_up`, or with the store's error if
    /// the marker could not be written within a minute. In that case, `serve` still counts the
    /// occurrence as failed, but `run` may repeat it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the marker may not have been written.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::io::ErrorKind;
    ///
    /// use leasehold::LockClient;
    /// use leasehold::recipes::{Job, Schedule};
    ///
    /// async fn serve(locks: &LockClient, nightly: Schedule) -> leasehold::Result<()> {
    ///     let job = Job::builder(locks, "import").allow_giving_up().build()?;
    ///     job.serve(nightly, async |run| {
    ///         let result = import().await;
    ///         if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidData) {
    ///             job.give_up(run.occurrence()).await?; // a retry would find the same data
    ///         }
    ///         result
    ///     })
    ///     .await
    /// }
    /// # async fn import() -> std::io::Result<()> { Ok(()) }
    /// ```
    pub async fn give_up(&self, occurrence: &Occurrence) -> Result<()> {
        let Some(given_up) = &self.given_up else {
            let message = format!("the job `{}` must be built with `allow_giving_up`", self.name);
            return Err(Error::new(ErrorKind::Invalid, message));
        };
        *locked(given_up) = Some(occurrence.clone());

        let marker = self.success_marker(occurrence, Duration::ZERO);
        Marker { key: self.failure_key(occurrence), ..marker }.hold().await
    }

    /// Returns the occurrence that this job or a clone has given up since the last call.
    pub(crate) fn take_given_up(&self) -> Option<Occurrence> {
        locked(self.given_up.as_ref()?).take()
    }

    /// Returns whether the occurrence must be skipped. The caller must hold the job's lock.
    pub(crate) async fn is_given_up(&self, occurrence: Option<&impl Display>) -> Result<bool> {
        let Some(occurrence) = self.given_up.as_ref().and(occurrence) else { return Ok(false) };
        let key = self.failure_key(occurrence);
        let marker = Marker { key, ..self.marker(occurrence, Duration::ZERO) };

        // A probe would leave a record behind for every occurrence, such as a Kubernetes Lease.
        let found = match self.locks.capabilities().has(Capability::Inspect) {
            true => marker.retry(Error::is_unavailable, || marker.look()).await,
            false => marker.exists().await,
        };
        // An ACL may predate this key.
        found.or_else(|error| if error.is_denied() { Ok(false) } else { Err(error) })
    }

    /// Returns the marker's key, which fits wherever that of a success does.
    fn failure_key(&self, occurrence: &impl Display) -> String {
        format!("{}/fail/{occurrence}", self.name)
    }
}
