//! Letting a client's permits enter together (guarantees W2 and M3).
//!
//! One attempt per round trip cannot keep a large semaphore busy. So while the store keeps granting
//! permits, each grant invites further waiters to make their attempts. The first refusal ends that,
//! which leaves a full semaphore with one attempt at a time.
//!
//! Concurrent attempts are granted in any order. A waiter that has been overtaken is not passed
//! over again, by invitations or by hand-overs.

use super::{Mail, Mailbox, Offer, WaitQueue, Waiter};
use crate::backend::ProviderInfo;

/// How many waiters at the front of a queue can be entering at once.
const MAX_ENTERING: usize = 64;

/// Whether a permit's waiter is making an attempt, or has been woken for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asking {
    No,
    /// It had not been overtaken when it began.
    InTurn,
    Overtaken,
}

/// What a queue knows about its permits.
#[derive(Debug, Default)]
pub(super) struct Permits {
    /// The last attempt was granted, so more permits may be free.
    has_room: bool,
    /// The highest number of a waiter that has got a permit. All earlier ones have been overtaken.
    pub(super) last_served: u64,
}

impl Permits {
    /// Marks a waiter as asking, unless it is already.
    fn mark_asking(&self, number: u64, mail: &mut Mail) {
        if mail.asking == Asking::No {
            mail.asking =
                if number < self.last_served { Asking::Overtaken } else { Asking::InTurn };
        }
    }
}

impl WaitQueue {
    /// Returns the waiters at the front that can enter together with the head, except those that
    /// are being handed a permit.
    fn unserved(&self) -> impl Iterator<Item = (u64, &Mailbox)> {
        let mode = self.waiters.values().next().map(|head| head.claim.mode());
        let front = self.waiters.iter().take(MAX_ENTERING).map(|(number, one)| (*number, &**one));
        front
            .take_while(move |(_, one)| one.enters_together && Some(one.claim.mode()) == mode)
            .filter(|(_, one)| !matches!(one.mail().offer, Offer::Sent | Offer::Granted(_)))
    }

    /// Wakes a waiter for an attempt. Returns `false` if it is asking already.
    fn invite(&self, number: u64, one: &Mailbox) -> bool {
        let is_idle = one.mail().asking == Asking::No;
        if is_idle {
            one.put(|mail| {
                self.permits.mark_asking(number, mail);
                mail.should_attempt = true;
            });
        }
        is_idle
    }

    /// Has one waiter look for a free permit, even while the head is being handed another.
    pub(super) fn wake_first_unserved(&self) {
        if let Some((number, one)) = self.unserved().next() {
            self.invite(number, one);
        }
    }

    /// Invites up to `count` waiters after a grant to `served`, but none that could overtake another
    /// for a second time.
    fn invite_more(&self, served: u64, mut count: usize) {
        let mut is_owed = false;
        for (number, one) in self.unserved().filter(|(number, _)| *number != served) {
            let was_overtaken = number < self.permits.last_served;
            if count == 0 || is_owed && !was_overtaken {
                return;
            }
            is_owed |= was_overtaken && one.mail().asking != Asking::InTurn;
            count -= usize::from(self.invite(number, one));
        }
    }
}

impl Waiter {
    fn with_permits(&self, change: impl FnOnce(&mut WaitQueue)) {
        if self.mailbox.enters_together {
            self.with_queue(change);
        }
    }

    pub(crate) fn begin_attempt(&self) {
        self.with_permits(|queue| queue.permits.mark_asking(self.number, &mut self.mailbox.mail()));
    }

    /// Records that this waiter has asked without getting a permit.
    pub(crate) fn record_refusal(&self) {
        self.with_permits(|queue| {
            queue.permits.has_room = false;
            self.mailbox.mail().asking = Asking::No;
        });
    }

    /// Records that this waiter's attempt was granted, and invites others if the one before was too.
    pub(crate) fn record_permit(&self, store: &ProviderInfo) {
        self.with_permits(|queue| {
            queue.permits.last_served = queue.permits.last_served.max(self.number);
            if std::mem::replace(&mut queue.permits.has_room, true) {
                // The attempts double in each round trip, unless more of them cost no more requests.
                let count = if store.has_shared_writes { MAX_ENTERING } else { 2 };
                queue.invite_more(self.number, count);
            }
        });
    }
}
