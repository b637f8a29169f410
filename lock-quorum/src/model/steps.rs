//! The model's transitions: the actions enabled in each state, and their effects.

use std::collections::BTreeMap;

use stateright::{Model, Property};

use super::World;
use super::state::{Client, Flight, Held, Node, Stage, State, Step};
use crate::campaign::{Operation, Response};
use lock_core::backend::Ttl;

impl Model for World {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let client = Client {
            campaign: self.campaign(),
            stage: Stage::Idle,
            since: 0,
            retry: None,
            before: 0,
            token: 0,
            until: 0,
            timeouts_left: self.give_up,
            attempts: self.attempts.saturating_sub(1),
        };
        let mut clients = vec![client; self.clients];
        for other in clients.iter_mut().skip(1).filter(|_| self.first_alone) {
            other.attempts = 0;
            other.timeouts_left = 0;
        }

        let counters = (0..).map(|index| if self.skewed { index } else { 0 }).take(self.nodes);
        vec![State {
            nodes: counters.map(|counter| Node { counter, ..Node::default() }).collect(),
            clients,
            network: BTreeMap::new(),
            now: 0,
            clock: 0,
            forgotten: 0,
            violation: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.violation.is_some() {
            return;
        }

        self.client_steps(state, steps);
        self.network_steps(state, steps);

        if state.forgotten < self.forget {
            steps.extend((0..self.nodes).map(Step::Forget));
        }
        if self.horizon.is_some_and(|horizon| state.now < horizon) {
            steps.push(Step::Tick);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut next = before.clone();
        let state = &mut next;
        match step {
            Step::Begin(client) => {
                let others = (0..state.clients.len()).filter(|other| self.exclude(client, *other));
                let tokens = others.map(|other| state.clients[other].token);
                let largest = tokens.max().unwrap_or_default();
                state.clients[client].before = largest;
                self.acquire(state, client);
            }
            Step::Again(client) => self.acquire(state, client),
            Step::Release(client) => {
                if state.clients[client].stage == Stage::Acquiring {
                    state.abandon(client);
                }
                state.clients[client].stage = Stage::Releasing;
                self.start(state, client, Operation::Release);
            }
            Step::Renew(client) => {
                state.clients[client].stage = Stage::Renewing;
                self.start(state, client, Operation::Renew(Ttl::MIN));
            }
            Step::RenewBeside(client) => self.renew_beside(state, client),
            Step::Arrive(client, request, ended) => {
                let response = self.serve(state, client, request, &ended);
                if self.is_delivered_immediately(&state.clients[client], request, &response) {
                    self.arrived(state, client, request);
                    self.on_response(state, client, request, response);
                } else {
                    state.network.insert((client, request), Flight::Responded(response));
                }
            }
            Step::Response(client, request) => {
                let flight = state.network.get(&(client, request)).cloned();
                self.arrived(state, client, request);
                let Some(Flight::Responded(response)) = flight else { return None };
                self.on_response(state, client, request, response);
            }
            Step::TimeOut(client, request) => {
                state.clients[client].timeouts_left -= 1;
                state.network.insert((client, request), Flight::Late);
                let requests = state.clients[client].campaign.on_timeout(request, ());
                self.send(state, client, requests);
            }
            Step::GiveUp(client, request) => {
                state.clients[client].timeouts_left -= 1;
                state.network.insert((client, request), Flight::Stray);
                let failure = Response::Failed { error: (), applied: true };
                self.on_response(state, client, request, failure);
            }
            Step::FailToSend(client, request) => {
                state.clients[client].timeouts_left -= 1;
                state.network.remove(&(client, request));
                let failure = Response::Failed { error: (), applied: false };
                self.on_response(state, client, request, failure);
            }
            Step::ReleaseAgain(client) => {
                let requests = state.clients[client].campaign.release_again();
                self.send(state, client, requests);
            }
            Step::Repeat(client, request, ended) => {
                self.serve(state, client, request, &ended);
                state.network.remove(&(client, request));
            }
            Step::Forget(node) => {
                state.nodes[node] = Node::default();
                state.forgotten += 1;
            }
            Step::Tick => state.now += 1,
        }

        self.check_exclusion(state);
        self.check_clean_up(state);
        next.normalise();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("nothing goes wrong", |_, state: &State| state.violation.is_none()),
            Property::sometimes("an acquisition succeeds", |_, state: &State| {
                state.clients.iter().any(|client| client.stage == Stage::Holding)
            }),
        ]
    }
}

impl World {
    /// Appends what each client can do next.
    fn client_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let timed = self.horizon.is_some();
        for (number, client) in state.clients.iter().enumerate() {
            let is_next = number == 0
                || number == self.readers
                || state.clients[number - 1].stage != Stage::Idle;
            match client.stage {
                // Readers are interchangeable, as are writers, so each kind starts in index order.
                Stage::Idle if is_next => steps.push(Step::Begin(number)),
                Stage::Holding if timed && self.renews => steps.push(Step::Renew(number)),
                Stage::Renewing if self.overlaps && number == 0 && client.retry.is_none() => {
                    steps.push(Step::RenewBeside(number));
                }
                Stage::Acquiring | Stage::Holding | Stage::Renewed if self.has_full_lifecycle() => {
                    steps.push(Step::Release(number));
                    if client.stage == Stage::Holding {
                        steps.push(Step::Renew(number));
                    }
                }
                Stage::Waiting
                    if !client.campaign.must_wait(|_| true) || !state.is_busy(number) =>
                {
                    steps.push(Step::Again(number));
                }
                _ => {}
            }

            let idle = self.has_full_lifecycle() && !state.is_listening(number);
            if idle && client.campaign.has_unreleased_grants() {
                steps.push(Step::ReleaseAgain(number));
            }
        }
    }

