//! Counts the votes on an operation.

use std::time::Duration;

use super::Campaign;
use super::message::{Operation, Outcome};
use super::peer::{Peer, Vote};
use lock_core::FencingToken;

impl<E: Clone> Campaign<E> {
    /// Returns the outcome as soon as the outstanding votes can no longer change it.
    pub(super) fn decide(&self) -> Option<Outcome<E>> {
        let votes_for = self.peers.iter().filter_map(Peer::vote_token).count();
        if votes_for >= self.majority() {
            return self.agreed().map(Outcome::Accepted);
        }

        let pending = self.pending();
        if votes_for + pending >= self.majority() {
            return None;
        }

        // Outstanding votes may yet show that this owner's tombstones rule out a majority. That
        // outcome takes precedence over contention.
        let undone = self.peers.iter().filter(|peer| matches!(peer.vote, Vote::Undone)).count();
        if undone > 0 && pending > 0 && undone + pending > self.peers.len() - self.majority() {
            return None;
        }

        let losing_outcome = self.losing_outcome();
        // Prefer waiting to reporting a failure, since outstanding votes may give a more useful
        // outcome.
        let may_improve = pending > 0 || self.may_be_only_slow();
        let is_failure = matches!(losing_outcome, Outcome::Failed(_));
        if is_failure && may_improve { None } else { Some(losing_outcome) }
    }

    /// Whether a majority will have voted if the nodes that are no longer awaited respond after all
    /// (guarantee G6).
    fn may_be_only_slow(&self) -> bool {
        let is_slow = |peer: &&Peer<E>| peer.is_late || matches!(peer.vote, Vote::None);
        let slow = self.peers.iter().filter(is_slow).count();
        let voted = self.peers.iter().filter(|peer| peer.has_voted()).count();
        slow > 0 && voted + slow >= self.majority()
    }

    /// Given a majority in favour, returns the token it agrees on, or `None` if it does not agree
    /// yet.
    fn agreed(&self) -> Option<Option<FencingToken>> {
        if !self.fences {
            return Some(None);
        }

        let votes = self.peers.iter().enumerate();
        let votes = votes.filter_map(|(node, peer)| Some((node, peer.vote_token()?)));
        if matches!(self.operation, Operation::Renew(_))
            && let Some(token) = self.token_kept_by(votes)
        {
            return Some(Some(token));
        }

        // Take the largest token that has a majority.
        let mut tokens: Vec<_> = self.peers.iter().filter_map(Peer::vote_token).collect();
        tokens.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(token) = tokens.iter().find(|token| self.has_majority(**token)) {
            return Some(*token);
        }

        let undecided = self.tokens_may_agree() || self.is_raising();
        if matches!(self.operation, Operation::Acquire { .. })
            || undecided
            || self.fencing.is_none()
        {
            return None;
        }

        // These grants are new, so the original ones were lost. The token differs from the
        // holder's, which `lock-core` treats as a lost lock.
        Some(tokens[self.majority() - 1])
    }

    /// Returns the agreed token if a majority renewed the grants that this campaign knows about.
    /// Each item of `renewals` is a node index and the token that node returned.
    ///
    /// Renewing never changes a token, so the agreed one remains valid even if some nodes have
    /// another. A token up to the agreed one always counts, because a renewal can overtake a raise.
    /// Had a later owner held the key on that node, our token there would be larger. A token that
    /// this campaign has asked the node to raise to counts too.
    pub(crate) fn token_kept_by(
        &self,
        renewals: impl Iterator<Item = (usize, Option<FencingToken>)>,
    ) -> Option<FencingToken> {
        let known = renewals.filter(|(node, token)| {
            let peer = &self.peers[*node];
            !peer.is_barred()
                && (*token <= self.fencing.max(peer.raised_to) || *token == peer.token)
        });
        self.fencing.filter(|_| known.count() >= self.majority())
    }

    /// Whether other owners have kept the current acquisition from a majority.
    pub(crate) fn is_outvoted(&self) -> bool {
        matches!(self.operation, Operation::Acquire { .. })
            && matches!(self.outcome, Some(Outcome::Rejected(_) | Outcome::Split(_)))
    }

