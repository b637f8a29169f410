//! Model-checks the quorum protocol over every interleaving of events in a small quorum.
//!
//! The events are requests, responses, lost and duplicated messages, and lease expiries. Only the
//! nodes and the network are modelled, and the campaigns are the production code. Mutants confirm
//! that the checks can find bugs.
//!
//! Node health and batching are not modelled. Ordinary tests cover them, and the conformance suite
//! runs on quorums of three and five nodes.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod checks;
mod state;
mod steps;

use std::time::Duration;

use self::state::{Client, Flight, Held, Node, Stage, State};
use crate::campaign::{Campaign, Command, Operation, Outcome, Participation, Request, Response};
use lock_core::FencingToken;
use lock_core::backend::Ttl;

/// The length of a tick and, below, the TTL in ticks. These values put a lease's safety margin just
/// above one tick.
const TICK: Duration = Duration::from_millis(2);
const LEASE: u8 = 3;

/// The operation number of a retry that runs beside the campaign.
const BESIDE: u32 = u32::MAX;

/// A bug injected into the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    /// The largest token in a majority is taken as agreed, without a second round.
    OneRoundOfMaxima,
    /// A node raises to any token, even for an owner that does not hold the key.
    RaisesAreNotStrict,
    /// The lease is measured from the response instead of the request.
    DeadlineFromTheResponse,
    /// The response to a lingering renewal extends the lease from when its retry was sent.
    DeadlineFromTheRetry,
    /// A renewal by one node is enough.
    RenewedByOneNode,
    /// The lease has no safety margin for clock drift.
    NoMarginForDrift,
    /// A node grants the key to a reader while a writer holds it.
    ReadersIgnoreWriters,
    /// A node grants the key to a writer while readers hold it.
    WritersIgnoreReaders,
    /// After raising a reader's token, a node may still issue smaller ones.
    RaisesOfReadersAreForgotten,
}

/// The model's parameters: which events can occur, and how often.
#[derive(Clone, Debug)]
struct World {
    nodes: usize,
    clients: usize,
    /// How many of the clients, counting from the first, are readers.
    readers: usize,
    mutant: Option<Mutant>,
    /// Whether requests can be delivered twice.
    repeats: bool,
    /// Whether claims propose a token, which the nodes use as a floor.
    proposals: bool,
    /// Whether the nodes start with different tokens, so that even the first claim must raise them.
    skewed: bool,
    /// How many attempts each claim makes. Zero models a single acquisition and nothing after it.
    ///
    /// Any other value models the full lifecycle, in which a claim can be rejected, retry or be
    /// cancelled, and finally releases everything. Leases never expire in that mode.
    attempts: u8,
    /// How many times each client can stop waiting for a node.
    give_up: u8,
    /// Whether only the first client retries and times out, which keeps the state space small.
    first_alone: bool,
    /// How many nodes can lose their data.
    forget: u8,
    /// Whether a node's tokens are at least the current time, even after it has lost its data.
    time_is_a_floor: bool,
    /// The last tick. If `None`, time is not modelled and a lease can expire at any moment.
    horizon: Option<u8>,
    /// Whether holders renew their leases. Applies only with a `horizon`.
    renews: bool,
    /// Whether the first client can send a retry beside a renewal that has no majority yet.
    overlaps: bool,
}

impl World {
    fn new(nodes: usize, clients: usize) -> Self {
        Self {
            nodes,
            clients,
            readers: 0,
            mutant: None,
            repeats: false,
            proposals: false,
            skewed: false,
            attempts: 0,
            give_up: 0,
            first_alone: false,
            forget: 0,
            time_is_a_floor: false,
            horizon: None,
            renews: true,
            overlaps: false,
        }
    }

    /// Whether each claim's full lifecycle is modelled. See `attempts`.
    fn has_full_lifecycle(&self) -> bool {
        self.attempts > 0
    }

    fn with(self, mutant: Mutant) -> Self {
        Self { mutant: Some(mutant), ..self }
    }

    /// Creates a campaign. Tokens are checked in untimed models, and timing in models without
    /// tokens. Without `proposals`, a new owner behaves like any other, so both kinds are covered.
    fn campaign(&self) -> Campaign<()> {
        let fences = self.horizon.is_none();
        let has_new_owner = true;
        Campaign::new(self.nodes, fences, has_new_owner)
    }

    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Returns for how many ticks a holder can rely on its lease.
    fn lasts(&self) -> u8 {
        let ttl = Ttl::new(TICK * u32::from(LEASE)).unwrap();
        let valid =
            if self.has(Mutant::NoMarginForDrift) { ttl.as_duration() } else { ttl.validity() };
        u8::try_from(valid.as_nanos().div_ceil(TICK.as_nanos())).unwrap()
    }

    fn mint(&self, state: &mut State, node: usize, floor: Option<FencingToken>) -> FencingToken {
        if self.horizon.is_some() {
            return FencingToken::new(1).unwrap();
        }
        let counter = state.nodes[node].counter;
        let time = if self.time_is_a_floor { state.clock + 1 } else { 0 };
        let token = (counter + 1).max(time).max(floor.map_or(0, FencingToken::as_u64));
        state.nodes[node].counter = token;
        state.clock = state.clock.max(token);
        FencingToken::new(token).unwrap()
    }

