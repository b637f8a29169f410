//! Client state shared by the acquiring and holding code.

pub(crate) mod batch;
mod bound;
pub(crate) mod foreign;
pub(crate) mod latency;
mod margins;
pub(crate) mod own;
mod request;
mod transfer;
mod undo;
mod values;
pub(crate) mod wait_queue;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub(crate) use bound::Bound;
pub(crate) use foreign::ForeignLockers;
pub(crate) use latency::Latency;
pub(crate) use margins::Margins;
pub(crate) use own::OwnKeys;
pub(crate) use undo::Undo;
pub(crate) use wait_queue::WaitQueues;

use crate::backend::{
    Capabilities, Capability, Finding, LockProvider, Occupancy, Page, Release, Verb,
};
use crate::clock::Clock;
use crate::error::{Effect, Error, ErrorKind, Operation, Result};
use crate::jitter::Jitter;
use crate::limiter::{Budget, Demand, Priority};
use crate::observe::{Reporter, Source};
use crate::value::{FencingToken, LockKey, OwnerToken, Ttl};

/// How many request timeouts an examination may take, since its checks are separate requests.
const REQUESTS_PER_EXAMINATION: u32 = 15;

/// The longest outage that a wait outlasts by default.
const LONGEST_OUTAGE: Duration = Duration::from_secs(60);

/// A client's backend, clock, waiters and limits. It outlives all of the client's locks.
pub(crate) struct Engine {
    pub(crate) provider: Arc<dyn LockProvider>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Generates unique owner tokens (guarantee E4).
    pub(crate) mint: Arc<Mint>,
    pub(crate) jitter: Jitter,
    pub(crate) reporter: Reporter,
    /// The names that label the client's events, and its lock counters.
    pub(crate) source: Arc<Source>,
    /// The local wait queues, one per key.
    pub(crate) wait_queues: Arc<WaitQueues>,
    /// The same for the callers of `until_free` that stay out of the way of permits.
    pub(crate) queues_aside: Arc<WaitQueues>,
    /// The keys that this client holds or is releasing.
    pub(crate) own: OwnKeys,
    /// The acquisitions and releases that may share a request.
    pub(crate) coalescer: batch::Coalescer,
    /// The keys that other lock libraries compete for.
    pub(crate) foreign: ForeignLockers,
    /// The most recently observed backend latency.
    pub(crate) latency: Latency,
    /// The timeout for a single request. Never zero.
    pub(crate) request_timeout: Duration,
    /// Whether the application has set that timeout.
    pub(crate) is_timeout_chosen: bool,
    /// How long an acquisition retries a failing backend before returning the error.
    pub(crate) unavailable_after: Duration,
    /// Whether the application has set that time.
    pub(crate) is_patience_chosen: bool,
    /// When a request last found a login pending.
    pub(crate) login_pending_at: std::sync::Mutex<Option<crate::clock::Moment>>,
    /// Whether the provider wants to know how much time each request has left.
    pub(crate) has_allowances: bool,
    /// A shorter TTL is renewed more often than the store allows. Usually zero.
    pub(crate) shortest_renewable_ttl: Duration,
    /// Whether that has been logged.
    pub(crate) has_warned_of_short_ttl: AtomicBool,
    /// How much of a TTL the client relies on.
    pub(crate) margins: Margins,
}

/// A function that generates owner tokens.
pub(crate) type Mint = dyn Fn() -> Result<OwnerToken> + Send + Sync;

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("provider", &self.provider).finish_non_exhaustive()
    }
}

impl Engine {
    /// Returns the request timeout, unless it is a default. No request is awaited beyond it.
    pub(crate) fn chosen_timeout(&self) -> Option<Duration> {
        self.is_timeout_chosen.then_some(self.request_timeout)
    }

    /// Returns how long a wait that has found the key held retries a failing backend. The holder
    /// can survive an outage of about its TTL, which is probably the waiter's too.
    pub(crate) fn patience_behind_holder(&self, ttl: Ttl) -> Duration {
        match self.is_patience_chosen {
            true => self.unavailable_after,
            false => ttl.as_duration().clamp(self.unavailable_after, LONGEST_OUTAGE),
        }
    }

    /// Adds the operation, key and provider to a backend error.
    pub(crate) fn explain(&self, error: Error, operation: Operation, key: &LockKey) -> Error {
        error.in_operation(operation, Some(key.as_arc()), self.provider.info().name_arc())
    }

    /// Asks the backend who holds a key.
    pub(crate) async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let explain = |error: Error| self.explain(error, Operation::Inspect, key);
        self.provider.info().check_key(key).map_err(explain)?;
        match self.provider.as_inspect() {
            Some(inspect) => {
                let response = self.request_for_key(key, Verb::Inspect, |_| inspect.inspect(key));
                response.await.map_err(explain)
            }
            None => Err(explain(self.lacks(Capability::Inspect))),
        }
    }

    /// Fetches one page of held keys from the backend.
    pub(crate) async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        let name = self.provider.info().name_arc();
        let explain = |error: Error| error.in_operation(Operation::List, None, name);
        match self.provider.as_list() {
            Some(list) => {
                self.request_read_only(|_| list.list(prefix, page)).await.map_err(explain)
            }
            None => Err(explain(self.lacks(Capability::List))),
        }
    }

    /// Asks the backend to check its server's configuration.
    pub(crate) async fn examine(&self) -> Result<Vec<Finding>> {
        let name = self.provider.info().name_arc();
        let explain = |error: Error| error.in_operation(Operation::Inspect, None, name);
        let Some(examine) = self.provider.as_examine() else { return Ok(Vec::new()) };
        let mut slot = self.enter(Demand::new(Priority::Other, None)).await.map_err(explain)?;
        slot.budget = Budget::new(slot.budget.limit().saturating_mul(REQUESTS_PER_EXAMINATION));
        self.send(&mut slot, |_| examine.examine()).await.map_err(explain)
    }

    /// Revokes the grant with this fencing token.
    pub(crate) async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        let explain = |error: Error| self.explain(error, Operation::Revoke, key);
        self.provider.info().check_key(key).map_err(explain)?;
        let Some(revoke) = self.provider.as_revoke() else {
            return Err(explain(self.lacks(Capability::Revoke)));
        };

        let mut is_copy = false;
        let send = |stray| {
            is_copy |= stray;
            revoke.revoke(key, fencing)
        };
        let response = self.request_for_key(key, Verb::Revoke, send).await.map_err(explain)?;

        if response == Release::NotHeld && is_copy {
            let message = "the connection was closed during the request, which may have \
                                   revoked the grant; inspect the key";
            let error = Error::new(ErrorKind::Unavailable, message);
            return Err(explain(error.with_effect(Effect::Unknown)));
        }
        Ok(response)
    }

    fn lacks(&self, capability: Capability) -> Error {
        let name = self.provider.info().name();
        Capabilities::of(&*self.provider).lack(name, capability)
    }
}
