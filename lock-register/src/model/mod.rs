//! Model-checks every interleaving of two or three clients on one record.
//!
//! Writes and their responses can be lost, delayed or duplicated. With the queue, a waiter can also
//! give up or be too slow to confirm its grant, and a third client checks the order. The transitions and
//! `PendingWrite` are the real ones, and only the store and the network are modelled. An exclusive
//! update is a read and a write with nothing in between, which is one of these interleavings.
//! Mutants show that the checks catch bugs.

use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Limit, Mode, Release, Signal, Ttl};
use lock_core::{LockKey, OwnerToken};
use stateright::{Checker, Model, Property};

use crate::pending::{Next, PendingWrite, Swap};
use crate::record::Record;
use crate::time::Time;
use crate::transition::{Request, Step};
use crate::wait_queue::Joiner;

/// A bug injected into the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    /// An unacknowledged write is assumed to have failed.
    NothingIsReadBack,
    /// An unacknowledged write is assumed to have failed if the old version is read back.
    OldVersionProves,
    /// An unacknowledged write is assumed to have succeeded if another version is read back.
    NewVersionProves,
    /// An undo writes only if the owner holds the key.
    UndoWritesOnlyToFree,
    /// A recreated record restarts at the first version.
    VersionsAreReused,
    /// A waiter that sees its grant by the queue does not confirm it.
    GrantIsNotConfirmed,
    /// A claim that fits alongside the holders does not look at the queue.
    QueueIsIgnored,
}

