//! Checks the verbs in every order of events that two clients can meet on one record.
//!
//! Writes can be lost, late or repeated, and so can their answers. The transition and the course
//! are those of the provider; only the store and the network are models. Broken variants show that
//! the checks find mistakes.

use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Limit, Release, Ttl};
use lock_core::{LockKey, OwnerToken};
use stateright::{Checker, Model, Property};

use crate::course::{Course, Next, Swap};
use crate::record::Record;
use crate::time::Time;
use crate::transition::Step;

/// A way in which the verbs could be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// A write without an answer counts as one without effect.
    NothingIsReadBack,
    /// A write without an answer counts as one without effect if the old version is read.
    OldVersionProves,
    /// A write without an answer counts as one with effect if another version is read.
    NewVersionProves,
    /// An undo writes only if the owner holds the key.
    UndoWritesOnlyToFree,
    /// A record that is created again begins with the first version.
    VersionsAreReused,
}

/// What can happen, and how often.
#[derive(Clone, Debug)]
struct World {
    flaw: Option<Flaw>,
    /// How often each client stops waiting for an answer.
    patience: [u8; 2],
    /// How many writes arrive twice.
    repeats: u8,
    /// How often an idle record is deleted.
    deletions: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    record: Option<(u8, Record)>,
    clients: [Client; 2],
    /// The writes on their way.
    flights: Vec<Flight>,
    /// The number of writes that were sent, which gives each its nonce.
    sent: u8,
    last_version: u8,
    last_fencing: u64,
    repeats: u8,
    deletions: u8,
    wrong: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    stage: Stage,
    course: Course<Answer, ()>,
    /// The write whose answer it waits for.
    awaits: Option<Flight>,
    patience: u8,
    /// Its lease has ended before it hears of the grant.
    is_late: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Acquiring,
    Holding,
    Releasing,
    /// Releasing after an acquisition whose outcome is unknown, until the answer is *not held*.
    Undoing,
    /// It relies on having left nothing behind.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Flight {
    client: usize,
    expected: Option<u8>,
    record: Record,
    answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Answer {
    Granted(u64),
    Refused,
    Released,
    NotHeld,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Event {
    /// A client reads the record and sends a write, if one is needed.
    Read(usize),
    /// A write arrives. Its client may hear the answer, and a copy of it may still be on its way.
    Arrive {
        flight: usize,
        heard: bool,
        repeated: bool,
    },
    /// A client stops waiting for an answer.
    GiveUp(usize),
    /// A holder begins to release.
    Release(usize),
    Delete,
}

fn claim(client: usize) -> Claim {
    let owner = OwnerToken::from_bits([u8::try_from(client).unwrap(); 16]);
    Claim::new(LockKey::new("k").unwrap(), owner, Ttl::new(Duration::from_secs(30)).unwrap())
}

impl World {
    fn new() -> Self {
        Self { flaw: None, patience: [1, 0], repeats: 1, deletions: 0 }
    }

    fn with(self, flaw: Flaw) -> Self {
        Self { flaw: Some(flaw), ..self }
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn read(&self, state: &mut State, number: usize) {
        let found = state.record.clone();
        let client = &mut state.clients[number];
        let (version, nonce) =
            (found.as_ref().map(|(version, _)| *version), |record: &Record| record.nonce);
        let mut seen = found.as_ref().map(|(_, record)| nonce(record));
        if let Some(last) = client.awaits.take() {
            if self.has(Flaw::NewVersionProves) && version != last.expected {
                seen = Some(last.record.nonce);
            }
            if self.has(Flaw::OldVersionProves) && version == last.expected {
                return self.refuse(state, number);
            }
        }
        match client.course.read(seen) {
            Next::Answer(answer) => return self.answer(state, number, answer),
            Next::Unknown(()) => return self.doubt(state, number),
            Next::Step => {}
        }
        // A day has a thousand microseconds here, and no lease ends by itself.
        let day = Duration::from_millis(u64::from(self.deletions - state.deletions));
        let time = Time::of_day(day).with_lease_clock(Duration::ZERO, "");
        let claim = claim(number);
        let mut record =
            found.map_or_else(|| Record::new(claim.key(), &time), |(_, record)| record);
        let is_acquiring = client.stage == Stage::Acquiring;
        let Step { answer, writes } = if is_acquiring {
            let Step { answer, writes } = record.attempt(&claim, 0, Limit::MAX, &time).unwrap();
            let answer = match answer {
                Attempt::Granted(grant) => Answer::Granted(grant.fencing.unwrap().as_u64()),
                Attempt::Held(_) | Attempt::Undone => Answer::Refused,
            };
            Step { answer, writes }
        } else {
            let Step { answer, writes } = record.release(&claim, &time);
            let is_held = answer == Release::Released;
            let answer = if is_held { Answer::Released } else { Answer::NotHeld };
            Step { answer, writes: writes && (is_held || !self.has(Flaw::UndoWritesOnlyToFree)) }
        };
        if !writes {
            return self.answer(state, number, answer);
        }
        state.sent += 1;
        record.nonce = u64::from(state.sent);
        let flight = Flight { client: number, expected: version, record, answer };
        state.clients[number].awaits = Some(flight.clone());
        state.flights.push(flight);
    }

    fn arrive(&self, state: &mut State, flight: usize, heard: bool, repeated: bool) {
        let flight = if repeated {
            state.repeats -= 1;
            state.flights[flight].clone()
        } else {
            state.flights.remove(flight)
        };
        let is_unchanged = state.record.as_ref().map(|(version, _)| *version) == flight.expected;
        if is_unchanged {
            state.last_version += 1;
            state.record = Some((state.last_version, flight.record.clone()));
            for (number, client) in state.clients.iter().enumerate() {
                let claim = claim(number);
                let owner = claim.owner_token().expose();
                let holds = flight.record.holders.iter().any(|lease| lease.owner == owner);
                match client.stage {
                    Stage::Gone if holds => state.wrong = Some(LEFT_BEHIND),
                    Stage::Holding if !holds => state.wrong = Some(TAKEN_AWAY),
                    _ => {}
                }
            }
        }
        if heard {
            let swap = if is_unchanged { Swap::Written } else { Swap::Changed };
            let client = &mut state.clients[flight.client];
            client.awaits = None;
            let nonce = flight.record.nonce;
            if let Some(answer) = client.course.swapped(nonce, flight.answer, swap) {
                self.answer(state, flight.client, answer);
            }
        }
    }

    fn give_up(&self, state: &mut State, number: usize) {
        let client = &mut state.clients[number];
        client.patience -= 1;
        if self.has(Flaw::NothingIsReadBack) {
            return self.refuse(state, number);
        }
        let Some(last) = &client.awaits else { return };
        let unanswered = client.course.swapped(last.record.nonce, last.answer, Swap::Unknown(()));
        assert_eq!(unanswered, None);
    }

    /// Ends a verb that has answered.
    fn answer(&self, state: &mut State, number: usize, answer: Answer) {
        let others = state.clients[1 - number].stage;
        let client = &mut state.clients[number];
        (client.course, client.awaits) = (Course::new(), None);
        client.stage = match (client.stage, answer) {
            (Stage::Acquiring, Answer::Granted(_)) if client.is_late => Stage::Undoing,
            (Stage::Acquiring, Answer::Granted(fencing)) => {
                if others == Stage::Holding {
                    state.wrong = Some(TWO_HOLDERS);
                } else if fencing <= state.last_fencing {
                    state.wrong = Some(OLD_TOKEN);
                }
                state.last_fencing = fencing;
                Stage::Holding
            }
            (Stage::Undoing, Answer::Released) => Stage::Undoing,
            _ => Stage::Gone,
        };
    }

    /// Ends a verb whose outcome is unknown, as core does.
    fn doubt(&self, state: &mut State, number: usize) {
        let client = &mut state.clients[number];
        (client.course, client.awaits) = (Course::new(), None);
        if client.stage == Stage::Acquiring {
            client.stage = Stage::Undoing;
        }
    }

    /// Ends a verb that reports that it had no effect. An acquisition then needs no undo.
    fn refuse(&self, state: &mut State, number: usize) {
        match state.clients[number].stage {
            Stage::Acquiring => self.answer(state, number, Answer::Refused),
            _ => self.doubt(state, number),
        }
    }
}

const TWO_HOLDERS: &str = "two clients hold the lock at once";
const OLD_TOKEN: &str = "a fencing token is not larger than the last one";
const TAKEN_AWAY: &str = "a holder has no lease";
const LEFT_BEHIND: &str = "an owner holds the key after its release or undo";

impl Model for World {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let client = |patience| Client {
            stage: Stage::Acquiring,
            course: Course::new(),
            awaits: None,
            patience,
            is_late: false,
        };
        vec![State {
            record: None,
            clients: self.patience.map(client),
            flights: Vec::new(),
            sent: 0,
            last_version: 0,
            last_fencing: 0,
            repeats: self.repeats,
            deletions: self.deletions,
            wrong: None,
        }]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        if state.wrong.is_some() {
            return;
        }
        for (number, client) in state.clients.iter().enumerate() {
            let doubts = client.course.has_sent();
            match client.stage {
                Stage::Gone => {}
                Stage::Holding => events.push(Event::Release(number)),
                _ if client.awaits.is_none() || doubts => events.push(Event::Read(number)),
                _ if client.patience > 0 => events.push(Event::GiveUp(number)),
                _ => {}
            }
        }
        for (flight, sent) in state.flights.iter().enumerate() {
            let client = &state.clients[sent.client];
            let waits = client.awaits.as_ref() == Some(sent) && !client.course.has_sent();
            for repeated in [false, true] {
                for heard in [false, true] {
                    if (waits || !heard) && (!repeated || state.repeats > 0) {
                        events.push(Event::Arrive { flight, heard, repeated });
                    }
                }
            }
        }
        // The store keeps a record for longer than any write that was given up is on its way.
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
            Event::Arrive { flight, heard, repeated } => {
                self.arrive(&mut state, flight, heard, repeated);
            }
            Event::GiveUp(number) => self.give_up(&mut state, number),
            Event::Release(number) => state.clients[number].stage = Stage::Releasing,
            Event::Delete => {
                (state.record, state.deletions) = (None, state.deletions - 1);
                for client in &mut state.clients {
                    client.is_late = client.awaits.is_some();
                }
                if self.has(Flaw::VersionsAreReused) {
                    state.last_version = 0;
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("nothing goes wrong", |_, state: &State| state.wrong.is_none())]
    }
}

/// Looks at every state, and returns how many there are.
#[allow(clippy::print_stdout, reason = "figures are for people")]
fn holds(world: World) -> usize {
    let what = format!("{world:?}");
    let checker = world.checker().threads(2).spawn_bfs().join();
    if let Some(path) = checker.discovery("nothing goes wrong") {
        panic!(
            "{}",
            path.into_actions().iter().map(|event| format!("{event:?}\n")).collect::<String>()
        );
    }
    println!("{} states of {what}", checker.unique_state_count());
    checker.unique_state_count()
}

/// Looks for a state in which something is wrong, and returns what that is.
fn fails(world: World) -> &'static str {
    let checker = world.checker().threads(1).spawn_dfs().join();
    let path = checker.discovery("nothing goes wrong").expect("the flaw is found");
    path.last_state().wrong.expect("something is wrong")
}

#[test]
fn e1_f1_u1_lost_late_and_repeated_writes_do_no_harm() {
    assert!(holds(World::new()) > 1_000);
}

#[test]
#[ignore = "needs optimized code; `cargo xtask test model` runs it"]
fn e1_f1_u1_both_clients_can_give_up_and_records_can_be_deleted() {
    assert!(holds(World { patience: [1, 1], deletions: 1, ..World::new() }) > 100_000);
}

#[test]
fn e1_u1_an_idle_record_can_be_deleted() {
    assert!(holds(World { repeats: 0, deletions: 1, ..World::new() }) > 1_000);
}

#[test]
fn u1_a_write_without_an_answer_that_is_not_read_back_is_found() {
    assert_eq!(fails(World::new().with(Flaw::NothingIsReadBack)), LEFT_BEHIND);
}

#[test]
fn u1_an_old_version_that_counts_as_proof_is_found() {
    assert_eq!(fails(World::new().with(Flaw::OldVersionProves)), LEFT_BEHIND);
}

#[test]
fn e1_a_new_version_that_counts_as_proof_is_found() {
    assert_eq!(fails(World::new().with(Flaw::NewVersionProves)), OLD_TOKEN);
}

#[test]
fn u1_an_undo_that_writes_nothing_is_found() {
    assert_eq!(fails(World::new().with(Flaw::UndoWritesOnlyToFree)), LEFT_BEHIND);
}

#[test]
fn e1_a_version_that_is_used_again_is_found() {
    let world = World { deletions: 1, ..World::new() };
    assert_eq!(fails(world.with(Flaw::VersionsAreReused)), TAKEN_AWAY);
}
