//! One possible state of a key, and how requests and time change it.

use std::time::Duration;

use lock_core::FencingToken;
use lock_core::backend::{Mode, Release, Signal};

use super::request::{Claimed, Owner};

/// One possible state of a key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    /// The holders, in grant order.
    pub(super) holders: Vec<Holder>,
    /// The waiters, in arrival order.
    pub(super) queue: Vec<Claimed>,
    /// Whether a lease has expired since the queue was last served. A store may serve it
    /// immediately or at the next attempt.
    pub(super) unserved: bool,
    /// The tombstones, each with its earliest possible expiry.
    pub(super) undone: Vec<(Owner, Duration)>,
    /// The largest token reported so far.
    pub(super) largest: Option<FencingToken>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Holder {
    pub(super) owner: Owner,
    pub(super) mode: Mode,
    pub(super) seat: Option<u32>,
    pub(super) ends: Duration,
    pub(super) token: Token,
    /// Whether the grant came from the queue, and whether the owner has confirmed it.
    pub(super) queued: bool,
    pub(super) confirmed: bool,
    /// Whether the store must have the holder's metadata. After a grant by the queue, it may only
    /// arrive with the next attempt.
    pub(super) has_metadata: bool,
}

/// How a holder got the key.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum GrantedBy {
    /// An attempt or a hand-over, which needs no confirmation.
    Request,
    /// The queue, whose grant the owner still has to confirm.
    Queue,
}

/// The fencing token of a holder.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Token {
    Reported(Option<FencingToken>),
    /// Not reported yet, but known to be greater than this.
    Above(Option<FencingToken>),
}

