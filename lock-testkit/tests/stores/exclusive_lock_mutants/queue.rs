//! The wait queue and hand-overs.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use lock_core::OwnerToken;
use lock_core::backend::{Claim, Grant, Release, Signal, SignalSender, Subscription, Transfer};
use lock_core::clock::Moment;

use super::acquire::truncate_metadata;
use super::backend::{BuggyLock, Lease, Tables, in_thirty_two_bits};
use super::bug::Bug;
use super::rows::{trimmed, truncated};
use super::verdict::between_steps;

/// The waiters for one key.
#[derive(Debug, Default)]
pub(crate) struct WaitQueue {
    waiters: HashMap<OwnerToken, (Claim, SignalSender)>,
    order: Vec<OwnerToken>,
    /// Only mutants read this field and the next.
    arrivals: usize,
    numbers: HashMap<OwnerToken, usize>,
}

impl WaitQueue {
    /// Returns the number of open subscriptions.
    pub(crate) fn listening(&self) -> usize {
        self.waiters.values().filter(|(_, sender)| !sender.is_closed()).count()
    }

    pub(crate) fn waiting(&self, bug: Option<Bug>) -> usize {
        match bug {
            Some(Bug::InspectCountsNoWaiters) => 0,
            Some(Bug::InspectCountsFormerWaiters) => self.arrivals,
            _ => self.order.len(),
        }
    }

    pub(crate) fn sender_of(&self, owner: &OwnerToken) -> Option<SignalSender> {
        self.waiters.get(owner).map(|(_, sender)| sender.clone())
    }
}

impl BuggyLock {
    pub(crate) fn add_subscriber(&self, tables: &mut Tables, sender: SignalSender) {
        let queue = tables.queues.entry(self.queue_name()).or_default();
        queue.waiters.insert(self.owner(), (self.claim.clone(), sender));
    }

    pub(crate) fn enqueue(&self, tables: &mut Tables) {
        if self.has(Bug::QueueForgetsLongKeys) && self.row().len() > 255 {
            return;
        }
        if self.has(Bug::OneQueueEntryPerOwner) {
            let here = self.queue_name();
            let others = tables.queues.iter_mut().filter(|(name, _)| **name != here);
            others.for_each(|(_, queue)| queue.order.retain(|queued| *queued != self.owner()));
        }
        let Some(queue) = tables.queues.get_mut(&self.queue_name()) else { return };
        let owner = self.owner();
        let waits = queue.waiters.get(&owner).is_some_and(|(_, sender)| !sender.is_closed());
        if self.has(Bug::RetryLosesItsPosition) {
            queue.order.retain(|queued| *queued != owner);
        }
        if (waits || self.has(Bug::PlainAttemptEnqueues)) && !queue.order.contains(&owner) {
            if self.has(Bug::WaitersAreCapped) && queue.order.len() >= 64 {
                return;
            }
            queue.order.push(owner);
            queue.arrivals += 1;
            queue.numbers.insert(owner, queue.arrivals);
            if self.has(Bug::QueueCollidesWithKeys) {
                let colliding = Lease { owner, expires_at: self.expires_at(self.claim.ttl()) };
                tables.leases.insert(format!("{}:queue", self.row()), colliding);
            }
            self.enqueued_here.store(true, Ordering::SeqCst);
        }
        if self.has(Bug::PlainAttemptEnqueues) && !waits {
            let (sender, subscription) = Subscription::channel();
            std::mem::forget(subscription);
            queue.waiters.insert(owner, (self.claim.clone(), sender));
        }
    }

    /// Adds the owner to the listeners that receive a hint at the next release.
    pub(crate) fn listen(&self, tables: &mut Tables) {
        let Some(queue) = tables.queues.get(&self.queue_name()) else { return };
        if let Some((_, sender)) = queue.waiters.get(&self.owner()) {
            let sender = sender.clone();
            let row = match self.shared.bug {
                Some(Bug::ListeningFoldsTheKey) => self.row().to_lowercase(),
                _ => self.row_if(Bug::ListeningTruncatesTheKey, truncated),
            };
            if self.has(Bug::OneListenerPerOwner) {
                let all = tables.listeners.values_mut();
                all.for_each(|listeners| listeners.retain(|(owner, _)| *owner != self.owner()));
            }
            tables.listeners.entry(row).or_default().push((self.owner(), sender));
        }
    }