    fn has_majority(&self, token: Option<FencingToken>) -> bool {
        let same = |peer: &&Peer<E>| matches!(peer.vote, Vote::For(one) if one == token);
        self.peers.iter().filter(same).count() >= self.majority()
    }

    /// Returns the outcome for an operation that cannot get a majority of votes.
    fn losing_outcome(&self) -> Outcome<E> {
        let minority = self.peers.len() - self.majority();
        let count =
            |what: fn(&Vote<E>) -> bool| self.peers.iter().filter(|peer| what(&peer.vote)).count();
        if count(|vote| matches!(vote, Vote::Undone)) > minority {
            return Outcome::Undone;
        }

        let against = count(|vote| matches!(vote, Vote::Against(_) | Vote::Undone));
        let in_favour = count(|vote| matches!(vote, Vote::For(_)));
        let has_held =
            |peer: &Peer<E>| matches!(peer.vote, Vote::For(_)) && !peer.has_doubtful_grant;
        if self.operation == Operation::Release
            && self.peers.iter().any(has_held)
            && against <= minority
            && in_favour + against >= self.majority()
        {
            // The remaining nodes are too few to hold a majority.
            return Outcome::Accepted(None);
        }

        // One rejection is enough to report contention, since the caller can wait for the holder.
        // Waiting is pointless, though, if too many nodes have failed to form a majority.
        let failed = count(|vote| matches!(vote, Vote::Failed(_) | Vote::None));
        let acquires = matches!(self.operation, Operation::Acquire { .. });
        let is_contended = acquires && against > 0 && failed <= minority;
        if against > minority || is_contended {
            let is_split = acquires && !self.holds && in_favour > 0;
            let free_in = self.free_in();
            return if is_split { Outcome::Split(free_in) } else { Outcome::Rejected(free_in) };
        }

        Outcome::Failed(self.errors())
    }

    /// Returns the errors of the current operation, each with the index of its node.
    pub(super) fn errors(&self) -> Vec<(usize, E)> {
        let errors = self.peers.iter().enumerate().filter_map(|(node, peer)| match &peer.vote {
            Vote::Failed(Some(error)) => Some((node, error.clone())),
            _ => None,
        });
        errors.collect()
    }

    /// Returns the time until other owners' leases have expired on a majority, if it is known.
    fn free_in(&self) -> Option<Duration> {
        let mut times: Vec<_> = self
            .peers
            .iter()
            .filter_map(|peer| match peer.vote {
                Vote::Against(left) => left,
                Vote::For(_) | Vote::Raising(_) => Some(Duration::ZERO),
                Vote::None | Vote::Undone | Vote::Failed(_) => None,
            })
            .collect();
        times.sort_unstable();
        // Assume that nodes with no known expiry are free as early as the others.
        let missing = self.peers.len() - times.len();
        times.get((self.majority() - 1).saturating_sub(missing)).copied()
    }

    /// Whether the outstanding votes could complete a majority with the same token, in which case
    /// raising waits for them.
    ///
    /// This matters when the owner already holds the key, possibly through another process, and
    /// must keep its token (guarantee E2). The responses cannot show that, because an old token may
    /// be above the floor proposed now. A new owner has no token to keep, so it does not wait.
    pub(super) fn tokens_may_agree(&self) -> bool {
        if let Operation::Acquire { floor: Some(floor) } = self.operation
            && self.has_new_owner
            && !self.holds
            && self.peers.iter().filter_map(Peer::vote_token).all(|token| token >= Some(floor))
        {
            return false;
        }
        let pending = self.pending();
        let raising = self.is_raising();
        let tokens = || self.peers.iter().filter_map(Peer::vote_token);
        let same = |token| tokens().filter(|other| *other == token).count();
        !raising && tokens().any(|token| same(token) + pending >= self.majority())
    }

    /// Counts the outstanding votes that are worth waiting for.
    fn pending(&self) -> usize {
        let answered = self.peers.iter().filter(|peer| peer.has_voted()).count();
        let enough = answered >= self.majority();
        self.peers.iter().filter(|peer| peer.is_awaited(enough)).count()
    }

    pub(super) fn is_raising(&self) -> bool {
        self.peers.iter().any(|peer| matches!(peer.vote, Vote::Raising(_)))
    }
}
