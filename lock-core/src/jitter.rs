//! The only source of random delays in the client and the recipes.
//!
//! Jitter keeps clients from renewing and retrying in step, so it is normally random. The memory
//! store seeds it instead, which makes a test repeat exactly (guarantee D1). `cargo xtask check`
//! rejects a generator anywhere else in these crates.

use std::sync::{Arc, Mutex};

pub(crate) use fastrand::Rng;

use crate::mutex;

tokio::task_local! {
    /// The jitter of the client that is calling a retry strategy.
    static CURRENT: Jitter;
}

/// Hands out generators, which are random by default.
#[derive(Clone, Debug, Default)]
pub(crate) struct Jitter {
    seeded: Option<Arc<Mutex<Rng>>>,
}

impl Jitter {
    /// Creates a source that hands out the same generators in every run.
    pub(crate) fn seeded(seed: u64) -> Self {
        Self { seeded: Some(Arc::new(Mutex::new(Rng::with_seed(seed)))) }
    }

    /// Derives the source of a new client from its provider's.
    ///
    /// Each client has a sequence of its own, so that one more request by one client does not
    /// change the delays of the others.
    pub(crate) fn for_new_client(&self) -> Self {
        Self { seeded: self.fork().map(|rng| Arc::new(Mutex::new(rng))) }
    }

    /// Returns a number between zero and one.
    pub(crate) fn fraction(&self) -> f64 {
        self.fork().map_or_else(fastrand::f64, |mut rng| rng.f64())
    }

    /// Returns a generator. Unless this source is seeded, it depends only on `entropy`, which the
    /// caller derives from an owner token. A simulation can then control it through its tokens.
    pub(crate) fn generator(&self, entropy: u64) -> Rng {
        self.fork().unwrap_or_else(|| Rng::with_seed(entropy))
    }

    /// Calls into a retry strategy, so that any `Backoff` inside it draws from this source.
    ///
    /// `RetryStrategy::delays` has no parameter that could carry a generator.
    pub(crate) fn scope<T>(&self, call: impl FnOnce() -> T) -> T {
        match self.seeded {
            Some(_) => CURRENT.sync_scope(self.clone(), call),
            None => call(),
        }
    }

    fn fork(&self) -> Option<Rng> {
        self.seeded.as_ref().map(|rng| mutex::lock(rng).fork())
    }
}

/// Returns the generator for a sequence of retry delays. An explicit seed takes precedence over the
/// [scope](Jitter::scope).
pub(crate) fn for_backoff(seed: Option<u64>) -> Rng {
    match seed {
        Some(seed) => Rng::with_seed(seed),
        None => CURRENT.try_with(Jitter::fork).ok().flatten().unwrap_or_default(),
    }
}
