//! The quorum protocol for a single claim, as a state machine.
//!
//! A campaign performs no I/O and reads no clock: it consumes responses and produces requests. This
//! lets the provider and the model checker run the same code.
//!
//! | term | meaning |
//! |---|---|
//! | operation | what the claim's owner wants to do: acquire, renew, raise or release |
//! | request | a command sent to one node |
//! | vote | what a node's response means for the operation |
//! | outcome | the quorum's decision on the operation |
//!
//! Grants by a minority are released before contention is reported, and unconfirmed releases are
//! retried for one TTL. A release whose response was lost may still arrive, so that node gets no
//! further attempts or renewals for the claim.
//!
//! The node timeout only lets the other nodes decide without a slow one. If they do not form a
//! majority, the client keeps waiting for it. The retry of a lingering renewal collects a majority
//! of its own.

mod count;
mod follow_up;
mod message;
mod peer;

pub(crate) use self::message::{Command, Operation, Outcome, Participation, Request, Response};
use self::peer::{Peer, Vote, Wait};
use lock_core::FencingToken;

/// How often an attempt is resent to one node. When several runtimes share a quorum, the next
/// connection may also belong to one that is shutting down.
const MAX_RESENDS: u8 = 9;

/// Tracks one claim's requests to the nodes and what their responses have revealed.
///
/// One operation is current at a time, and starting another replaces it. Late responses are still
/// processed, because they are the only evidence of what a node holds. Grants that are no longer
/// wanted are released.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Campaign<E> {
    /// The nodes, by index. A majority is more than half of all of them, including any that are
    /// down.
    peers: Box<[Peer<E>]>,
    /// The current operation.
    operation: Operation,
    /// The sequence number of the current operation, or zero before the first.
    number: u32,
    /// Whether the first operation was an acquisition, in which case this campaign has seen every
    /// grant. A resumed claim was acquired elsewhere, so any node may hold the key for it.
    acquired_here: bool,
    /// Set once, as soon as the outstanding votes can no longer change it.
    outcome: Option<Outcome<E>>,
    /// Whether the outcome has been returned to the owner.
    reported: bool,
    /// Whether the claim holds the key. No grant is released while it does.
    holds: bool,
    /// The fencing token agreed by a majority, while the claim holds the key.
    fencing: Option<FencingToken>,
    /// Whether every node has fencing tokens and can raise them. If not, there is no token to agree
    /// on.
    fences: bool,
    /// Whether the owner is known not to hold the key through another campaign.
    has_new_owner: bool,
    /// Whether a node's driver may send a request twice before it reports the response.
    may_resend: bool,
}

impl<E: Clone> Campaign<E> {
    /// Creates the campaign for a claim. See the fields for `fences` and `has_new_owner`.
    pub(crate) fn new(nodes: usize, fences: bool, has_new_owner: bool) -> Self {
        Self {
            peers: vec![Peer::new(); nodes].into(),
            operation: Operation::Release,
            number: 0,
            acquired_here: false,
            outcome: None,
            reported: true,
            holds: false,
            fencing: None,
            fences,
            has_new_owner,
            may_resend: false,
        }
    }

    pub(crate) fn with_resending(self, may_resend: bool) -> Self {
        Self { may_resend, ..self }
    }

    pub(crate) const fn majority_of(nodes: usize) -> usize {
        nodes / 2 + 1
    }

    fn majority(&self) -> usize {
        Self::majority_of(self.peers.len())
    }

