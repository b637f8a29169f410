//! The backend contract: a provider, three lock operations, and optional traits.
//!
//! # The contract in four steps
//!
//! 1. A [`LockProvider`] describes itself with a [`ProviderInfo`], and creates a [`Lock`] for each
//!    [`Claim`] (one acquisition's request for a key).
//! 2. A [`Lock`] has three operations, each atomic in the store: acquire, renew and release.
//! 3. Anything else the store can do is an optional trait. To expose one, return `Some(self)` from
//!    the matching accessor on the provider or lock, such as `as_hints`.
//! 4. One line runs the `lock-testkit` conformance suite against the backend.
//!
//! | optional trait | the store can | without it |
//! |---|---|---|
//! | [`Inspect`] | report who holds a key | `inspect` is unsupported |
//! | [`List`] | list held keys | `list` is unsupported |
//! | [`Revoke`] | forcibly release a grant | `revoke` is unsupported |
//! | [`Values`] | keep a small value per key | no fenced values, job records or stored responses |
//! | [`Examine`] | check its server's configuration | `examine` and `lockctl doctor` report less |
//! | [`RenewBatch`] | renew many leases in one request | one request per renewal |
//! | [`Batch`] | also acquire and release many keys in one request | one request per operation |
//! | [`Hints`] | notify waiters of releases | waiters poll |
//! | [`Queue`] | grant a key in arrival order | waiting clients compete |
//! | [`HandOver`] | release and grant in one step | two requests instead of one |
//! | [`FencingFloor`] | raise fencing tokens | a quorum of such stores has no fencing |
//!
//! Six more capabilities are declared in [`ProviderInfo`] rather than implemented as traits:
//! fencing, metadata, expiry by the server's clock, shared locks, semaphores, and cross-process
//! exclusion. Shared locks and semaphores are [modes](Mode) of a claim, and a store that declares
//! neither supports only exclusive locks.
//!
//! The client takes care of owner tokens, TTL validation, waiting, retries, renewal, loss
//! detection, timeouts and events. It also *undoes* (rolls back) acquire requests whose response
//! was lost, by releasing the claim.
//!
//! The backend is responsible for atomicity, expiry by the store's clock, and increasing fencing
//! tokens. If it reaches its store over a network, [`Connections`] manages its connections.
//!
//! # Similar names
//!
//! A native backend implements the traits of this module. A compare-and-swap backend implements
//! those of `lock-register`, whose provider builds this module's traits on them.
//!
//! | to | an application uses | a native backend implements | a compare-and-swap backend implements |
//! |---|---|---|---|
//! | see who holds one key | [`inspect`](crate::LockClient::inspect) | [`Inspect`] | nothing more |
//! | list the held keys | [`list`](crate::LockClient::list), which returns a [`Listing`](crate::Listing) | [`List`], which returns a [`Page`] | `Records`, which returns `Listed` |
//! | check the server's settings | [`examine`](crate::LockClient::examine) | [`Examine`] | the same [`Examine`] |
//! | renew many leases in one request | nothing: the client batches by itself | [`RenewBatch`] | `Batches` |
//! | also acquire and release in batches | nothing | [`Batch`], which extends [`RenewBatch`] | `Coalesce` |
//!
//! # Design notes
//!
//! | choice | reason |
//! |---|---|
//! | Capabilities are derived from the accessors, which return `None` by default. | Adding a trait breaks no backend. Only a factory that connects lazily has to list them. |
//! | Locks for the same claim are interchangeable. | An undo can outlive the guard, and another process can resume the lock. |
//! | An owner with a tombstone gets [`Attempt::Undone`] rather than [`Attempt::Held`]. | Waiting would never help. |
//! | Shared locks and permits are modes of a claim. | The client manages one owner's lease regardless of who else holds the key, so no new operations are needed. |
//! | Permits have seats. | Permits are held concurrently, so a larger token does not make the others stale. Fencing works per seat. |
//! | Each permit is checked against its own limit. | A rolling deployment can change the limit. |
//! | Queueing is a separate operation, and [`Queue`] extends [`Hints`]. | No operation has a hidden argument, and a store can have notifications without a queue. |
//! | [`FencingFloor`] is in this crate, although only quorums need it. | Stores should not have to depend on `lock-quorum`. |
//! | Responses are `#[must_use]`. | An ignored response could be an unnoticed loss. |
//!
//! # A complete backend
//!
//! The documentation of [`Lock`] implements the three operations on a map. For a complete crate to
//! copy, including the conformance suite, see `examples/backend` in this crate's repository. A
//! backend depends on `lock-core`, plus `lock-testkit` as a dev-dependency. `async_trait` is
//! re-exported here.

mod batch;
mod call;
pub(crate) mod capability;
mod claim;
mod connections;
mod decorators;
mod examine;
mod factory;
mod fencing_floor;
mod hand_over;
mod hints;
mod identity;
pub(crate) mod inspect;
mod list;
mod lock;
mod mode;
mod polling;
mod provider;
mod provider_info;
mod queue;
mod renew_batch;
mod response;
mod revoke;
mod subscription;
mod values;
mod verb;

pub use batch::{Batch, BatchOperation, BatchResponse};
pub(crate) use call::{Timeout, caught, timed_out};
pub use call::{limited, require_runtime};
pub(crate) use capability::{Capabilities, Capability};
pub use claim::Claim;
pub use connections::Connections;
pub(crate) use decorators::Deferred;
pub use decorators::{Prefixed, check_prefix};
pub use examine::{Examine, Finding, FindingStatus};
pub use factory::ProviderFactory;
pub use fencing_floor::{FencingFloor, check_raise};
pub use hand_over::{HandOver, Transfer};
pub use hints::Hints;
pub use inspect::Inspect;
pub(crate) use inspect::Occupancy;
pub use list::{List, Page};
pub use lock::Lock;
pub use mode::{Limit, Mode};
pub use provider::LockProvider;
pub use provider_info::ProviderInfo;
pub use queue::Queue;
pub use renew_batch::{MAX_BATCH, RenewBatch};
pub use response::{Attempt, Busy, Grant, Release, Renewal};
pub use revoke::{Revoke, release_for_good};
pub use subscription::{Signal, SignalSender, Subscription};
pub use values::{ValueWrite, Values};
pub use verb::Verb;

/// The attribute needed to implement the async traits, re-exported from the `async-trait` crate.
pub use async_trait::async_trait;

pub use crate::connection::provider_url::{ProviderUrl, UrlOptions};
pub use crate::error::{Effect, explain_tls};
pub use crate::value::Ttl;