    /// Whether two clients are mutually exclusive.
    fn exclude(&self, one: usize, other: usize) -> bool {
        one != other && one.max(other) >= self.readers
    }

    /// Whether a node can grant the key to a client alongside its current holders.
    fn fits(&self, node: &Node, client: usize) -> bool {
        let reads = client < self.readers;
        let ignored = self.has(Mutant::ReadersIgnoreWriters) && reads
            || self.has(Mutant::WritersIgnoreReaders) && !reads;
        node.holders.keys().all(|holder| ignored || !self.exclude(client, *holder))
    }

    /// Expires the leases of the owners in `ended`, then handles a request as a conforming store
    /// would.
    fn serve(
        &self,
        state: &mut State,
        owner: usize,
        request: Request,
        ended: &[usize],
    ) -> Response<()> {
        let node = request.node;
        let ends = state.now + LEASE;
        state.nodes[node].holders.retain(|holder, _| !ended.contains(holder));

        let is_holder = state.nodes[node].holders.contains_key(&owner);
        let fits = self.fits(&state.nodes[node], owner);
        let yes = |node: &Node| Response::Yes(FencingToken::new(node.holders[&owner].token));

        match request.command {
            Command::Acquire { .. } if state.nodes[node].tombstones.contains(&owner) => {
                Response::Undone
            }
            Command::Acquire { .. } | Command::Renew(_) if is_holder => {
                let node = &mut state.nodes[node];
                node.holders.entry(owner).and_modify(|held| held.ends = ends);
                yes(node)
            }
            Command::Acquire { floor } if fits => {
                let token = self.mint(state, node, floor).as_u64();
                let node = &mut state.nodes[node];
                node.holders.insert(owner, Held { ends, token });
                yes(node)
            }
            Command::Raise(to) if self.has(Mutant::RaisesAreNotStrict) => {
                let node = &mut state.nodes[node];
                node.counter = to.as_u64();
                node.holders.values_mut().for_each(|held| held.token = to.as_u64());
                Response::Yes(Some(to))
            }
            Command::Raise(to) if is_holder => {
                let node = &mut state.nodes[node];
                node.holders
                    .entry(owner)
                    .and_modify(|held| held.token = held.token.max(to.as_u64()));
                if !self.has(Mutant::RaisesOfReadersAreForgotten) {
                    node.counter = node.counter.max(to.as_u64());
                }
                yes(node)
            }
            Command::Release if is_holder => {
                state.nodes[node].holders.remove(&owner);
                Response::Yes(None)
            }
            Command::Release => {
                if !state.nodes[node].tombstones.contains(&owner) {
                    state.nodes[node].tombstones.push(owner);
                }
                Response::No(None)
            }
            Command::Acquire { .. } | Command::Raise(_) | Command::Renew(_) => Response::No(None),
        }
    }

    fn start(&self, state: &mut State, client: usize, operation: Operation) {
        let participation = vec![Participation::Awaited; self.nodes];
        let requests = state.clients[client].campaign.start(operation, &participation);
        state.clients[client].since = state.now;
        self.send(state, client, requests);
    }

    fn acquire(&self, state: &mut State, client: usize) {
        state.clients[client].stage = Stage::Acquiring;
        let floor = FencingToken::new(u64::from(self.proposals));
        self.start(state, client, Operation::Acquire { floor });
    }

    fn send(&self, state: &mut State, client: usize, requests: Vec<Request>) {
        for request in requests {
            let forgone = self.horizon.is_none() && !self.has_full_lifecycle();
            if forgone && request.command == Command::Release {
                // Skip the release: leases can expire at any moment anyway, and a tombstone would
                // only remove behaviours.
                state.clients[client].campaign.on_response(request, Response::No(None));
            } else {
                state.network.insert((client, request), Flight::Sent);
            }
        }
        self.conclude(state, client);
    }

    fn on_response(
        &self,
        state: &mut State,
        client: usize,
        request: Request,
        response: Response<()>,
    ) {
        if state.clients[client].stage == Stage::Done && !self.has_full_lifecycle() {
            return; // this could only trigger releases
        }
        if request.number == BESIDE {
            return self.on_response_beside(state, client, &response);
        }
        let one = matches!((request.command, &response), (Command::Renew(_), Response::Yes(_)));
        let requests = state.clients[client].campaign.on_response(request, response);
        self.send(state, client, requests);
        if one
            && self.has(Mutant::RenewedByOneNode)
            && state.clients[client].stage == Stage::Renewing
        {
            self.renewed(state, client);
        }
    }

    /// Retries a lingering renewal, as `renewal::beside` does.
    fn renew_beside(&self, state: &mut State, client: usize) {
        state.clients[client].retry = Some((state.now, 0));
        if self.has(Mutant::DeadlineFromTheRetry) {
            state.clients[client].since = state.now;
        }
        for node in 0..self.nodes {
            let request = Request { node, command: Command::Renew(Ttl::MIN), number: BESIDE };
            state.network.insert((client, request), Flight::Sent);
        }
    }

