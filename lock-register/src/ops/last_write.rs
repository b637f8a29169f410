//! Remembers a holder's last write, so that its release need not read the record first.
//!
//! If the swap succeeds, the record is still the remembered one, so a read would only have added
//! the store's clock. A release needs that to notice that its lease has expired, and to grant the
//! key to waiters. It therefore skips the read only if the client's own clock shows that the lease
//! is valid, and the record has no other holder and no waiter. If the swap fails, the release has
//! lost a race like any other. Acquisitions, renewals and undos always read.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::OwnerToken;
use lock_core::backend::{Claim, Mode, Ttl};
use lock_core::clock::Moment;

use crate::contract::register::{Found, NewRecord, Register};
use crate::contract::time::Time;
use crate::record::Record;

/// A provider's last write to a key, if it is known to have succeeded.
#[derive(Default)]
pub(crate) struct LastWrite(Mutex<Option<Written>>);

/// A write by an exclusive claim.
pub(crate) struct Written {
    writer: OwnerToken,
    new: NewRecord,
    /// The store's clocks at the read that the write is based on.
    time: Time,
    /// The client's clock before that read.
    since: Moment,
}

impl Written {
    /// Copies a write, unless its claim's release will have to read anyway.
    pub(crate) fn new<R: Register>(
        register: &R,
        claim: &Claim,
        new: &NewRecord,
        time: &Time,
        since: Moment,
    ) -> Option<Self> {
        let is_useful =
            claim.mode() == Mode::Exclusive && register.version_of(new.as_write()).is_some();
        let writer = *claim.owner_token();
        is_useful.then(|| Self { writer, new: new.clone(), time: time.clone(), since })
    }
}

impl LastWrite {
    pub(crate) fn set(&self, written: Option<Written>) {
        *locked(&self.0) = written;
    }

    /// Returns what a claim's release can use in place of a read, at most once.
    pub(crate) fn take<R: Register>(
        &self,
        register: &R,
        claim: &Claim,
        now: Moment,
    ) -> Option<Found<R::Version>> {
        let Written { new, time, since, .. } =
            locked(&self.0).take_if(|last| last.writer == *claim.owner_token())?;
        let write = new.as_write();
        let found = (register.version_of(write)?, write.record.to_vec());
        let record = Record::found(register, claim.key(), Some(&found), &time).ok()?;
        let may_skip = record.allows_unread_release(claim, &time, now.since(since));
        may_skip.then_some(Found { record: Some(found), time })
    }
}

impl fmt::Debug for LastWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastWrite")
    }
}

impl Record {
    /// Returns whether a claim is alone in this record, with an exclusive lease that is still valid
    /// when `elapsed` has passed since `time`.
    pub(crate) fn allows_unread_release(
        &self,
        claim: &Claim,
        time: &Time,
        elapsed: Duration,
    ) -> bool {
        let ([lease], Some(ends)) = (&*self.holders, self.expiry_of(claim)) else { return false };
        let left = Ttl::new(Duration::from_micros(ends.saturating_sub(time.expiry(0))));
        lease.mode() == Mode::Exclusive
            && lease.offered.is_none()
            && self.queue.places().is_empty()
            && self.foreign.is_none()
            && left.is_ok_and(|left| elapsed < left.validity())
    }
}
