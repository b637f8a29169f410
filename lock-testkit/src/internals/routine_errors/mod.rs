//! The errors with which an HTTP service answers a small share of its requests in normal use.
//!
//! A store's test puts a relay in front of its server, which asks a [`Trouble`] about each request.

mod endurance;
mod sweep;

use std::sync::Mutex;

use lock_core::__private::locked;
use lock_core::backend::Effect;

pub use endurance::endure;
pub use sweep::sweep;

/// A response that the service's manual calls retryable, and what it says about a write.
pub type Routine<R> = (R, Effect);

/// Decides which requests of one client fail.
#[derive(Debug)]
pub struct Trouble<R>(Mutex<State<R>>);

#[derive(Debug)]
struct State<R> {
    plan: Plan<R>,
    requests: usize,
    failures: usize,
    /// Whether a write has failed in a way that leaves its outcome unknown.
    is_ambiguous: bool,
}

#[derive(Debug)]
enum Plan<R> {
    None,
    /// Fails the request with this index.
    One(usize, Routine<R>),
    /// Fails this share of the requests.
    Random(f64, Vec<Routine<R>>, fastrand::Rng),
}

impl<R> State<R> {
    fn new(plan: Plan<R>) -> Self {
        Self { plan, requests: 0, failures: 0, is_ambiguous: false }
    }
}

impl<R: Clone> Trouble<R> {
    fn new() -> Self {
        Self(Mutex::new(State::new(Plan::None)))
    }

    /// Counts a request, and returns the response with which it fails, if it does.
    pub fn strike(&self, is_write: bool) -> Option<R> {
        let state = &mut *locked(&self.0);
        let index = state.requests;
        state.requests += 1;
        let (response, effect) = match &mut state.plan {
            Plan::None => return None,
            Plan::One(failing, error) => (*failing == index).then_some(&*error)?,
            Plan::Random(share, errors, rng) => {
                (rng.f64() < *share).then(|| &errors[rng.usize(..errors.len())])?
            }
        };
        state.failures += 1;
        state.is_ambiguous |= is_write && *effect == Effect::Unknown;
        Some(response.clone())
    }

    /// Switches to another plan, and returns what has happened under the last one.
    fn switch_to(&self, plan: Plan<R>) -> State<R> {
        std::mem::replace(&mut locked(&self.0), State::new(plan))
    }
}