    pub(crate) fn dequeue(&self, tables: &mut Tables, owner: OwnerToken) {
        if let Some(queue) = tables.queues.get_mut(&self.queue_name()) {
            if self.has(Bug::LongQueuesKeepUndoneWaiters) && queue.order.len() > 64 {
                return;
            }
            queue.order.retain(|queued| *queued != owner);
            if !self.has(Bug::UndoKeepsTheSubscription) {
                queue.waiters.remove(&owner);
            }
        }
        if let Some(listeners) = tables.listeners.get_mut(&self.row()) {
            listeners.retain(|(listener, _)| *listener != owner);
        }
    }

    pub(crate) fn dequeue_everywhere(&self, tables: &mut Tables, owner: OwnerToken) {
        tables.queues.values_mut().for_each(|queue| queue.order.retain(|queued| *queued != owner));
    }

    /// Grants a free key to the head of its queue, unless the head is `requester`.
    pub(crate) fn serve(&self, tables: &mut Tables, requester: Option<OwnerToken>) {
        let queue = tables.queues.entry(self.queue_name()).or_default();
        queue.order.retain(|owner| {
            queue.waiters.get(owner).is_some_and(|(_, sender)| !sender.is_closed())
        });
        if requester.is_some() && queue.order.first().copied() == requester {
            return;
        }
        let head = match self.shared.bug {
            Some(Bug::QueueIsAStack) => queue.order.len().saturating_sub(1),
            Some(Bug::QueueSortedAsText) => {
                let number = |(_, owner): &(usize, &OwnerToken)| queue.numbers[*owner].to_string();
                queue.order.iter().enumerate().min_by_key(number).map_or(0, |(head, _)| head)
            }
            _ => 0,
        };
        let Some(owner) = queue.order.get(head).copied() else { return };
        let (claim, sender) = queue.waiters[&owner].clone();
        if !self.has(Bug::DeadWaiterStaysAtTheHead) {
            queue.order.remove(head);
        }
        let window = match self.shared.bug {
            Some(Bug::QueueGrantsForTheWholeTtl) => claim.ttl().as_duration(),
            Some(Bug::QueueGrantsForTheWholeWindow) => Signal::CONFIRM_WINDOW,
            _ => Signal::CONFIRM_WINDOW.min(claim.ttl().as_duration()),
        };
        if !self.has(Bug::QueueMintsNothing) {
            self.mint(tables);
        }
        let lease = Lease { owner, expires_at: self.now().after(window) };
        tables.leases.insert(self.row(), lease);
        self.put_metadata(
            tables,
            &claim,
            [Bug::QueueTruncatesMetadata, Bug::QueueKeepsOldMetadata],
        );
        if !self.has(Bug::QueueSendsNoSignal) {
            sender.send(Signal::Granted);
        }
    }

    pub(crate) async fn transfer(&self, next: &Claim) -> Transfer {
        if self.has(Bug::HandOverInTwoSteps) {
            let mine = self.find(&self.tables(), &self.row(), false).lease;
            if mine.is_some_and(|lease| self.is_mine(&self.tables(), &lease)) {
                self.tables().leases.remove(&self.row());
                between_steps().await;
                return self.grant_to(&mut self.tables(), next);
            }
        }
        let tables = &mut *self.tables();
        let ignores_expiry = self.has(Bug::HandOverIgnoresExpiry);
        let row = self.row_if(Bug::HandOverTrimsTheKey, trimmed);
        let found = self.find(tables, &row, ignores_expiry);
        let repeated = found.lease.filter(|lease| lease.owner == *next.owner_token());
        if let Some(lease) = repeated.filter(|_| !self.has(Bug::HandOverNotIdempotent)) {
            let mut expires_at = self.expires_at(next.ttl());
            if !self.has(Bug::RepeatedHandOverShortens) {
                expires_at = expires_at.max(lease.expires_at);
            }
            tables.leases.insert(self.row(), Lease { expires_at, ..lease });
            return self.transferred(tables);
        }
        let mine = |lease: &Lease| self.is_mine(tables, lease) || self.has(Bug::HandOverByAnyone);
        if !found.lease.as_ref().is_some_and(mine) {
            if !self.has(Bug::HandOverLeavesNoTombstone) {
                let until = self.now().after(Release::TOMBSTONE);
                tables.tombstones.insert(self.tombstone(), until);
            }
            return Transfer::NotHeld;
        }
        let undone = tables.tombstones.contains_key(&(self.tombstone().0, *next.owner_token()));
        if undone && !self.has(Bug::HandOverToUndoneOwner) {
            tables.leases.remove(&self.row());
            if !self.has(Bug::RejectedHandOverStrandsTheQueue) {
                self.serve(tables, None);
            }
            return Transfer::Refused;
        }
        self.grant_to(tables, next)
    }

