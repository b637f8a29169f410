//! Renewal: checking the owner and extending the lease.

use std::sync::atomic::Ordering;

use lock_core::backend::{Renewal, Ttl};
use lock_core::clock::Moment;

use super::backend::{BuggyLock, Found, Lease, in_thirty_two_bits};
use super::bug::Bug;

impl BuggyLock {
    pub(crate) fn extend(&self, early: Option<Found>, ttl: Ttl) -> Renewal {
        let tables = &mut *self.tables();
        let row = match self.shared.bug {
            Some(Bug::RenewFoldsTheKey) => self.row().to_lowercase(),
            _ => self.row_unless(Bug::PrefixForgottenByRenew),
        };
        let by_anyone = self.has(Bug::RenewByAnyone);
        let ignores_expiry = self.has(Bug::RenewIgnoresExpiry);
        let found = early.unwrap_or_else(|| self.find(tables, &row, ignores_expiry));
        let elsewhere =
            self.has(Bug::RenewNeedsItsHandle) && !self.granted_here.load(Ordering::SeqCst);
        let undone = self.has(Bug::TombstoneStopsRenewals) && self.is_undone_anywhere(tables);
        let by_former =
            self.has(Bug::RenewByTheFormerOwner) && tables.former.get(&row) == Some(&self.owner());
        let mine = |lease: &Lease| {
            (self.is_mine(tables, lease) || by_anyone || by_former) && !elsewhere && !undone
        };
        let mut expires_at = self.expires_at(ttl);
        let Some(lease) = found.lease.filter(mine) else {
            if self.has(Bug::RenewSetsTheTtlFirst) {
                tables.leases.entry(row).and_modify(|lease| lease.expires_at = expires_at);
            } else if self.has(Bug::RenewRecreates) && found.lease.is_none() {
                tables.leases.insert(row, Lease { owner: self.owner(), expires_at });
                return Renewal::renewed(self.fencing(tables));
            }
            return Renewal::Lost;
        };
        if self.has(Bug::RenewalsAreCapped) {
            let renewals = tables.renewals.entry(row.clone()).or_default();
            *renewals += 1;
            if *renewals > 128 {
                return Renewal::Lost;
            }
        }
        match self.shared.bug {
            Some(Bug::RenewDoesNothing) => expires_at = lease.expires_at,
            Some(Bug::RenewAdds) => expires_at = lease.expires_at.after(ttl.as_duration()),
            Some(Bug::RenewOnlyLengthens) => expires_at = expires_at.max(lease.expires_at),
            Some(Bug::RenewKeepsTheFirstTtl) => expires_at = self.expires_at(self.claim.ttl()),
            Some(Bug::RenewMints) => drop(self.mint(tables)),
            Some(Bug::RenewInThirtyTwoBits) => {
                expires_at = self.now().after(in_thirty_two_bits(ttl.as_duration()));
            }
            Some(Bug::RenewInWholeSeconds) => expires_at = self.expiry_in_whole_seconds(ttl),
            Some(Bug::SubsecondRenewalNeverExpires) if ttl.as_duration().as_secs() == 0 => {
                expires_at = Moment::NEVER;
            }
            Some(Bug::RenewByOwner) => {
                let same_owner =
                    tables.leases.values_mut().filter(|other| other.owner == lease.owner);
                same_owner.for_each(|other| other.expires_at = expires_at);
            }
            _ => {}
        }
        if self.has(Bug::RenewChecksThenExtends) {
            tables.leases.entry(row).and_modify(|lease| lease.expires_at = expires_at);
        } else {
            tables.leases.insert(row, Lease { expires_at, ..lease });
        }
        Renewal::renewed(self.fencing(tables))
    }
}
