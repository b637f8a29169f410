//! Decides what one claim asks the nodes of a quorum, and what follows from their answers.
//!
//! This is plain code without I/O and time: answers go in, requests come out. So the provider and
//! the model checker run the same code.
//!
//! | word | meaning |
//! |---|---|
//! | motion | what the owner of the claim wants: to acquire, renew, raise or release |
//! | ask | a request to one node |
//! | vote | what the answer of a node says of the motion |
//! | outcome | what the nodes have decided about the motion |

mod count;
mod message;
mod peer;

pub(crate) use self::message::{Answer, Ask, Motion, Outcome, Reach, Request};
use self::peer::{Patience, Peer, Vote};
use lock_core::FencingToken;

/// The requests of one claim to its nodes, and what their answers have shown.
///
/// There is one motion at a time, and a new one replaces the last. Late answers are heard as well,
/// because only answers show what a node holds. A grant that nobody wants any more is released.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Campaign<E> {
    /// The nodes, by number. A majority is more than half of all of them, also if some are down.
    peers: Box<[Peer<E>]>,
    /// The present motion.
    motion: Motion,
    /// The number of the present motion; zero before the first one.
    number: u32,
    /// The first motion was to acquire, so this campaign knows of every grant. A claim that was
    /// resumed has acquired elsewhere, so any node may hold the key for it.
    began_here: bool,
    /// The outcome of the motion. It is set once, when the missing votes cannot change it.
    outcome: Option<Outcome<E>>,
    /// The owner of the claim knows the outcome.
    reported: bool,
    /// The claim holds the key. While it does, no grant is released.
    holds: bool,
    /// The fencing token that a majority has agreed on, while the claim holds the key.
    fencing: Option<FencingToken>,
    /// All nodes have fencing tokens that can be raised. If not, there is no token to agree on.
    fences: bool,
}

impl<E: Clone> Campaign<E> {
    /// Begins for a new claim. `fences` says that all nodes have fencing tokens that can be raised.
    pub(crate) fn new(nodes: usize, fences: bool) -> Self {
        Self {
            peers: vec![Peer::new(); nodes].into(),
            motion: Motion::Release,
            number: 0,
            began_here: false,
            outcome: None,
            reported: true,
            holds: false,
            fencing: None,
            fences,
        }
    }

    pub(crate) const fn majority_of(nodes: usize) -> usize {
        nodes / 2 + 1
    }

    fn majority(&self) -> usize {
        Self::majority_of(self.peers.len())
    }

    /// Puts a motion to the nodes, and returns what to ask them.
    ///
    /// Nodes that have failed lately are not waited for. If the others are no majority, all nodes
    /// are waited for until a majority has answered.
    pub(crate) fn put(&mut self, motion: Motion, reach: &[Reach]) -> Vec<Ask> {
        self.began_here |= self.number == 0 && matches!(motion, Motion::Acquire { .. });
        self.number += 1;
        (self.motion, self.outcome, self.reported) = (motion, None, false);
        if motion == Motion::Release {
            self.holds = false;
        }
        let mut asks = Vec::with_capacity(self.peers.len());
        let reliable = reach.iter().filter(|reach| **reach == Reach::Awaited).count();
        let enough = reliable >= self.majority();
        for (node, reach) in reach.iter().enumerate() {
            let peer = &mut self.peers[node];
            peer.vote = Vote::Failed(None);
            peer.given_back &= matches!(motion, Motion::Acquire { .. });
            let (request, barred) = match motion {
                Motion::Acquire { floor } => {
                    let floor = floor.max(self.fencing);
                    (Request::Acquire { floor }, peer.releases.may_land > 0)
                }
                Motion::Renew(ttl) => (Request::Renew(ttl), false),
                Motion::Raise(to) => (Request::Raise(to), false),
                Motion::Release => (Request::Release, false),
            };
            if barred {
                continue; // a release that lands late would free what is granted now
            }
            peer.patience = match reach {
                Reach::Awaited => Patience::Full,
                Reach::Probed | Reach::Skipped if enough => Patience::None,
                Reach::Probed | Reach::Skipped => Patience::Short,
            };
            let may_hold = !self.began_here || peer.may_hold();
            let has_to_hear = !enough || motion == Motion::Release && may_hold;
            if *reach == Reach::Skipped && !has_to_hear {
                continue;
            }
            peer.vote = Vote::None;
            asks.push(self.ask(node, request));
        }
        self.weigh(&mut asks);
        asks
    }