    /// Appends what can happen to each request in the network.
    fn network_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let timed = self.horizon.is_some();
        for ((client, request), flight) in &state.network {
            let node = &state.nodes[request.node];
            let arrive = |ended| match flight {
                Flight::Sent | Flight::Late => Step::Arrive(*client, *request, ended),
                Flight::Stray | Flight::Responded(_) | Flight::Over => {
                    Step::Repeat(*client, *request, ended)
                }
            };

            if !matches!(flight, Flight::Responded(_)) {
                steps.push(arrive(Vec::new()));
                // A node's clock can be one tick ahead.
                let may_end = |held: &Held| {
                    !self.has_full_lifecycle() && (!timed || state.now + 1 >= held.ends)
                };
                let ending = node.holders.iter().filter(|(_, held)| may_end(held));
                let ending: Vec<_> = ending.map(|(owner, _)| *owner).collect();
                // Any subset of these leases may have expired when the request arrives.
                for subset in 1..1_u32 << ending.len() {
                    let ended = ending.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1);
                    steps.push(arrive(ended.map(|(_, owner)| *owner).collect()));
                }
            }

            if matches!(flight, Flight::Responded(_)) {
                steps.push(Step::Response(*client, *request));
            }
            if *flight == Flight::Sent && state.clients[*client].timeouts_left > 0 {
                steps.push(Step::TimeOut(*client, *request));
                steps.push(Step::GiveUp(*client, *request));
                if self.has_full_lifecycle() {
                    steps.push(Step::FailToSend(*client, *request));
                }
            }
        }
    }

    /// Records a violation if two clients that exclude each other both rely on the lock.
    fn check_exclusion(&self, state: &mut State) {
        let holds = |client: &&Client| match self.horizon {
            Some(_) => {
                !matches!(client.stage, Stage::Idle | Stage::Done) && state.now < client.until
            }
            None => {
                self.has_full_lifecycle()
                    && matches!(client.stage, Stage::Holding | Stage::Renewing | Stage::Renewed)
            }
        };
        let holding = state.clients.iter().enumerate().filter(|(_, client)| holds(client));
        let holding: Vec<_> = holding.map(|(number, _)| number).collect();

        let conflict =
            |one: &usize| holding.iter().any(|other| one < other && self.exclude(*one, *other));
        if holding.iter().any(conflict) {
            state.violation = Some("two clients rely on the lock concurrently");
        }
    }

    /// Records a violation if a node still has a grant after every client has finished.
    fn check_clean_up(&self, state: &mut State) {
        let all_is_over = state.network.values().all(|flight| *flight == Flight::Over)
            && state
                .clients
                .iter()
                .all(|one| one.stage == Stage::Done && !one.campaign.has_unreleased_grants());
        let kept = state.nodes.iter().any(|node| !node.holders.is_empty());
        if self.has_full_lifecycle() && all_is_over && kept {
            state.violation = Some("a node keeps a grant that no client holds");
        }
    }
}
