//! The store's fenced values.

use std::collections::HashMap;

use lock_core::backend::{Ttl, ValueWrite};
use lock_core::clock::Moment;
use lock_core::{FencedValue, LockKey, ValueVersion};

/// The minimum number of values for a sweep. Below this, it would cost more than it frees.
const MIN_SWEEP_VALUES: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct ValueMap {
    /// Each value with its expiry. May contain expired values until the next sweep.
    values: HashMap<LockKey, (FencedValue, Moment)>,
    /// The number of values that triggers the next sweep.
    sweep_at: usize,
}

impl ValueMap {
    pub(crate) fn read(&self, key: &LockKey, now: Moment) -> Option<&FencedValue> {
        self.values.get(key).filter(|(_, expiry)| now < *expiry).map(|(value, _)| value)
    }

    pub(crate) fn swap(
        &mut self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
        now: Moment,
    ) -> ValueWrite {
        let stored = self.read(key, now).map(|value| value.version);
        if stored == Some(new.version) {
            return ValueWrite::Written;
        }
        if stored != expected {
            return ValueWrite::Conflict;
        }
        self.values.insert(key.clone(), (new.clone(), now.after(ttl.as_duration())));
        if self.values.len() >= self.sweep_at.max(MIN_SWEEP_VALUES) {
            self.values.retain(|_, (_, expiry)| now < *expiry);
            self.sweep_at = self.values.len() * 2;
        }
        ValueWrite::Written
    }
}
