//! Occurrences that have failed for good, because another attempt would end in the same way.
//!
//! Only `lockctl` can tell such a failure, so nothing here is public API, and other jobs send no
//! request for it. The marker has a key of its own, since versions before 0.3.0 would take any
//! holder of `<name>/done/…` for a success.

use std::fmt::Display;
use std::time::Duration;

use lock_core::{Capability, Error, Result};

use super::Job;
use crate::markers::Marker;
use crate::occurrence::Occurrence;

impl Job {
    /// Makes the job skip abandoned occurrences, unless an operator requests a retry.
    #[doc(hidden)]
    #[must_use]
    pub fn __skipping_abandoned(self) -> Self {
        Self { skips_abandoned: true, ..self }
    }

    /// Marks an occurrence as abandoned, for as long as its success would be remembered.
    #[doc(hidden)]
    pub async fn __abandon(&self, occurrence: &Occurrence) -> Result<()> {
        let marker = self.marker(occurrence, occurrence.time_left());
        Marker { key: self.__abandoned_key(occurrence), ..marker }.write().await
    }

    /// Returns the marker's key, which fits wherever that of a success does.
    #[doc(hidden)]
    pub fn __abandoned_key(&self, occurrence: &impl Display) -> String {
        format!("{}/fail/{occurrence}", self.name)
    }

    /// Returns whether the occurrence must be skipped. The caller must hold the job's lock.
    pub(crate) async fn is_abandoned(&self, occurrence: Option<&impl Display>) -> Result<bool> {
        let Some(occurrence) = occurrence.filter(|_| self.skips_abandoned) else {
            return Ok(false);
        };
        let key = self.__abandoned_key(occurrence);
        let marker = Marker { key, ..self.marker(occurrence, Duration::ZERO) };

        // A probe would leave a record behind for every occurrence, such as a Kubernetes Lease.
        let found = match self.locks.capabilities().has(Capability::Inspect) {
            true => marker.retry(Error::is_unavailable, || marker.look()).await,
            false => marker.exists().await,
        };
        // An ACL may predate this key.
        found.or_else(|error| if error.is_denied() { Ok(false) } else { Err(error) })
    }
}
