//! Per-node campaign state: the node's vote, and what it may hold for the claim.

use std::time::Duration;

use super::message::{Command, Request, Response};
use lock_core::FencingToken;

/// A campaign's view of one node.
///
/// A request can take effect at any time until its response arrives. After an ambiguous failure it
/// may take effect even later, or never, so a node may hold more than it has confirmed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Peer<E> {
    /// The node's vote on the current operation.
    pub(super) vote: Vote<E>,
    /// How long to wait for that vote.
    pub(super) wait: Wait,
    /// Whether the vote has failed only by a timeout, and may still arrive.
    pub(super) is_late: bool,
    pub(super) acquisitions: Sent,
    /// A delayed release would free any grant made before it lands, so no acquisition or renewal
    /// is sent while one is outstanding.
    pub(super) releases: Sent,
    /// The sequence number of the operation that is waiting for a release to complete.
    pub(super) releasing: Option<u32>,
    /// Whether the node granted the key, with no later response showing that the grant is gone.
    pub(super) granted: bool,
    /// That grant's token. `None` while a request that may change it is in flight.
    pub(super) token: Option<FencingToken>,
    /// The largest token that the node was asked to raise a grant to. That can happen at any time,
    /// even after a later attempt has agreed on a smaller one.
    pub(super) raised_to: Option<FencingToken>,
    /// Whether an acquisition was outstanding when the last request was sent. It could be processed
    /// after that request, so a rejection does not prove that the node holds nothing.
    overlaps: bool,
    /// How many possible grants the last release raced with, besides the one that it can free. Any
    /// of them needs another release.
    extra_grants: u8,
    /// The last operation whose release freed a still unconfirmed grant, or zero. Responses to
    /// earlier acquisitions refer to that grant and are ignored.
    freed_by: u32,
    /// Whether this campaign rolled back an attempt on this node. A rollback can leave a tombstone,
    /// which makes the node respond as if the owner itself had released.
    pub(super) rolled_back: bool,
    /// Whether a tombstone has stopped the current attempt of an owner that can be replaced.
    pub(super) is_blocked: bool,
    /// Whether the node's grant was still unconfirmed when the holder released. It may come from a
    /// repair that arrived after the lock was lost, so freeing it proves nothing (guarantee G4).
    pub(super) has_doubtful_grant: bool,
    /// How often the current attempt has been resent to this node.
    pub(super) resends: u8,
}

/// Counts the outstanding requests of one kind to one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Sent {
    /// Requests that may still take effect.
    pub(super) may_land: u8,
    /// Requests whose response may still arrive.
    pub(super) in_flight: u8,
}

/// How long to wait for a node's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Wait {
    /// Until it arrives.
    Always,
    /// Only until a majority has responded, because the node failed recently.
    UntilMajority,
    /// Not at all, although the vote counts if it arrives before the decision.
    Never,
}

/// A node's vote on the current operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Vote<E> {
    /// The request was sent and has no response yet.
    None,
    /// In favour, with this fencing token.
    For(Option<FencingToken>),
    /// In favour, but with too small a token, which the node has been asked to raise.
    Raising(Option<FencingToken>),
    /// Against: this owner does not hold the key. Contains how long another owner will, if known.
    Against(Option<Duration>),
    /// This owner can no longer acquire on the node.
    Undone,
    /// No vote. The error is `None` if no request was sent, or if the response says nothing about
    /// the claim.
    Failed(Option<E>),
}

impl Sent {
    fn send(&mut self) {
        self.may_land = self.may_land.saturating_add(1);
        self.in_flight = self.in_flight.saturating_add(1);
    }

    /// Records a response. If the failure is `in_doubt`, the request may still take effect.
    fn on_response(&mut self, in_doubt: bool) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if !in_doubt {
            self.may_land = self.may_land.saturating_sub(1);
        }
    }
}

impl<E> Peer<E> {
    pub(super) fn new() -> Self {
        Self {
            vote: Vote::None,
            wait: Wait::Always,
            is_late: false,
            acquisitions: Sent::default(),
            releases: Sent::default(),
            releasing: None,
            granted: false,
            token: None,
            raised_to: None,
            overlaps: false,
            extra_grants: 0,
            freed_by: 0,
            rolled_back: false,
            is_blocked: false,
            has_doubtful_grant: false,
            resends: 0,
        }
    }

    /// Records that a request is being sent.
    pub(super) fn record_request(&mut self, request: Request) {
        let pending_acquisitions = self.acquisitions.may_land;
        match request.command {
            Command::Release => {
                let possible_grants = pending_acquisitions.saturating_add(self.granted.into());
                self.extra_grants = possible_grants.saturating_sub(1);
                self.releases.send();
                self.releasing = Some(request.number);
            }
            Command::Acquire { .. } => {
                self.overlaps = pending_acquisitions > 0;
                self.acquisitions.send();
                self.token = None;
            }
            Command::Raise(to) => {
                self.overlaps = pending_acquisitions > 0;
                self.raised_to = self.raised_to.max(Some(to));
                self.token = None;
            }
            Command::Renew(_) => self.overlaps = pending_acquisitions > 0,
        }
    }

