//! `Store`: what a case of the client suite works with.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Prefixed, ProviderInfo};
use lock_core::{Capability, ClientBuilder, LockClient, LockProvider};
use tokio::runtime::{Builder, Handle};

use super::subject::{Connected, Server};
use crate::base::pace::Pace;
use crate::base::skip::{Skip, SkipKind};
use crate::base::soak::allow_for_load;
use crate::base::stalls::Stalls;

/// The timeout for something that takes a moment, with room for a loaded machine.
pub(super) const SOON: Duration = Duration::from_secs(30);

/// The result of a case. Failures are panics.
pub(super) type Verdict = Result<(), Skip>;

/// A started store, for one case.
pub(super) struct Store {
    pub(super) server: Box<dyn Server>,
    /// The runtime on which the server was started and its hooks run.
    pub(super) background: Handle,
    pub(super) pace: Pace,
    pub(super) stalls: Stalls,
    /// See [`ClientSubject::reduce_load`](super::ClientSubject::reduce_load).
    pub(super) load_divisor: u32,
    /// Separates the keys of this case from those of other cases on the same server.
    pub(super) prefix: String,
    /// The name that selects this test in the test binary.
    #[cfg_attr(not(all(unix, feature = "processes")), expect(dead_code, reason = "no children"))]
    pub(super) test: String,
}

impl Store {
    pub(super) async fn provider(&self) -> Prefixed<Arc<dyn LockProvider>> {
        self.prefixed(self.server.connect().await)
    }

    pub(super) async fn distant_provider(&self) -> Result<Prefixed<Arc<dyn LockProvider>>, Skip> {
        let connect = self.server.connect_distant();
        Ok(self.prefixed(connect.ok_or_else(|| needs("`ClientSubject::distant_with`"))?.await))
    }

    pub(super) fn prefixed(&self, provider: Connected) -> Prefixed<Arc<dyn LockProvider>> {
        let provider = provider.unwrap_or_else(|error| panic!("cannot connect: {error:#}"));
        assert!(
            !self.is_virtual() || provider.info().clock().is_some(),
            "`Pace::Paused` needs a provider with a `TokioClock`; see `ProviderInfo::with_clock`"
        );
        Prefixed::new(provider, &self.prefix).unwrap()
    }

    /// Connects a [`patient`] client, or skips the case if the store lacks a capability.
    pub(super) async fn client(&self, capabilities: &[Capability]) -> Result<LockClient, Skip> {
        let locks = patient(self.provider().await);
        require(&locks, capabilities)?;
        Ok(locks)
    }

    /// Closes the connections of all clients. Must not be called from a runtime.
    pub(super) fn cut(&self) -> Verdict {
        let _context = self.background.enter();
        let cut = self.server.cut().ok_or_else(|| needs("`ClientSubject::cut_with`"))?;
        self.background.block_on(cut);
        Ok(())
    }

    /// Returns the number of jobs, locks or rounds for a case that is limited by the store's speed.
    pub(super) fn scaled(&self, size: u32) -> u32 {
        scaled(size).div_ceil(self.load_divisor)
    }

    pub(super) fn is_virtual(&self) -> bool {
        self.pace == Pace::Paused
    }

    /// Starts measuring stalls of this process. They cannot affect a case in virtual time.
    pub(super) fn stalls(&self) -> &Stalls {
        if !self.is_virtual() {
            self.stalls.watch();
        }
        &self.stalls
    }

    /// Runs a case at the pace of the suite, with a timeout.
    pub(super) fn block_on(&self, case: impl Future<Output = Verdict>) -> Verdict {
        let (runtime, limit) = match self.pace {
            Pace::Real => {
                let stalls = self.stalls.clone();
                let mut builder = Builder::new_multi_thread();
                stalls.add_this_thread();
                builder.on_thread_start(move || stalls.add_this_thread());
                (builder.worker_threads(2).enable_all().build(), time_limit())
            }
            Pace::Paused => {
                let paused = Builder::new_current_thread().enable_all().start_paused(true).build();
                (paused, 20 * time_limit())
            }
        };

        let runtime = runtime.expect("a tokio runtime");
        let verdict = runtime.block_on(async { tokio::time::timeout(limit, case).await });
        verdict.unwrap_or_else(|_| panic!("the case did not finish within {limit:?}"))
    }
}

/// Returns the skip of a case that lacks a hook or a feature.
pub(super) fn needs(what: &str) -> Skip {
    Skip { kind: SkipKind::Unsupported, reason: format!("it needs {what}") }
}

pub(super) fn require(locks: &LockClient, capabilities: &[Capability]) -> Verdict {
    match capabilities.iter().find(|one| !locks.capabilities().has(**one)) {
        Some(missing) => Err(Skip {
            kind: SkipKind::Unsupported,
            reason: format!("the provider does not have {missing}"),
        }),
        None => Ok(()),
    }
}

/// Starts building a client whose default TTL the store supports.
pub(super) fn builder(provider: impl LockProvider) -> ClientBuilder {
    let ttl = supported(provider.info(), LockClient::DEFAULT_TTL);
    LockClient::builder(provider).ttl(ttl)
}

/// Builds a client with a long request timeout, so that a request that hangs fails the case but a
/// slow machine does not. In a soak run, the client has the default timeout.
pub(super) fn patient(provider: impl LockProvider) -> LockClient {
    allow_for_load(builder(provider), 2 * SOON).build().unwrap()
}

/// Returns the TTL closest to `wanted` that the store supports.
pub(super) fn ttl(locks: &LockClient, wanted: Duration) -> Duration {
    supported(locks.info(), wanted)
}

fn supported(info: &ProviderInfo, ttl: Duration) -> Duration {
    ttl.clamp(info.ttls().start().as_duration(), info.ttls().end().as_duration())
}

/// Multiplies the size of a case by `LOCK_TESTKIT_SCALE`.
pub(super) fn scaled(size: u32) -> u32 {
    let Ok(text) = std::env::var("LOCK_TESTKIT_SCALE") else { return size };
    match text.parse() {
        Ok(scale @ 1..=10_000) => size * scale,
        _ => panic!("`LOCK_TESTKIT_SCALE` is {text:?}; use a whole number from 1 to 10000"),
    }
}

/// Returns how long a case may take in real time.
pub(super) fn time_limit() -> Duration {
    Duration::from_secs(scaled(240).into())
}

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