    /// Starts an operation and returns the requests to send.
    ///
    /// Nodes that failed recently are not awaited. If the healthy nodes are too few for a majority,
    /// the others are awaited too, until a majority has responded.
    pub(crate) fn start(
        &mut self,
        operation: Operation,
        participation: &[Participation],
    ) -> Vec<Request> {
        self.acquired_here |= self.number == 0 && matches!(operation, Operation::Acquire { .. });
        self.number += 1;
        self.operation = operation;
        self.outcome = None;
        self.reported = false;
        let ends_hold = operation == Operation::Release && self.holds;
        if ends_hold {
            self.holds = false;
        }

        // A node without the grant is of no use to a renewal, however healthy it is.
        let needs_grant = matches!(operation, Operation::Renew(_)) && self.acquired_here;
        let healthy = participation
            .iter()
            .zip(&self.peers)
            .filter(|(participation, _)| **participation == Participation::Awaited)
            .filter(|(_, peer)| !needs_grant || peer.granted)
            .count();
        let has_healthy_majority = healthy >= self.majority();

        let mut requests = Vec::with_capacity(self.peers.len());
        for (node, participation) in participation.iter().enumerate() {
            // Forget the previous operation. A node that gets no request counts as failed.
            let peer = &mut self.peers[node];
            peer.vote = Vote::Failed(None);
            peer.is_late = false;
            peer.is_blocked = false;
            peer.has_doubtful_grant =
                ends_hold && peer.may_hold() && !peer.granted && peer.token.is_none();
            peer.resends = 0;
            peer.rolled_back &= matches!(operation, Operation::Acquire { .. });

            let (command, barred) = match operation {
                Operation::Acquire { floor } => {
                    let floor = floor.max(self.fencing);
                    (Command::Acquire { floor }, peer.is_barred())
                }
                Operation::Renew(ttl) => (Command::Renew(ttl), peer.is_barred()),
                Operation::Raise(to) => (Command::Raise(to), false),
                Operation::Release => (Command::Release, false),
            };
            if barred {
                continue;
            }

            peer.wait = match participation {
                Participation::Awaited => Wait::Always,
                Participation::Probed | Participation::Skipped if has_healthy_majority => {
                    Wait::Never
                }
                Participation::Probed | Participation::Skipped => Wait::UntilMajority,
            };

            // Even a skipped node is asked if the majority needs it, or if it may have a grant to
            // release.
            let may_hold = !self.acquired_here || peer.may_hold();
            let must_send = !has_healthy_majority || (operation == Operation::Release && may_hold);
            if *participation == Participation::Skipped && !must_send {
                continue;
            }

            peer.vote = Vote::None;
            requests.push(self.request(node, command));
        }

        self.advance(&mut requests);
        requests
    }

    /// Processes a node's response and returns any follow-up requests.
    pub(crate) fn on_response(&mut self, request: Request, response: Response<E>) -> Vec<Request> {
        let mut requests = Vec::new();
        let peer = &mut self.peers[request.node];
        let Some(new_grant) = peer.record_response(request, &response, self.may_resend) else {
            return requests;
        };

        if request.number == self.number
            && request.command.is_for(self.operation)
            && peer.counts_as_vote(request)
        {
            peer.is_late = false;
            // The client replaces only an owner that it has generated. Others wait for the expiry.
            peer.is_blocked = self.has_new_owner && matches!(response, Response::Undone);
            peer.vote = match response {
                Response::Yes(token) => Vote::For(token),
                Response::No(left) => Vote::Against(left),
                // The tombstone may come from this campaign's own delayed rollback. The owner has
                // not released, so treat the node as unreachable.
                Response::Undone if peer.rolled_back => Vote::Failed(None),
                Response::Undone => Vote::Undone,
                Response::Failed { error, .. } => Vote::Failed(Some(error)),
            };
            self.advance(&mut requests);
        }

        // Release a grant that arrived late, or that the last release may have missed.
        if new_grant && !self.keeps_grants() && !self.peers[request.node].is_releasing() {
            requests.push(self.request(request.node, Command::Release));
            if request.number != self.number {
                // The current operation need not wait for this release.
                self.peers[request.node].releasing = None;
            }
        }
        requests
    }

