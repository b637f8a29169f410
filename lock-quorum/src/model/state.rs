//! The model's states and actions.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::campaign::{Campaign, Request, Response};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) nodes: Vec<Node>,
    pub(super) clients: Vec<Client>,
    pub(super) network: BTreeMap<(usize, Request), Flight>,
    pub(super) now: u8,
    /// The current time in token units, which is never less than the largest token.
    pub(super) clock: u64,
    pub(super) forgotten: u8,
    pub(super) violation: Option<&'static str>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Node {
    /// The holders by owner. Only readers can hold the key together.
    pub(super) holders: BTreeMap<usize, Held>,
    pub(super) counter: u64,
    pub(super) tombstones: Vec<usize>,
}

/// A node's grant to one owner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Held {
    pub(super) ends: u8,
    pub(super) token: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) campaign: Campaign<()>,
    pub(super) stage: Stage,
    /// When the current operation started.
    pub(super) since: u8,
    /// When it retried a lingering renewal, and how many nodes have confirmed that retry.
    pub(super) retry: Option<(u8, usize)>,
    /// The largest token among conflicting clients when this client started.
    pub(super) before: u64,
    pub(super) token: u64,
    pub(super) until: u8,
    /// How many more times it can stop waiting for a node.
    pub(super) timeouts_left: u8,
    /// How many retries it has left.
    pub(super) attempts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    Idle,
    Acquiring,
    /// Rejected, and about to retry.
    Waiting,
    Holding,
    Renewing,
    Renewed,
    Releasing,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Flight {
    Sent,
    /// Like `Sent`, but timed out. The client still processes the response.
    Late,
    /// Abandoned by the client, but may still reach the node.
    Stray,
    Responded(Response<()>),
    /// The response was delivered or lost, but a duplicate of the request may still arrive.
    Over,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Begin(usize),
    Again(usize),
    Renew(usize),
    RenewBeside(usize),
    /// A client releases the lock, or is cancelled and rolls back whatever it may hold.
    Release(usize),
    /// A request reaches its node after the leases of these owners have expired.
    Arrive(usize, Request, Vec<usize>),
    Response(usize, Request),
    Repeat(usize, Request, Vec<usize>),
    /// A request times out, but its response is still processed when it arrives.
    TimeOut(usize, Request),
    /// A client abandons a request and never sees the response.
    GiveUp(usize, Request),
    /// A request fails before it is sent.
    FailToSend(usize, Request),
    /// Unconfirmed releases are retried.
    ReleaseAgain(usize),
    Forget(usize),
    Tick,
}

impl State {
    /// Whether a client is waiting for any in-flight request.
    pub(super) fn is_busy(&self, client: usize) -> bool {
        let awaited = |flight: &Flight| matches!(flight, Flight::Sent | Flight::Responded(_));
        self.network.iter().any(|((of, _), flight)| *of == client && awaited(flight))
    }

    /// Whether a client may still receive a response.
    pub(super) fn is_listening(&self, client: usize) -> bool {
        let late = |flight: &Flight| *flight == Flight::Late;
        self.is_busy(client)
            || self.network.iter().any(|((of, _), flight)| *of == client && late(flight))
    }

    /// Discards a client's outstanding responses. Its in-flight requests may still reach the nodes.
    pub(super) fn abandon(&mut self, client: usize) {
        self.network.retain(|(of, _), flight| {
            if *of == client && matches!(flight, Flight::Sent | Flight::Late) {
                *flight = Flight::Stray;
            }
            *of != client || !matches!(flight, Flight::Responded(_))
        });
    }

    /// Sorts the nodes, so that states differing only in node order are treated as equal.
    pub(super) fn normalise(&mut self) {
        let flights = |node: usize| {
            let to = self.network.iter().filter(move |((_, request), _)| request.node == node);
            to.map(|((client, request), flight)| (client, request.command, request.number, flight))
        };

        let mut order: Vec<_> = (0..self.nodes.len()).collect();
        order.sort_by(|one, other| {
            let by_clients = || {
                let each = self.clients.iter().map(|client| client.campaign.compare(*one, *other));
                each.reduce(Ordering::then).unwrap_or(Ordering::Equal)
            };
            let by_node = self.nodes[*one].cmp(&self.nodes[*other]);
            by_node.then_with(by_clients).then_with(|| flights(*one).cmp(flights(*other)))
        });
        if order.is_sorted() {
            return;
        }

        // Renumber the nodes wherever the state refers to them.
        self.nodes = order.iter().map(|node| self.nodes[*node].clone()).collect();
        self.clients.iter_mut().for_each(|client| client.campaign.reorder(&order));
        let network = std::mem::take(&mut self.network);
        self.network.extend(network.into_iter().map(|((client, mut request), flight)| {
            request.node = order.iter().position(|node| *node == request.node).unwrap();
            ((client, request), flight)
        }));
    }
}
