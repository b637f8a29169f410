//! Notices when a store reports a key as held although no owner should hold it any more.
//!
//! That is never unsafe, so it only serves to name the likely cause if the case then fails.

use std::collections::HashMap;

use lock_core::OwnerToken;
use lock_core::clock::Moment;

use crate::base::failure::Cause;

/// The owners that may hold one key.
#[derive(Default)]
pub(super) struct Vacancy {
    /// The latest time at which each owner's lease ends, if that is known.
    ends: HashMap<OwnerToken, Option<Moment>>,
    released: Option<Moment>,
}

impl Vacancy {
    pub(super) fn may_hold(&mut self, owner: OwnerToken) {
        self.ends.insert(owner, None);
    }

    pub(super) fn holds(&mut self, owner: OwnerToken, until: Moment, now: Moment) {
        self.ends.retain(|_, ends| ends.is_none_or(|ends| now < ends));
        self.ends.insert(owner, Some(until));
    }

    pub(super) fn does_not_hold(&mut self, owner: OwnerToken) {
        self.ends.remove(&owner);
    }

    pub(super) fn released(&mut self, owner: OwnerToken, now: Moment) {
        self.ends.remove(&owner);
        self.released = Some(now);
    }

    /// Explains why an attempt that was sent at this time was rejected, unless it had a rival.
    pub(super) fn explain_rejection(&self, sent: Moment) -> Option<Cause> {
        let has_rival = self.ends.values().any(|ends| ends.is_none_or(|ends| sent < ends));
        if has_rival || self.released.is_some_and(|released| sent < released) {
            None
        } else if self.ends.is_empty() {
            self.released.map(|_| Cause::StaleRead)
        } else {
            Some(Cause::LateExpiry)
        }
    }
}