    /// Takes a node's answer to an earlier ask, and returns what to ask in turn.
    pub(crate) fn hear(&mut self, ask: Ask, answer: Answer<E>) -> Vec<Ask> {
        let mut asks = Vec::new();
        let peer = &mut self.peers[ask.node];
        let Some(anew) = peer.record_answer(ask, &answer) else { return asks };
        if ask.number == self.number && ask.request.is_for(self.motion) && peer.has_to_vote(ask) {
            peer.vote = match answer {
                Answer::Yes(token) => Vote::For(token),
                Answer::No(left) => Vote::Against(left),
                // The tombstone may be that of a late undo by this campaign. The owner itself has
                // not released, so the node counts as out of reach.
                Answer::Undone if peer.given_back => Vote::Failed(None),
                Answer::Undone => Vote::Undone,
                Answer::Failed { error, .. } => Vote::Failed(Some(error)),
            };
            self.weigh(&mut asks);
        }
        // A late success, or one that the last release may have missed.
        if anew && !self.keeps_grants() && !self.peers[ask.node].is_releasing() {
            asks.push(self.ask(ask.node, Request::Release));
            if ask.number != self.number {
                self.peers[ask.node].releasing = None; // no present caller waits for it
            }
        }
        asks
    }

    /// Records that a node has not answered in time. It counts as failed, and nobody waits for it.
    /// Its answer is heard when it comes, and until then the request counts as under way.
    pub(crate) fn hear_nothing_yet(&mut self, ask: Ask, error: E) -> Vec<Ask> {
        let mut asks = Vec::new();
        let peer = &mut self.peers[ask.node];
        if ask.request == Request::Release {
            peer.releasing = peer.releasing.filter(|number| *number != ask.number);
        }
        if ask.number == self.number && ask.request.is_for(self.motion) && peer.has_to_vote(ask) {
            peer.vote = Vote::Failed(Some(error));
            self.weigh(&mut asks);
        }
        asks
    }

    /// Whether an ask belongs to the first motion. Only then is a grant certainly new, so that its
    /// token shows the clock of the node.
    pub(crate) fn is_first(ask: Ask) -> bool {
        ask.number == 1
    }

    /// Returns the outcome of the motion once, after the undo that may belong to it.
    pub(crate) fn take_outcome(&mut self) -> Option<Outcome<E>> {
        if self.reported || self.is_undoing() {
            return None;
        }
        let outcome = self.outcome.clone()?;
        self.reported = true;
        Some(outcome)
    }

    /// Whether the next attempt should wait for answers to earlier requests. Without them, too few
    /// reliable nodes are ready for a majority.
    pub(crate) fn has_to_wait(&self, is_reliable: impl Fn(usize) -> bool) -> bool {
        let peers = self.peers.iter().enumerate();
        let ready = peers.filter(|(node, peer)| peer.is_ready() && is_reliable(*node)).count();
        ready < self.majority() && self.peers.iter().any(Peer::may_be_ready)
    }

    /// Whether this claim can never acquire again. Too many nodes have not confirmed a release,
    /// which could free a later grant.
    pub(crate) fn is_spent(&self) -> bool {
        let open = self.peers.iter().filter(|peer| !peer.has_lost_a_release()).count();
        open < self.majority()
    }

    /// Whether a node may still hold the key after it was asked to release it. It is asked again
    /// until the lease must have ended.
    pub(crate) fn leaves_grants(&self) -> bool {
        (0..self.peers.len()).any(|node| self.is_left(node))
    }

    /// Asks those nodes once more. No motion waits for the answers.
    pub(crate) fn release_again(&mut self) -> Vec<Ask> {
        let left: Vec<_> = (0..self.peers.len()).filter(|node| self.is_left(*node)).collect();
        let asks = left.into_iter().map(|node| {
            let ask = self.ask(node, Request::Release);
            self.peers[node].releasing = None;
            ask
        });
        asks.collect()
    }

    /// Whether a node may still hold the key after its release. The release may have failed, or an
    /// acquisition may have been served after it.
    fn is_left(&self, node: usize) -> bool {
        let peer = &self.peers[node];
        let unsure = peer.acquisitions.may_land > 0 || matches!(peer.vote, Vote::Failed(Some(_)));
        !self.keeps_grants()
            && !peer.is_releasing()
            && (peer.granted || self.motion == Motion::Release && unsure)
    }

    /// Whether a claim without the key may have left a grant at some node.
    pub(crate) fn leaves_traces(&self) -> bool {
        self.motion != Motion::Release && !self.holds && self.peers.iter().any(Peer::may_hold)
    }

    /// Puts the peers into another order: which node is which makes no difference to the model.
    #[cfg(test)]
    pub(crate) fn reorder(&mut self, order: &[usize]) {
        self.peers = order.iter().map(|node| self.peers[*node].clone()).collect();
    }

    #[cfg(test)]
    pub(crate) fn compare(&self, one: usize, other: usize) -> std::cmp::Ordering
    where
        E: Ord,
    {
        self.peers[one].cmp(&self.peers[other])
    }

    /// Returns the largest token of a majority that has granted. Only a broken variant uses it,
    /// because the majority has not agreed on it.
    #[cfg(test)]
    pub(crate) fn largest_of_a_majority(&self) -> Option<FencingToken> {
        let granted = || self.peers.iter().filter_map(Peer::vote_token);
        let enough = granted().count() >= self.majority();
        granted().max().flatten().filter(|_| enough)
    }