/// Which faults can occur, and how often.
#[derive(Clone, Debug)]
struct World {
    mutant: Option<Mutant>,
    /// Each client's mode, and how often it can time out.
    clients: &'static [(Mode, u8)],
    /// Whether a client that finds the key held joins the queue.
    queues: bool,
    /// How often a confirmation window passes.
    windows: u8,
    /// How many writes arrive twice.
    repeats: u8,
    /// How often an idle record is deleted.
    deletions: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    record: Option<(u8, Record)>,
    clients: Vec<Client>,
    /// The writes in flight.
    flights: Vec<Flight>,
    /// The number of writes sent, which supplies their nonces.
    sent: u8,
    last_version: u8,
    last_fencing: u64,
    repeats: u8,
    deletions: u8,
    windows: u8,
    violation: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    stage: Stage,
    pending: PendingWrite<Outcome, ()>,
    /// The write whose response the client is waiting for.
    awaits: Option<Flight>,
    timeouts: u8,
    /// The lease expired before the client learned of the grant.
    is_late: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Acquiring,
    /// In the queue, between two attempts.
    Waiting,
    Holding,
    Releasing,
    /// Releasing after an acquisition with an unknown outcome, until the result is `NotHeld`.
    Undoing,
    /// The client assumes that it has left nothing behind.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Flight {
    client: usize,
    expected: Option<u8>,
    record: Record,
    result: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Outcome {
    Granted(u64),
    Queued,
    Rejected,
    Released,
    NotHeld,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Event {
    /// A client reads the record and sends a write, if one is needed.
    Read(usize),
    /// A write arrives. Its client may get the response, and a duplicate may still be in flight.
    Arrive {
        flight: usize,
        acknowledged: bool,
        repeated: bool,
    },
    /// A client times out.
    TimeOut(usize),
    /// A holder starts to release.
    Release(usize),
    /// A waiter gives up.
    GiveUp(usize),
    /// A confirmation window passes.
    Wait,
    Delete,
}

const WRITER: (Mode, u8) = (Mode::Exclusive, 0);
const UNLUCKY_WRITER: (Mode, u8) = (Mode::Exclusive, 1);
const READER: (Mode, u8) = (Mode::Shared, 0);

fn claim(client: usize) -> Claim {
    let owner = OwnerToken::from_bits([u8::try_from(client).unwrap(); 16]);
    Claim::new(LockKey::new("k").unwrap(), owner, Ttl::new(Duration::from_secs(30)).unwrap())
}

impl World {
    fn new() -> Self {
        let clients = &[UNLUCKY_WRITER, WRITER];
        Self { mutant: None, clients, queues: false, windows: 0, repeats: 1, deletions: 0 }
    }

    fn queue(clients: &'static [(Mode, u8)]) -> Self {
        Self { clients, queues: true, repeats: 0, ..Self::new() }
    }

    /// Returns the time. Each deletion advances the wall clock by a millisecond, and only unconfirmed
    /// grants ever expire.
    fn time(&self, state: &State) -> Time {
        let day = Duration::from_millis(u64::from(self.deletions - state.deletions));
        let windows = u32::from(self.windows - state.windows);
        Time::of_day(day).with_lease_clock(Signal::CONFIRM_WINDOW * windows, "")
    }

    fn with(self, mutant: Mutant) -> Self {
        Self { mutant: Some(mutant), ..self }
    }

    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn read(&self, state: &mut State, number: usize) {
        let found = state.record.clone();
        let client = &mut state.clients[number];
        let (version, nonce) =
            (found.as_ref().map(|(version, _)| *version), |record: &Record| record.nonce);
        let mut seen = found.as_ref().map(|(_, record)| nonce(record));
        if let Some(last) = client.awaits.take() {
            if self.has(Mutant::NewVersionProves) && version != last.expected {
                seen = Some(last.record.nonce);
            }
            if self.has(Mutant::OldVersionProves) && version == last.expected {
                return self.reject(state, number);
            }
        }
        match client.pending.read(seen) {
            Next::Done(result) => return self.complete(state, number, result),
            Next::Unknown(()) => return self.fail_unknown(state, number),
            Next::Step => {}
        }
        let (time, claim) = (self.time(state), claim(number).with_mode(self.clients[number].0));
        let mut record =
            found.map_or_else(|| Record::new(claim.key(), &time), |(_, record)| record);
        let (stage, queue) = (&mut state.clients[number].stage, record.queue.clone());
        let was_waiting = *stage == Stage::Waiting;
        let Step { result, writes } = if was_waiting || *stage == Stage::Acquiring {
            *stage = Stage::Acquiring;
            let owner = claim.owner_token().expose();
            let is_offered = record.holders.iter().any(|lease| lease.owner == owner);
            let jumps = self.has(Mutant::QueueIsIgnored) && record.fits(claim.mode(), &time);
            if jumps {
                record.queue = Default::default();
            }
            let request = Request { floor: 0, queues_as: self.queues.then(|| joiner(number)) };
            let Step { result, writes } =
                record.attempt(&claim, request, Limit::MAX, &time).unwrap();
            if jumps {
                record.queue = queue;
            }
            let result = match result {
                Attempt::Granted(grant) => Outcome::Granted(grant.fencing.unwrap().as_u64()),
                Attempt::Held(_) if self.queues => Outcome::Queued,
                Attempt::Held(_) | Attempt::Undone => Outcome::Rejected,
            };
            let trusts = was_waiting && is_offered && self.has(Mutant::GrantIsNotConfirmed);
            Step { result, writes: writes && !trusts }
        } else {
            let Step { result, writes } = record.release(&claim, Limit::MAX, &time);
            let is_held = result == Release::Released;
            let result = if is_held { Outcome::Released } else { Outcome::NotHeld };
            Step { result, writes: writes && (is_held || !self.has(Mutant::UndoWritesOnlyToFree)) }
        };
        if !writes {
            return self.complete(state, number, result);
        }
        state.sent += 1;
        record.nonce = u64::from(state.sent);
        let flight = Flight { client: number, expected: version, record, result };
        state.clients[number].awaits = Some(flight.clone());
        state.flights.push(flight);
    }

    fn arrive(&self, state: &mut State, flight: usize, acknowledged: bool, repeated: bool) {
        let flight = if repeated {
            state.repeats -= 1;
            state.flights[flight].clone()
        } else {
            state.flights.remove(flight)
        };
        let is_unchanged = state.record.as_ref().map(|(version, _)| *version) == flight.expected;
        if is_unchanged {
            state.last_version += 1;
            let before = state.record.replace((state.last_version, flight.record.clone()));
            if self.windows == 0 && before.is_some_and(|(_, old)| overtakes(&old, &flight.record)) {
                state.violation = Some(OVERTAKEN);
            }
            for (number, client) in state.clients.iter().enumerate() {
                let claim = claim(number);
                let owner = claim.owner_token().expose();
                let holds = flight.record.holders.iter().any(|lease| lease.owner == owner);
                let waits = flight.record.queue.places().iter().any(|place| place.owner == owner);
                match client.stage {
                    Stage::Gone if holds || waits => state.violation = Some(LEFT_BEHIND),
                    Stage::Holding if !holds => state.violation = Some(TAKEN_AWAY),
                    _ => {}
                }
            }
        }
        if acknowledged {
            let swap = if is_unchanged { Swap::Written } else { Swap::Changed };
            let client = &mut state.clients[flight.client];
            client.awaits = None;
            let nonce = flight.record.nonce;
            if let Some(result) = client.pending.swapped(nonce, flight.result, swap) {
                self.complete(state, flight.client, result);
            }
        }
    }

    fn time_out(&self, state: &mut State, number: usize) {
        let client = &mut state.clients[number];
        client.timeouts -= 1;
        if self.has(Mutant::NothingIsReadBack) {
            return self.reject(state, number);
        }
        let Some(last) = &client.awaits else { return };
        let unanswered = client.pending.swapped(last.record.nonce, last.result, Swap::Unknown(()));
        assert_eq!(unanswered, None);
    }

    /// Completes an operation with a result.
    fn complete(&self, state: &mut State, number: usize, result: Outcome) {
        let holding = state.clients.iter().zip(self.clients);
        let holding = holding.filter(|(other, _)| other.stage == Stage::Holding);
        let mode = self.clients[number].0;
        let fits = mode.fits(holding.map(|(_, (mode, _))| *mode));
        let client = &mut state.clients[number];
        (client.pending, client.awaits) = (PendingWrite::new(), None);
        client.stage = match (client.stage, result) {
            (Stage::Acquiring, Outcome::Granted(_)) if client.is_late => Stage::Undoing,
            (Stage::Acquiring, Outcome::Granted(fencing)) => {
                if !fits {
                    state.violation = Some(TWO_HOLDERS);
                } else if fencing <= state.last_fencing && mode == Mode::Exclusive {
                    // Readers can learn of their grants in any order.
                    state.violation = Some(OLD_TOKEN);
                }
                state.last_fencing = state.last_fencing.max(fencing);
                Stage::Holding
            }
            (Stage::Acquiring, Outcome::Queued) => Stage::Waiting,
            (Stage::Undoing, Outcome::Released) => Stage::Undoing,
            _ => Stage::Gone,
        };
    }

    /// Completes an operation with an unknown outcome, as `lock-core` does.
    fn fail_unknown(&self, state: &mut State, number: usize) {
        let client = &mut state.clients[number];
        (client.pending, client.awaits) = (PendingWrite::new(), None);
        if client.stage == Stage::Acquiring {
            client.stage = Stage::Undoing;
        }
    }

    /// Completes an operation that reports no effect, so an acquisition is not undone.
    fn reject(&self, state: &mut State, number: usize) {
        match state.clients[number].stage {
            Stage::Acquiring => self.complete(state, number, Outcome::Rejected),
            _ => self.fail_unknown(state, number),
        }
    }
}

fn joiner(client: usize) -> Joiner {
    Joiner { client: u32::try_from(client).unwrap(), max_places: usize::MAX }
}

/// Returns whether a write grants the key to an owner while an earlier waiter stays in the queue.
fn overtakes(old: &Record, new: &Record) -> bool {
    let is_waiting = |owner: &str| new.queue.places().iter().any(|place| place.owner == owner);
    let is_new = |owner: &&str| old.holders.iter().all(|lease| lease.owner != **owner);
    new.holders.iter().map(|lease| &*lease.owner).filter(is_new).any(|owner| {
        let mut ahead = old.queue.places().iter().take_while(|place| place.owner != owner);
        ahead.any(|place| is_waiting(&place.owner))
    })
}

const OVERTAKEN: &str = "a claim overtakes an earlier waiter";
const TWO_HOLDERS: &str = "two clients hold the lock concurrently";
const OLD_TOKEN: &str = "a fencing token is not larger than the last one";
const TAKEN_AWAY: &str = "a holder has no lease";
const LEFT_BEHIND: &str = "an owner holds or waits for the key after its release or undo";

impl Model for World {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let client = |&(_, timeouts): &(Mode, u8)| Client {
            stage: Stage::Acquiring,
            pending: PendingWrite::new(),
            awaits: None,
            timeouts,
            is_late: false,
        };
        vec![State {
            record: None,
            clients: self.clients.iter().map(client).collect(),
            flights: Vec::new(),
            sent: 0,
            last_version: 0,
            last_fencing: 0,
            repeats: self.repeats,
            deletions: self.deletions,
            windows: self.windows,
            violation: None,
        }]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        if state.violation.is_some() {
            return;
        }
        for (number, client) in state.clients.iter().enumerate() {
            let is_unsure = client.pending.has_sent();
            match client.stage {
                Stage::Gone => {}
                Stage::Holding => events.push(Event::Release(number)),
                Stage::Waiting => events.extend([Event::Read(number), Event::GiveUp(number)]),
                _ if client.awaits.is_none() || is_unsure => events.push(Event::Read(number)),
                _ if client.timeouts > 0 => events.push(Event::TimeOut(number)),
                _ => {}
            }
        }
        for (flight, sent) in state.flights.iter().enumerate() {
            let client = &state.clients[sent.client];
            let waits = client.awaits.as_ref() == Some(sent) && !client.pending.has_sent();
            for repeated in [false, true] {
                for acknowledged in [false, true] {
                    if (waits || !acknowledged) && (!repeated || state.repeats > 0) {
                        events.push(Event::Arrive { flight, acknowledged, repeated });
                    }
                }
            }
        }
        if state.windows > 0 {
            events.push(Event::Wait);
        }
        // The store keeps a record for longer than an abandoned write can be in flight.
        let is_idle = |record: &Record| record.holders.is_empty();
        let strays = state
            .flights
            .iter()
            .any(|sent| state.clients[sent.client].awaits.as_ref() != Some(sent));
        if state.deletions > 0
            && !strays
            && state.record.as_ref().is_some_and(|(_, record)| is_idle(record))
        {
            events.push(Event::Delete);
        }
    }

    fn next_state(&self, last: &State, event: Event) -> Option<State> {
        let mut state = last.clone();
        match event {
            Event::Read(number) => self.read(&mut state, number),
            Event::Arrive { flight, acknowledged, repeated } => {
                self.arrive(&mut state, flight, acknowledged, repeated);
            }
            Event::TimeOut(number) => self.time_out(&mut state, number),
            Event::Release(number) => state.clients[number].stage = Stage::Releasing,
            Event::GiveUp(number) => state.clients[number].stage = Stage::Undoing,
            Event::Wait => state.windows -= 1,
            Event::Delete => {
                (state.record, state.deletions) = (None, state.deletions - 1);
                for client in &mut state.clients {
                    client.is_late = client.awaits.is_some();
                }
                if self.has(Mutant::VersionsAreReused) {
                    state.last_version = 0;
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("no violation", |_, state: &State| state.violation.is_none())]
    }
}

/// Explores every state, and returns how many there are.
#[allow(clippy::print_stdout, reason = "reports the size of the state space")]
fn holds(world: World) -> usize {
    let what = format!("{world:?}");
    let checker = world.checker().threads(2).spawn_bfs().join();
    if let Some(path) = checker.discovery("no violation") {
        panic!(
            "{}",
            path.into_actions().iter().map(|event| format!("{event:?}\n")).collect::<String>()
        );
    }
    println!("{} states of {what}", checker.unique_state_count());
    checker.unique_state_count()
}

/// Searches for a violation, and returns its description.
fn fails(world: World) -> &'static str {
    let checker = world.checker().threads(1).spawn_dfs().join();
    let path = checker.discovery("no violation").expect("the mutant is found");
    path.last_state().violation.expect("the last state has a violation")
}

/// Covers E1, F1, U1.
#[test]
fn lost_late_and_repeated_writes_are_harmless() {
    assert!(holds(World::new()) > 1_000);
}

/// Covers E1, F1, U1.
#[test]
#[ignore = "needs optimized code; `cargo xtask test model` runs it"]
fn both_clients_can_time_out_while_records_are_deleted() {
    assert!(holds(World { clients: &[UNLUCKY_WRITER; 2], deletions: 1, ..World::new() }) > 100_000);
}

/// Covers E1, U1.
#[test]
fn deleting_an_idle_record_is_harmless() {
    assert!(holds(World { repeats: 0, deletions: 1, ..World::new() }) > 1_000);
}

/// Covers U1.
#[test]
fn catches_a_write_that_is_not_read_back() {
    assert_eq!(fails(World::new().with(Mutant::NothingIsReadBack)), LEFT_BEHIND);
}

/// Covers U1.
#[test]
fn catches_trusting_the_old_version() {
    assert_eq!(fails(World::new().with(Mutant::OldVersionProves)), LEFT_BEHIND);
}

/// Covers E1.
#[test]
fn catches_trusting_a_new_version() {
    assert_eq!(fails(World::new().with(Mutant::NewVersionProves)), OLD_TOKEN);
}

/// Covers U1.
#[test]
fn catches_an_undo_that_writes_nothing() {
    assert_eq!(fails(World::new().with(Mutant::UndoWritesOnlyToFree)), LEFT_BEHIND);
}

/// Covers E1.
#[test]
fn catches_a_reused_version() {
    let world = World { deletions: 1, ..World::new() };
    assert_eq!(fails(world.with(Mutant::VersionsAreReused)), TAKEN_AWAY);
}

/// Covers E1, F1, U1.
#[test]
fn the_queue_survives_lost_writes_and_lapsed_grants() {
    assert!(holds(World { windows: 1, ..World::queue(&[UNLUCKY_WRITER, WRITER]) }) > 1_000);
}

/// Covers E1, F1, U1.
#[test]
#[ignore = "needs optimized code; `cargo xtask test model` runs it"]
fn the_queue_survives_repeated_writes() {
    let world = World { windows: 1, repeats: 1, ..World::queue(&[UNLUCKY_WRITER, WRITER]) };
    assert!(holds(world) > 10_000);
}

/// Covers M1, M3.
#[test]
#[ignore = "needs optimized code; `cargo xtask test model` runs it"]
fn three_clients_are_served_in_arrival_order() {
    assert!(holds(World::queue(&[READER, WRITER, READER])) > 10_000);
}

/// Covers E1.
#[test]
fn catches_trusting_an_unconfirmed_grant() {
    let world = World { windows: 1, ..World::queue(&[WRITER, READER, READER]) };
    assert!([TAKEN_AWAY, TWO_HOLDERS].contains(&fails(world.with(Mutant::GrantIsNotConfirmed))));
}

/// Covers U1.
#[test]
fn catches_an_undo_that_stays_in_the_queue() {
    assert_eq!(fails(World::queue(&[WRITER; 2]).with(Mutant::UndoWritesOnlyToFree)), LEFT_BEHIND);
}

/// Covers M3.
#[test]
fn catches_a_reader_that_passes_a_waiting_writer() {
    let world = World::queue(&[READER, WRITER, READER]);
    assert_eq!(fails(world.with(Mutant::QueueIsIgnored)), OVERTAKEN);
}