    /// Records a response, and returns whether the node may hold a grant that is new to this
    /// campaign. Returns `None` if the response refers to a grant that has already been released.
    pub(super) fn record_response(
        &mut self,
        request: Request,
        response: &Response<E>,
        may_resend: bool,
    ) -> Option<bool> {
        let in_doubt = matches!(response, Response::Failed { applied: true, .. });
        let mut release_missed = false;
        match request.command {
            Command::Release => {
                release_missed = self.record_release(request.number, response);
                self.releases.on_response(in_doubt);
            }
            Command::Acquire { .. } => {
                self.acquisitions.on_response(in_doubt);
                // A needless second release would leave a tombstone, and the claim would lose this
                // node for its later attempts.
                if self.is_known_grant(response) {
                    self.extra_grants = self.extra_grants.saturating_sub(1);
                }
                // A second copy may have been processed after the release that is in flight.
                if may_resend && self.is_releasing() {
                    self.extra_grants = self.extra_grants.max(1);
                }
                // The release may have freed only the first copy's grant.
                if !in_doubt && !may_resend && request.number < self.freed_by {
                    return None;
                }
            }
            Command::Raise(_) | Command::Renew(_) => {}
        }

        // A renewal that returns a different token refers to a grant this campaign has not seen.
        if let Response::Yes(token) = response
            && (!matches!(request.command, Command::Renew(_)) || self.token.is_none())
        {
            self.token = *token;
        }

        // A refusal proves that the grant is gone only if no acquisition can arrive after it.
        let gone = matches!(response, Response::No(_))
            && !self.overlaps
            && self.acquisitions.may_land == 0;
        let granted =
            matches!((request.command, response), (Command::Acquire { .. }, Response::Yes(_)));
        self.granted = granted || (self.granted && !gone);
        Some(granted || release_missed)
    }

    /// Whether a response repeats the grant that the node has already reported. A new grant would
    /// have a larger token.
    fn is_known_grant(&self, response: &Response<E>) -> bool {
        self.granted && matches!(response, Response::Yes(token @ Some(_)) if *token == self.token)
    }

    /// Records the response to a release, and returns whether the release may have missed a grant.
    fn record_release(&mut self, number: u32, response: &Response<E>) -> bool {
        self.releasing = self.releasing.filter(|other| *other != number);
        match response {
            Response::Yes(_) => {
                let may_miss = self.extra_grants > 0;
                if !may_miss && !self.granted && self.acquisitions.may_land == 1 {
                    self.freed_by = number;
                }
                self.granted = may_miss;
                may_miss
            }
            Response::No(_) => {
                // The release left a tombstone, which rejects any acquisition that arrives later.
                self.granted = false;
                self.acquisitions.may_land = 0;
                false
            }
            Response::Undone | Response::Failed { .. } => false,
        }
    }

    /// Whether the response to this request counts as the node's vote. Of two releases only the
    /// first counts, because the second finds nothing and reports that the key was not held.
    pub(super) fn counts_as_vote(&self, request: Request) -> bool {
        request.command != Command::Release
            || matches!(self.vote, Vote::None | Vote::Failed(Some(_)))
    }

    /// Returns the fencing token if the vote is in favour.
    pub(super) fn vote_token(&self) -> Option<Option<FencingToken>> {
        match self.vote {
            Vote::For(token) | Vote::Raising(token) => Some(token),
            _ => None,
        }
    }

    /// Whether the node may hold the key for this claim.
    pub(super) fn may_hold(&self) -> bool {
        self.granted || self.acquisitions.may_land > 0
    }

    /// Whether a release may still arrive, and free whatever the node has granted by then.
    pub(super) fn is_barred(&self) -> bool {
        self.releases.may_land > 0
    }

    /// Whether a release is awaiting its response.
    pub(super) fn is_releasing(&self) -> bool {
        self.releases.in_flight > 0
    }

    /// Whether an acquisition can be sent without an earlier request making its result ambiguous.
    pub(super) fn is_ready(&self) -> bool {
        self.releases.may_land == 0 && self.acquisitions.in_flight == 0
    }

    /// Whether an outstanding response could make the node ready.
    pub(super) fn may_be_ready(&self) -> bool {
        self.is_releasing() || self.acquisitions.in_flight > 0
    }

    /// Whether a release could land at any time, with no response left to tell us when.
    pub(super) fn has_lost_a_release(&self) -> bool {
        self.releases.may_land > self.releases.in_flight
    }

    /// Whether the vote is outstanding and worth waiting for. `enough` means that a majority has
    /// responded.
    pub(super) fn is_awaited(&self, enough: bool) -> bool {
        let worth_waiting = match self.wait {
            Wait::Always => true,
            Wait::UntilMajority => !enough,
            Wait::Never => false,
        };
        worth_waiting && matches!(self.vote, Vote::None)
    }

    /// Whether the node has cast a vote of any kind.
    pub(super) fn has_voted(&self) -> bool {
        !matches!(self.vote, Vote::None | Vote::Failed(_))
    }
}