    fn grant_to(&self, tables: &mut Tables, next: &Claim) -> Transfer {
        let mut expires_at = self.expires_at(next.ttl());
        if let Some(lease) = tables.leases.get(&self.row())
            && self.has(Bug::HandOverKeepsTheExpiry)
        {
            expires_at = lease.expires_at;
        }
        match self.shared.bug {
            Some(Bug::HandOverInWholeSeconds) => {
                expires_at = self.expiry_in_whole_seconds(next.ttl());
            }
            Some(Bug::HandOverInThirtyTwoBits) => {
                expires_at = self.now().after(in_thirty_two_bits(next.ttl().as_duration()));
            }
            Some(Bug::HandOverNeverExpires) => expires_at = Moment::NEVER,
            Some(Bug::HandOverClearsTheQueue) => drop(tables.queues.remove(&self.queue_name())),
            Some(Bug::HandOverGivesEverything) => {
                let mine = tables.leases.values_mut().filter(|lease| lease.owner == self.owner());
                mine.for_each(|lease| lease.owner = *next.owner_token());
            }
            Some(Bug::HandOverLeavesEveryQueue) => {
                self.dequeue_everywhere(tables, *next.owner_token());
            }
            _ => {}
        }
        if !self.has(Bug::HandOverMintsNothing) {
            self.mint(tables);
        }
        tables.leases.insert(self.row(), Lease { owner: *next.owner_token(), expires_at });
        tables.former.insert(self.row(), self.owner());
        self.put_metadata(
            tables,
            next,
            [Bug::HandOverTruncatesMetadata, Bug::HandOverKeepsOldMetadata],
        );
        if self.has(Bug::HandOverDropsMetadata) {
            tables.metadata.remove(&self.row());
        }
        if !self.has(Bug::HandOverKeepsQueueEntry) {
            self.dequeue(tables, *next.owner_token());
        }
        self.transferred(tables)
    }

    fn put_metadata(&self, tables: &mut Tables, of: &Claim, [truncates, keeps]: [Bug; 2]) {
        let metadata = of.metadata();
        if metadata.is_empty() && self.has(keeps) {
            return;
        }
        let metadata =
            if self.has(truncates) { truncate_metadata(metadata) } else { metadata.clone() };
        tables.metadata.insert(self.metadata_row(*of.owner_token()), metadata);
    }

    fn transferred(&self, tables: &Tables) -> Transfer {
        let queue = tables.queues.get(&self.queue_name());
        let others = queue.is_some_and(|queue| !queue.order.is_empty());
        let grant = Grant::new(self.fencing(tables));
        Transfer::Granted { grant, others: others && !self.has(Bug::HandOverHidesWaiters) }
    }

    /// If that bug is injected, keeps a confirmed queue grant from being extended to its full TTL.
    pub(crate) fn confirm_keeps_the_window(
        &self,
        expires_at: &mut lock_core::clock::Moment,
        lease: &Lease,
    ) {
        if self.has(Bug::ConfirmingKeepsTheWindow)
            && lease.expires_at.since(self.now()) <= Signal::CONFIRM_WINDOW
        {
            *expires_at = lease.expires_at;
        }
    }
}