impl State {
    pub(super) fn of(&self, owner: Owner) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.owner == owner)
    }

    pub(super) fn of_mut(&mut self, owner: Owner) -> Option<&mut Holder> {
        self.holders.iter_mut().find(|holder| holder.owner == owner)
    }

    pub(super) fn fits(&self, mode: Mode) -> bool {
        mode.fits(self.holders.iter().map(|holder| holder.mode))
    }

    /// Returns the first waiter, if it can be granted the key.
    pub(super) fn next(&self) -> Option<&Claimed> {
        self.queue.first().filter(|head| self.fits(head.mode))
    }

    /// Adds a holder. A permit gets the lowest free seat (guarantee P3).
    pub(super) fn grant(&mut self, claim: Claimed, ends: Duration, by: GrantedBy) {
        let Claimed { owner, mode, .. } = claim;
        self.queue.retain(|waiter| waiter.owner != owner);

        let is_free = |seat: &u32| self.holders.iter().all(|holder| holder.seat != Some(*seat));
        let seat = mode.limit().and_then(|of| (0..of.get()).find(is_free));
        let token = Token::Above(self.largest);
        let queued = by == GrantedBy::Queue;
        let confirmed = !queued;
        let has_metadata = confirmed;
        self.holders.push(Holder {
            owner,
            mode,
            seat,
            ends,
            token,
            queued,
            confirmed,
            has_metadata,
        });
    }

    /// Grants the key to the compatible waiters at the head of the queue, each for one confirmation
    /// window.
    pub(super) fn serve(&mut self, now: Duration) {
        while let Some(head) = self.next().copied() {
            self.grant(head, now + head.ttl.min(Signal::CONFIRM_WINDOW), GrantedBy::Queue);
        }
        self.unserved = false;
    }

    /// Returns this state and, if the store may have served the queue, the resulting state too.
    pub(super) fn served_or_not(&self, now: Duration) -> Vec<Self> {
        let mut all = vec![self.clone()];
        if self.unserved && self.next().is_some() {
            let mut served = self.clone();
            served.serve(now);
            all.push(served);
        }
        all
    }

    /// Removes an owner from the holders and from the queue. Returns whether it held the key.
    pub(super) fn remove(&mut self, owner: Owner, now: Duration) -> bool {
        let held = self.of(owner).is_some();
        self.holders.retain(|holder| holder.owner != owner);
        self.queue.retain(|waiter| waiter.owner != owner);
        if held || !self.unserved {
            self.serve(now);
        }
        held
    }

    pub(super) fn undo(&mut self, owner: Owner, now: Duration) {
        self.forget(owner);
        self.undone.push((owner, now + Release::TOMBSTONE));
    }

    pub(super) fn forget(&mut self, owner: Owner) {
        self.undone.retain(|(undone, _)| *undone != owner);
    }

    pub(super) fn is_undone(&self, owner: Owner, now: Duration) -> bool {
        self.undone.iter().any(|(undone, until)| *undone == owner && now < *until)
    }

    /// Records the token that a response reports for a holder. Returns whether the guarantees allow
    /// it.
    pub(super) fn learn(
        &mut self,
        owner: Owner,
        token: Option<FencingToken>,
        fenced: bool,
    ) -> bool {
        let is_other_reader_with_token = |holder: &Holder| {
            holder.mode == Mode::Shared
                && holder.owner != owner
                && holder.token == Token::Reported(token)
        };
        // On a quorum, concurrent readers may have equal tokens (guarantee F1).
        let is_shared = self.of(owner).is_some_and(|holder| holder.mode == Mode::Shared)
            && self.holders.iter().any(is_other_reader_with_token);

        let Some(holder) = self.of_mut(owner) else { return false };
        let fits = match holder.token {
            Token::Reported(known) => known == token,
            Token::Above(min) => !fenced || token > min || is_shared,
        };
        holder.token = Token::Reported(token);
        self.largest = self.largest.max(token);
        fits
    }

    /// Records a token after a holder has raised it to at least `to`.
    pub(super) fn learn_raised(
        &mut self,
        owner: Owner,
        to: FencingToken,
        now: FencingToken,
    ) -> bool {
        let Some(holder) = self.of_mut(owner) else { return false };
        let fits = match holder.token {
            Token::Reported(before) => Some(now) == before.max(Some(to)),
            Token::Above(min) => now == to || now > to && Some(now) > min,
        };
        holder.token = Token::Reported(Some(now));
        self.largest = self.largest.max(Some(now));
        fits
    }

    /// Returns the possible states at a later time, or `None` if the guarantees do not determine
    /// them.
    ///
    /// If a waiter did not confirm its grant, a store may also skip other waiters from the same
    /// client.
    pub(super) fn at(mut self, now: Duration) -> Option<Vec<Self>> {
        let ended = self.holders.iter().filter(|holder| holder.ends <= now);
        let Some(first) = ended.min_by_key(|holder| holder.ends).copied() else {
            return Some(vec![self]);
        };
        if !first.confirmed || (first.queued && !self.queue.is_empty()) {
            return None;
        }

        self.holders.retain(|holder| holder.owner != first.owner);
        if self.next().is_none() {
            return self.at(now);
        }

        // The store may or may not have served the queue when that lease ended.
        let mut served = self.clone();
        served.serve(first.ends);
        self.unserved = true;
        let mut all = served.at(now)?;
        all.extend(self.at(now)?);
        Some(all)
    }

    /// Returns the possible states after every waiter's subscription has closed. A store may or may
    /// not keep them in the queue.
    pub(super) fn without_subscriptions(self) -> Vec<Self> {
        let mut all = vec![self.clone()];
        for waiter in &self.queue {
            let left = all.clone().into_iter().map(|mut state| {
                state.queue.retain(|other| other.owner != waiter.owner);
                state.unserved = true;
                state
            });
            all.extend(left);
        }
        all
    }

    /// Describes the state for a failure message.
    pub(super) fn describe(&self, now: Duration) -> String {
        let mut text = if self.holders.is_empty() { "free".to_owned() } else { "held by".into() };
        for (number, Holder { owner, mode, ends, confirmed, .. }) in self.holders.iter().enumerate()
        {
            let and = if number == 0 { "" } else { " and" };
            let by = if *confirmed { "" } else { ", granted by the queue and not yet confirmed" };
            text += &format!("{and} owner {owner} ({mode}) for {:?}{by}", *ends - now);
        }

        if let Some(token) = self.largest {
            text += &format!("; the largest reported token is {token}");
        }
        for waiter in &self.queue {
            text += &format!("; owner {} is waiting", waiter.owner);
        }
        for (owner, _) in self.undone.iter().filter(|(_, until)| now < *until) {
            text += &format!("; owner {owner} was undone");
        }
        text
    }
}
