//! Requests for fenced values.
//!
//! A value is written by compare-and-swap, without checking the lock. Requiring a live lease would
//! lose the record of work that ends during an outage. Comparing fencing tokens alone would let a
//! holder overwrite a late write that it never saw.

use super::Engine;
use crate::backend::{Capability, ValueWrite, Values, Verb};
use crate::error::{Effect, Error, ErrorKind, Operation, Result};
use crate::value::{FencedValue, LockKey, Ttl, ValueSnapshot, ValueVersion};

impl Engine {
    fn values(&self, key: &LockKey) -> Result<&dyn Values> {
        self.provider.info().check_key(key)?;
        self.provider.as_values().ok_or_else(|| self.lacks(Capability::Values))
    }

    pub(crate) async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let explain = |error| self.explain(error, Operation::ReadValue, key);
        let values = self.values(key).map_err(explain)?;
        let read = self.request_for_key(key, Verb::ReadValue, |_| values.read_value(key));
        read.await.map_err(explain)
    }

    /// Writes a value, and turns a conflict into an error.
    pub(crate) async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<()> {
        let values = self.values(key)?;
        let mut is_copy = false;
        let send = |stray| {
            is_copy |= stray;
            values.swap_value(key, expected, new, ttl)
        };

        match self.request_for_key(key, Verb::WriteValue, send).await? {
            ValueWrite::Written => Ok(()),
            ValueWrite::Conflict => {
                let message = "the value has changed or expired since it was read; read it again";
                // An earlier copy of this request may have been written and then replaced.
                let effect = if is_copy { Effect::Unknown } else { Effect::NotApplied };
                Err(Error::new(ErrorKind::Conflict, message).with_effect(effect))
            }
        }
    }
}