    fn ask(&mut self, node: usize, request: Request) -> Ask {
        let ask = Ask { node, request, number: self.number };
        let peer = &mut self.peers[node];
        peer.record_ask(ask);
        if request == Request::Release {
            peer.given_back |= matches!(self.motion, Motion::Acquire { .. });
        }
        ask
    }

    /// Whether the claim was released or refused. It may still acquire again.
    pub(crate) fn is_over(&self) -> bool {
        match self.motion {
            Motion::Release => true,
            Motion::Acquire { .. } => !self.keeps_grants(),
            // A resumed claim may hold the key, although nothing has confirmed that yet.
            Motion::Renew(_) | Motion::Raise(_) => false,
        }
    }

    /// Whether a grant that is confirmed now is kept. After a failed acquisition it is released.
    fn keeps_grants(&self) -> bool {
        self.holds || matches!(self.motion, Motion::Acquire { .. }) && self.outcome.is_none()
    }

    /// Whether the grants of a failed acquisition are still being released. The failure is reported
    /// only after that. Otherwise these grants could refuse whoever tries next.
    fn is_undoing(&self) -> bool {
        matches!(self.motion, Motion::Acquire { .. })
            && !self.holds
            && self
                .peers
                .iter()
                .any(|peer| peer.patience != Patience::None && peer.releasing == Some(self.number))
    }

    /// Decides the motion if the votes are sufficient, and adds the requests that follow.
    fn weigh(&mut self, asks: &mut Vec<Ask>) {
        if self.outcome.is_none() {
            self.outcome = self.decide();
            match (&self.outcome, self.motion) {
                (None | Some(Outcome::Failed(_)), _) => {}
                (_, Motion::Release)
                | (Some(Outcome::Refused(_) | Outcome::Split(_) | Outcome::Undone), _) => {
                    (self.holds, self.fencing) = (false, None);
                }
                (Some(Outcome::Passed(token)), _) => (self.holds, self.fencing) = (true, *token),
            }
        }
        match self.motion {
            Motion::Acquire { .. } => self.weigh_acquisition(asks),
            Motion::Renew(_) if matches!(self.outcome, Some(Outcome::Refused(_))) => {
                self.give_back(asks); // what is left of a lost lock
            }
            Motion::Renew(_) => {
                if self.fencing.is_none() {
                    self.raise(asks); // a resumed claim, whose token is not known here
                }
                self.repair(asks);
            }
            Motion::Raise(_) | Motion::Release => {}
        }
    }

    fn weigh_acquisition(&mut self, asks: &mut Vec<Ask>) {
        match self.outcome {
            None | Some(Outcome::Passed(_)) => self.raise(asks),
            Some(_) if self.holds => {}
            Some(_) => self.give_back(asks),
        }
    }

    /// Releases what was granted, at every node where no release is under way.
    fn give_back(&mut self, asks: &mut Vec<Ask>) {
        for node in 0..self.peers.len() {
            let peer = &self.peers[node];
            let renewed = matches!((self.motion, &peer.vote), (Motion::Renew(_), Vote::For(_)));
            if (peer.granted || renewed) && !peer.is_releasing() {
                asks.push(self.ask(node, Request::Release));
            }
        }
    }

    /// Asks nodes with a smaller token to raise it to the agreed one, or to the largest.
    ///
    /// A majority with one token needs no second round. A node raises a token only for the holder
    /// of its key, and all its later tokens are larger. So no two owners ever agree on one number.
    /// Late nodes are raised as well, so that a renewal finds one token everywhere.
    fn raise(&mut self, asks: &mut Vec<Ask>) {
        let granted = || self.peers.iter().filter_map(Peer::vote_token);
        let floor = match self.outcome {
            _ if !self.fences => return,
            Some(_) => self.fencing,
            None if granted().count() < self.majority() || self.may_be_alike() => return,
            None => granted().max().flatten(),
        };
        for node in 0..self.peers.len() {
            if let (Vote::For(token), Some(to)) = (&self.peers[node].vote, floor)
                && *token < floor
            {
                self.peers[node].vote = Vote::Raising(*token);
                asks.push(self.ask(node, Request::Raise(to)));
            }
        }
    }

    /// After a majority has renewed, acquires again at the nodes that have lost the key. This is
    /// safe, because an acquisition never overwrites another holder (law E1).
    fn repair(&mut self, asks: &mut Vec<Ask>) {
        if !matches!(self.outcome, Some(Outcome::Passed(_))) {
            return;
        }
        for node in 0..self.peers.len() {
            let peer = &mut self.peers[node];
            if matches!(peer.vote, Vote::Against(_)) && peer.releases.may_land == 0 {
                peer.vote = Vote::Failed(None);
                asks.push(self.ask(node, Request::Acquire { floor: self.fencing }));
            }
        }
    }
}
