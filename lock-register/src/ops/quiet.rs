//! Keeps waiters from writing a record so often that its holder never wins a compare-and-swap.
//!
//! A waiter writes when it joins the queue, and again when it gives up. Patient waiters do that
//! once each, but impatient ones keep coming back. Each departure leaves a tombstone, so the record
//! already shows how often that happens.
//!
//! The same writes can stop anyone from acquiring a free key. Waiters join the queue faster than
//! they can leave it, so every grant goes to one that has already given up. Record locks do not
//! prevent that.

use lock_core::backend::{Mode, Release, Signal};

use crate::contract::limits::Limits;
use crate::contract::time::{Time, micros};
use crate::record::Record;

/// The queue closes once this many waiters have left within a third of the holder's TTL, which is
/// the time that a renewal may take (guarantee G6).
const MAX_DEPARTURES: usize = 4;

/// For how many confirmation windows a departure counts while a grant is unconfirmed. Such a lease
/// does not store the holder's TTL, and on a slow store few departures fit into a single window.
const WINDOWS_WHILE_OFFERED: u64 = 3;

impl Record {
    /// Returns whether a waiter may join the queue now. The record must have been advanced to
    /// `time`.
    pub(crate) fn takes_waiters(&self, limits: Limits, time: &Time) -> bool {
        let [lease] = &*self.holders else { return true };
        if lease.mode() != Mode::Exclusive {
            return true;
        }
        if lease.offered.is_some() {
            return self.recent_departures(time) < MAX_DEPARTURES;
        }

        // A holder that can lock the record needs no protection.
        if limits.has_record_locks() {
            return true;
        }
        // An automatic renewal should have succeeded by now, so it may be losing its races.
        let is_late = lease.ends <= time.expiry(lease.ttl / 20 * 11);
        self.departures(lease.ttl / 3, time) < if is_late { 1 } else { MAX_DEPARTURES }
    }

    /// Counts the waiters that have left within the last few confirmation windows.
    pub(crate) fn recent_departures(&self, time: &Time) -> usize {
        self.departures(micros(Signal::CONFIRM_WINDOW) * WINDOWS_WHILE_OFFERED, time)
    }

    /// Counts the waiters that have left within this many microseconds.
    fn departures(&self, period: u64, time: &Time) -> usize {
        let recently = time.expiry(micros(Release::TOMBSTONE).saturating_sub(period));
        self.undone.values().filter(|ends| **ends > recently).count()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lock_core::backend::Claim;

    use super::*;
    use crate::record::transition::Request;

    /// Covers G5.
    #[test]
    fn queue_stays_closed_while_it_grants_the_key_to_impatient_waiters() {
        for has_record_locks in [false, true] {
            stays_closed(Limits::default().with_record_locks(has_record_locks));
        }
    }

    fn stays_closed(limits: Limits) {
        let at = |millis| Time::of_day(Duration::from_millis(millis));
        let claim = || Claim::mint("k", Duration::from_secs(10)).unwrap();
        let request = Request { floor: 0, queues_as: Some(1) };
        let holder = claim();
        let mut record = Record::new(holder.key(), &at(0));
        for claim in [&holder, &claim()] {
            record.attempt(claim, request, limits, &at(0)).unwrap();
        }
        for _ in 1..MAX_DEPARTURES {
            record.release(&claim(), limits.holders(), &at(0));
        }

        record.release(&holder, limits.holders(), &at(2_500));
        assert!(record.holders[0].offered.is_some());
        assert!(record.takes_waiters(limits, &at(2_500)));
        record.release(&claim(), limits.holders(), &at(2_500));
        assert!(!record.takes_waiters(limits, &at(2_500)));
        assert!(record.takes_waiters(limits, &at(3_000)), "the first departures no longer count");
    }
}
