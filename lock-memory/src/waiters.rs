//! The queued and listening waiters of a key, in arrival order.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::FixedState;
use lock_core::OwnerToken;
use lock_core::backend::{Claim, Mode, Signal, SignalSender};

/// A map without a random seed. Dropping the store wakes its subscribers in the order of such maps,
/// which must be the same in every run.
pub(crate) type ReproducibleMap<K, V> = HashMap<K, V, FixedState>;

/// The waiters of a key.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// All subscribed owners, including every owner in `queue` and `listeners`.
    subscribed: ReproducibleMap<OwnerToken, Waiter>,
    /// The queued owners, in arrival order.
    queue: BTreeMap<u64, OwnerToken>,
    /// The owners to send a hint to on the next release, in arrival order.
    listeners: BTreeMap<u64, OwnerToken>,
    /// The last sequence number used in `queue` or `listeners`.
    arrivals: u64,
}

#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) claim: Claim,
    pub(crate) sender: SignalSender,
    position: Position,
}

/// Where a subscribed owner is waiting. Kept consistent with `queue` and `listeners`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    /// Nowhere, because it has made no unsuccessful attempt since subscribing or its last hint.
    None,
    /// In `listeners`, with this sequence number.
    Listening(u64),
    /// In `queue`, with this sequence number.
    Queued(u64),
}

/// How an owner waits after an unsuccessful attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    /// The owner does not wait in the store.
    No,
    Listen,
    Enqueue,
}

impl Waiters {
    /// Adds an owner, or replaces an existing owner's sender without changing its position.
    pub(crate) fn subscribe(&mut self, claim: &Claim, sender: SignalSender) {
        let waiter = self.subscribed.entry(*claim.owner_token()).or_insert_with(|| Waiter {
            claim: claim.clone(),
            sender: sender.clone(),
            position: Position::None,
        });
        waiter.sender = sender;
    }

    pub(crate) fn enter(&mut self, owner: &OwnerToken, waiting: Waiting) {
        let Some(waiter) = self.subscribed.get_mut(owner) else { return };
        let number = self.arrivals + 1;
        match (waiting, waiter.position) {
            (Waiting::Listen, Position::None) => {
                waiter.position = Position::Listening(number);
                self.listeners.insert(number, *owner);
            }
            (Waiting::Enqueue, Position::None | Position::Listening(_)) => {
                if let Position::Listening(before) = waiter.position {
                    self.listeners.remove(&before);
                }
                waiter.position = Position::Queued(number);
                self.queue.insert(number, *owner);
            }
            _ => return,
        }
        self.arrivals = number;
    }

    pub(crate) fn leave(&mut self, owner: &OwnerToken) -> Option<Waiter> {
        let waiter = self.subscribed.remove(owner)?;
        match waiter.position {
            Position::None => {}
            Position::Listening(number) => drop(self.listeners.remove(&number)),
            Position::Queued(number) => drop(self.queue.remove(&number)),
        }
        Some(waiter)
    }

    /// Returns the first queued owner whose subscription is still open.
    pub(crate) fn head(&mut self) -> Option<OwnerToken> {
        while let Some((_, owner)) = self.queue.first_key_value() {
            let owner = *owner;
            if self.subscribed.get(&owner).is_some_and(|waiter| !waiter.sender.is_closed()) {
                return Some(owner);
            }
            self.leave(&owner);
        }
        None
    }

    /// Returns the mode in which a subscribed owner claims the key.
    pub(crate) fn mode(&self, owner: &OwnerToken) -> Option<Mode> {
        self.subscribed.get(owner).map(|waiter| waiter.claim.mode())
    }

    /// Sends a hint to the listeners whose mode fits, and unregisters them.
    pub(crate) fn notify_listeners(&mut self, fits: impl Fn(Mode) -> bool) {
        let Self { subscribed, listeners, .. } = self;
        listeners.retain(|_, owner| {
            let waiter = subscribed.get_mut(owner).filter(|waiter| fits(waiter.claim.mode()));
            let Some(waiter) = waiter else { return true };
            waiter.position = Position::None;
            waiter.sender.send(Signal::Hint);
            false
        });
    }

    /// Removes waiters whose subscription has closed, and returns whether any remain.
    pub(crate) fn remove_closed(&mut self) -> bool {
        self.subscribed.retain(|_, waiter| !waiter.sender.is_closed());
        self.queue.retain(|_, owner| self.subscribed.contains_key(owner));
        self.listeners.retain(|_, owner| self.subscribed.contains_key(owner));
        !self.subscribed.is_empty()
    }

    /// Returns the number of queued or listening waiters whose subscription is still open.
    pub(crate) fn count(&self) -> usize {
        let waits =
            |waiter: &&Waiter| waiter.position != Position::None && !waiter.sender.is_closed();
        self.subscribed.values().filter(waits).count()
    }
}