    /// Like [`on_response`](Self::on_response), for a request that failed because its connection
    /// was closed.
    ///
    /// The current attempt is resent, because only a response shows whether there is a grant to
    /// roll back. If the other nodes report contention, the owner may not try again for a long
    /// time. Releasing instead could leave a tombstone, which would block its later attempts.
    pub(crate) fn on_disconnect(&mut self, request: Request, failure: Response<E>) -> Vec<Request> {
        let peer = &mut self.peers[request.node];
        let is_current = request.number == self.number && request.command.is_for(self.operation);
        let is_attempt = is_current && matches!(request.command, Command::Acquire { .. });
        if !is_attempt || peer.is_barred() || peer.resends == MAX_RESENDS {
            return self.on_response(request, failure);
        }
        peer.resends += 1;
        peer.record_response(request, &failure, self.may_resend);
        vec![self.request(request.node, request.command)]
    }

    /// Records the token of a node that has renewed the lease, but can guarantee only a shorter
    /// TTL. Such a response does not count as a vote. A resumed claim still needs the token, to
    /// count the node towards a majority for the shorter TTL.
    pub(crate) fn on_partial_renewal(&mut self, node: usize, token: Option<FencingToken>) {
        let peer = &mut self.peers[node];
        peer.token = peer.token.or(token);
    }

    /// Records that a request timed out. The others may now decide without this node, but the
    /// request stays in flight and its response is processed if it arrives.
    pub(crate) fn on_timeout(&mut self, request: Request, error: E) -> Vec<Request> {
        let mut requests = Vec::new();
        let peer = &mut self.peers[request.node];
        if request.command == Command::Release {
            peer.releasing = peer.releasing.filter(|number| *number != request.number);
        }
        if request.number == self.number
            && request.command.is_for(self.operation)
            && peer.counts_as_vote(request)
        {
            peer.vote = Vote::Failed(Some(error));
            peer.is_late = true;
            self.advance(&mut requests);
        }
        requests
    }

    /// Whether a request belongs to the first operation. Only then is a grant certain to be new, so
    /// that its token reflects the node's clock.
    pub(crate) fn is_first(request: Request) -> bool {
        request.number == 1
    }

    /// Returns the operation's outcome once, after any rollback has finished.
    pub(crate) fn take_outcome(&mut self) -> Option<Outcome<E>> {
        if self.reported || self.is_rolling_back() {
            return None;
        }
        let outcome = self.outcome.clone()?;
        self.reported = true;
        Some(outcome)
    }

    /// Returns the nodes' errors once, if the last operation was dropped before it had an outcome.
    pub(crate) fn take_errors_if_dropped(&mut self) -> Vec<(usize, E)> {
        if std::mem::replace(&mut self.reported, true) { Vec::new() } else { self.errors() }
    }

    /// Whether the next attempt should wait for earlier responses, because too few healthy nodes
    /// are ready without them.
    pub(crate) fn must_wait(&self, is_healthy: impl Fn(usize) -> bool) -> bool {
        let peers = self.peers.iter().enumerate();
        let ready = peers.filter(|(node, peer)| peer.is_ready() && is_healthy(*node)).count();
        ready < self.majority() && self.peers.iter().any(Peer::may_be_ready)
    }

    /// Whether a delayed release may still free whatever this node grants or renews.
    pub(crate) fn is_barred(&self, node: usize) -> bool {
        self.peers[node].is_barred()
    }

    /// Whether releases that are in flight keep an attempt from a majority of the nodes.
    pub(crate) fn is_barred_for_now(&self) -> bool {
        let open = self.peers.iter().filter(|peer| !peer.is_barred()).count();
        open < self.majority() && !self.is_exhausted()
    }

    /// Whether this claim can never acquire again, because too many nodes have an unconfirmed
    /// release that could free a later grant, or a tombstone.
    pub(crate) fn is_exhausted(&self) -> bool {
        let is_open = |peer: &&Peer<E>| !peer.has_lost_a_release() && !peer.is_blocked;
        let open = self.peers.iter().filter(is_open).count();
        open < self.majority()
    }