    fn on_response_beside(&self, state: &mut State, client: usize, response: &Response<()>) {
        let client = &mut state.clients[client];
        if let (Some((sent, votes)), Response::Yes(_)) = (&mut client.retry, response) {
            *votes += 1;
            if *votes > self.nodes / 2 && state.now < client.until {
                client.until = client.until.max(*sent + self.lasts());
            }
        }
    }

    /// Whether the response can be delivered immediately, because delaying it would reach no new
    /// state.
    fn is_delivered_immediately(
        &self,
        client: &Client,
        request: Request,
        response: &Response<()>,
    ) -> bool {
        let decided = matches!(client.stage, Stage::Holding | Stage::Done);
        match (request.command, response) {
            _ if self.has(Mutant::DeadlineFromTheResponse) || self.has_full_lifecycle() => false,
            (Command::Renew(_), Response::Yes(_)) if self.overlaps => false,
            _ if self.horizon.is_some() || decided => true,
            // A rejection decides nothing unless a majority is already out of reach.
            (Command::Acquire { .. }, Response::No(_)) => true,
            (Command::Raise(to), Response::Yes(token)) => *token == Some(to),
            _ => false,
        }
    }

    fn arrived(&self, state: &mut State, client: usize, request: Request) {
        if self.repeats && matches!(request.command, Command::Acquire { .. }) {
            state.network.insert((client, request), Flight::Over);
        } else {
            state.network.remove(&(client, request));
        }
    }

    /// Advances a client once its operation has been decided.
    fn conclude(&self, state: &mut State, client: usize) {
        let skips_agreement =
            self.has(Mutant::OneRoundOfMaxima) && state.clients[client].stage == Stage::Acquiring;
        let early = skips_agreement
            .then(|| state.clients[client].campaign.largest_majority_token())
            .flatten();
        let outcome = match early {
            Some(token) => Some(Outcome::Accepted(Some(token))),
            None => state.clients[client].campaign.take_outcome(),
        };
        let Some(outcome) = outcome else { return };

        match (state.clients[client].stage, outcome) {
            (Stage::Acquiring, Outcome::Accepted(token)) => self.acquired(state, client, token),
            (Stage::Renewing, Outcome::Accepted(token)) => {
                let known = state.clients[client].token;
                if self.has_full_lifecycle() && token.map_or(0, FencingToken::as_u64) != known {
                    state.violation = Some("a renewal returns a different token");
                }
                self.renewed(state, client);
            }
            (Stage::Renewing, Outcome::Failed(_)) => state.clients[client].stage = Stage::Renewed,
            (Stage::Holding | Stage::Renewed, _) => {}
            (Stage::Acquiring, outcome) if self.has_full_lifecycle() => {
                self.rejected(state, client, &outcome);
            }
            (_, _) => state.clients[client].stage = Stage::Done,
        }

        // Forget what can no longer affect a finished client, which keeps the state space small.
        if state.clients[client].stage == Stage::Done && !self.has_full_lifecycle() {
            state.clients[client].campaign = self.campaign();
            let still_matters = |key: &(usize, Request), flight: &mut Flight| {
                key.0 != client || matches!(flight, Flight::Sent | Flight::Late | Flight::Stray)
            };
            state.network.retain(still_matters);
        }
    }

    fn until(&self, state: &State, client: usize) -> u8 {
        let late = self.has(Mutant::DeadlineFromTheResponse);
        let since = if late { state.now } else { state.clients[client].since };
        since + self.lasts()
    }

    fn acquired(&self, state: &mut State, client: usize, token: Option<FencingToken>) {
        let token = token.map_or(0, FencingToken::as_u64);
        let until = self.until(state, client);
        if self.horizon.is_some() && state.now >= until {
            state.clients[client].stage = Stage::Done; // the grant arrived too late
            return;
        }

        if self.horizon.is_some() {
            // Tokens are checked in the untimed models.
        } else if (0..state.clients.len())
            .any(|other| self.exclude(client, other) && state.clients[other].token == token)
        {
            state.violation = Some("two acquisitions have the same token");
        } else if token <= state.clients[client].before {
            state.violation = Some("a later acquisition has a smaller token");
        }

        let client = &mut state.clients[client];
        client.stage = Stage::Holding;
        client.token = token;
        client.until = until;
    }

    fn rejected(&self, state: &mut State, number: usize, outcome: &Outcome<()>) {
        let client = &mut state.clients[number];
        if *outcome == Outcome::Undone {
            state.violation = Some("an owner gets `Undone` without having released");
        } else if client.attempts > 0 {
            client.stage = Stage::Waiting;
            client.attempts -= 1;
        } else if client.campaign.may_have_stray_grants() {
            client.stage = Stage::Releasing;
            self.start(state, number, Operation::Release);
        } else {
            client.stage = Stage::Done;
        }
    }

    fn renewed(&self, state: &mut State, client: usize) {
        let until = self.until(state, client);
        let now = state.now;
        let client = &mut state.clients[client];
        client.stage = Stage::Renewed;
        if now < client.until {
            client.until = client.until.max(until);
        }
    }
}
