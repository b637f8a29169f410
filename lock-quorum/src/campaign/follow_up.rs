//! The requests that follow from the votes: rolling back, raising tokens and repairing nodes.

use super::Campaign;
use super::message::{Command, Operation, Outcome, Request};
use super::peer::{Peer, Vote};

impl<E: Clone> Campaign<E> {
    /// Decides the operation if there are enough votes, and appends any follow-up requests.
    pub(super) fn advance(&mut self, requests: &mut Vec<Request>) {
        if self.outcome.is_none() {
            self.outcome = self.decide();
            match (&self.outcome, self.operation) {
                (None | Some(Outcome::Failed(_)), _) => {}
                (_, Operation::Release)
                | (Some(Outcome::Rejected(_) | Outcome::Split(_) | Outcome::Undone), _) => {
                    self.holds = false;
                    self.fencing = None;
                }
                (Some(Outcome::Accepted(token)), _) => {
                    self.holds = true;
                    self.fencing = *token;
                }
            }
        }

        match self.operation {
            Operation::Acquire { .. } => self.advance_acquisition(requests),
            Operation::Renew(_) if matches!(self.outcome, Some(Outcome::Rejected(_))) => {
                self.release_grants(requests); // clean up the remains of a lost lock
            }
            Operation::Renew(_) => {
                if self.fencing.is_none() {
                    self.raise(requests); // a resumed claim, whose token is not known yet
                }
                self.repair(requests);
            }
            Operation::Raise(_) | Operation::Release => {}
        }
    }

    fn advance_acquisition(&mut self, requests: &mut Vec<Request>) {
        match self.outcome {
            None | Some(Outcome::Accepted(_)) => self.raise(requests),
            Some(_) if self.holds => {}
            Some(_) => self.release_grants(requests),
        }
    }

    /// Releases the grant on every node that has one and no release in flight.
    fn release_grants(&mut self, requests: &mut Vec<Request>) {
        for node in 0..self.peers.len() {
            let peer = &self.peers[node];
            let renewed =
                matches!((self.operation, &peer.vote), (Operation::Renew(_), Vote::For(_)));
            if (peer.granted || renewed) && !peer.is_releasing() {
                requests.push(self.request(node, Command::Release));
            }
        }
    }

    /// Asks nodes with a smaller token to raise it to the agreed token or, before there is one, to
    /// the largest.
    ///
    /// No second round is needed if a majority already has the same token. A node raises a token
    /// only for the key's holder and issues only larger ones afterwards, so two owners never agree
    /// on the same number. Late nodes are raised too, so that renewals find the same token
    /// everywhere.
    fn raise(&mut self, requests: &mut Vec<Request>) {
        let granted = || self.peers.iter().filter_map(Peer::vote_token);
        let floor = match self.outcome {
            _ if !self.fences => return,
            Some(_) => self.fencing,
            None if granted().count() < self.majority() || self.tokens_may_agree() => return,
            None => granted().max().flatten(),
        };
        for node in 0..self.peers.len() {
            if let (Vote::For(token), Some(to)) = (&self.peers[node].vote, floor)
                && *token < floor
            {
                self.peers[node].vote = Vote::Raising(*token);
                requests.push(self.request(node, Command::Raise(to)));
            }
        }
    }

    /// Like [`repair`](Self::repair), for a node that a successful batch found without the key.
    pub(crate) fn repair_node(&mut self, node: usize) -> Option<Request> {
        let command = Command::Acquire { floor: self.fencing };
        (self.holds && self.peers[node].is_ready()).then(|| self.request(node, command))
    }

    /// After a successful renewal, reacquires the key on nodes that have lost it. This is safe
    /// because an acquisition never displaces another holder (guarantee E1).
    fn repair(&mut self, requests: &mut Vec<Request>) {
        if !matches!(self.outcome, Some(Outcome::Accepted(_))) {
            return;
        }
        for node in 0..self.peers.len() {
            let peer = &mut self.peers[node];
            if matches!(peer.vote, Vote::Against(_)) && peer.releases.may_land == 0 {
                peer.vote = Vote::Failed(None);
                requests.push(self.request(node, Command::Acquire { floor: self.fencing }));
            }
        }
    }
}