    /// Whether this claim does not hold the key, and too few nodes are left to ask about it.
    pub(crate) fn is_beyond_renewal(&self) -> bool {
        self.acquired_here && !self.holds && self.is_exhausted()
    }

    /// Whether any node may still hold the key after being asked to release it. The release is
    /// retried until the lease must have expired.
    pub(crate) fn has_unreleased_grants(&self) -> bool {
        (0..self.peers.len()).any(|node| self.is_unreleased(node))
    }

    /// Retries the release on those nodes. No operation waits for the responses.
    ///
    /// Nothing is sent while a release is undecided. If only the first response was lost, the retry
    /// would find nothing held, and that would count as a vote against.
    pub(crate) fn release_again(&mut self) -> Vec<Request> {
        if self.operation == Operation::Release && self.outcome.is_none() {
            return Vec::new();
        }
        let left: Vec<_> = (0..self.peers.len()).filter(|node| self.is_unreleased(*node)).collect();
        let requests = left.into_iter().map(|node| {
            let request = self.request(node, Command::Release);
            self.peers[node].releasing = None;
            request
        });
        requests.collect()
    }

    /// Whether a node may still hold the key, because the release failed or an acquisition was
    /// processed after it.
    fn is_unreleased(&self, node: usize) -> bool {
        let peer = &self.peers[node];
        let unsure = peer.acquisitions.may_land > 0 || matches!(peer.vote, Vote::Failed(Some(_)));
        !self.keeps_grants()
            && !peer.is_releasing()
            && (peer.granted || self.operation == Operation::Release && unsure)
    }

    /// Whether a claim that neither holds nor has released the key may have a grant on some node.
    pub(crate) fn may_have_stray_grants(&self) -> bool {
        self.operation != Operation::Release && !self.holds && self.may_hold()
    }

    /// Whether a majority has granted or renewed the key, with no release or loss since.
    pub(crate) fn holds(&self) -> bool {
        self.holds
    }

    /// Whether any node may hold the key for this claim.
    pub(crate) fn may_hold(&self) -> bool {
        self.peers.iter().any(Peer::may_hold)
    }

    /// Permutes the peers, for the model checker's symmetry reduction.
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

    /// Returns the largest token once a majority has granted. Only a mutant in the model uses this,
    /// since the majority has not agreed on that token.
    #[cfg(test)]
    pub(crate) fn largest_majority_token(&self) -> Option<FencingToken> {
        let granted = || self.peers.iter().filter_map(Peer::vote_token);
        let enough = granted().count() >= self.majority();
        granted().max().flatten().filter(|_| enough)
    }

    fn request(&mut self, node: usize, command: Command) -> Request {
        let request = Request { node, command, number: self.number };
        let peer = &mut self.peers[node];
        peer.record_request(request);
        if command == Command::Release {
            peer.rolled_back |= matches!(self.operation, Operation::Acquire { .. });
        }
        request
    }

    /// Whether the claim was released or failed to acquire. It may still try again.
    pub(crate) fn is_over(&self) -> bool {
        match self.operation {
            Operation::Release => true,
            Operation::Acquire { .. } => !self.keeps_grants(),
            // A resumed claim may hold the key even though no node has confirmed it yet.
            Operation::Renew(_) | Operation::Raise(_) => false,
        }
    }

    /// Whether a grant that arrives now should be kept rather than released.
    fn keeps_grants(&self) -> bool {
        self.holds || matches!(self.operation, Operation::Acquire { .. }) && self.outcome.is_none()
    }

    /// Whether a failed acquisition is still being rolled back. The failure is reported only
    /// afterwards, so that its grants cannot block the next attempt.
    fn is_rolling_back(&self) -> bool {
        matches!(self.operation, Operation::Acquire { .. })
            && !self.holds
            && self
                .peers
                .iter()
                .any(|peer| peer.wait != Wait::Never && peer.releasing == Some(self.number))
    }
}
