//! Requests to the cluster, through whichever member currently works.
//!
//! A request is sent again only if etcd says that it has not run it, because of its auth token or a
//! backlog. After any other failure the caller decides, and the next request goes to another
//! member.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use lock_core::__private::locked;
use lock_core::__transport::Link;
use lock_core::backend::{Effect, require_runtime};
use lock_core::{Error, Result};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::dial::Dialer;
use super::error::{Reason, Status, broken};
use super::grpc::{Connection, RequestStream, Responses, only};
use super::proto::{
    Event, LeaseGrant, LeaseKeepAlive, LeaseRevoke, LeaseTimeToLive, Range, RangeResponse, Request,
    Txn, TxnResponse, Watch, WatchCreate, WatchResponse,
};
use super::txn::Span;
use crate::config::EtcdConfig;

/// How many keep-alives share a stream. etcd handles those one after another, and a follower
/// forwards each of them to the leader.
const KEEP_ALIVES_PER_STREAM: usize = 4;

/// The timeout for requests that nobody waits for.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest lease, in seconds, that may be left to expire if the process exits.
const MAX_SHORT_LEASE: i64 = 60;

/// How long short leases are collected before they are revoked.
const GROUP_DELAY: Duration = Duration::from_millis(50);

/// The most by which revoking a long lease delays a request. By then it has at least been sent.
const MAX_REVOCATION_WAIT: Duration = Duration::from_millis(200);

/// Every change to a user or role invalidates tokens, and such changes often come in a series.
const MAX_LOGINS: u32 = 5;

/// Each rejection for a backlog takes a second, so the caller's timeout usually comes first.
const MAX_BACKLOG_WAITS: u32 = 30;

/// A lease that has just been granted.
#[derive(Clone, Copy)]
pub(crate) struct Lease {
    pub(crate) id: i64,
    /// The TTL that was asked for.
    pub(crate) seconds: i64,
    /// A Raft term that was seen before the lease existed.
    pub(crate) term: u64,
}

pub(crate) struct Client {
    pub(crate) dialer: Arc<Dialer>,
    link: Link<Connection>,
    /// The term of the latest response. It is not a maximum, since a rebuilt cluster starts over.
    term: Arc<AtomicU64>,
    next_group: Mutex<Instant>,
}

impl Client {
    pub(crate) fn new(config: &EtcdConfig, probe: Span) -> Result<Self> {
        let dialer = Arc::new(Dialer::new(config, probe)?);
        let next_group = Mutex::new(Instant::now());
        Ok(Self { dialer, link: Link::default(), term: Arc::default(), next_group })
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// Reads a range. The read is linearizable, and does not enter the Raft log.
    pub(crate) async fn read(&self, range: Range) -> Result<RangeResponse> {
        let response = self.call(&range).await.map_err(harmless)?;
        self.term.store(response.header.raft_term, Ordering::Relaxed);
        Ok(response)
    }

    /// Runs a transaction, which must have a write in one of its branches. Cancelling one that only
    /// reads can crash etcd 3.5.0 to 3.5.6.
    pub(crate) async fn txn(&self, txn: Txn) -> Result<TxnResponse> {
        debug_assert!(txn.success.iter().chain(&txn.failure).any(|op| op.range.is_none()));
        let response = self.call(&txn).await?;
        self.term.store(response.header.raft_term, Ordering::Relaxed);
        Ok(response)
    }

    /// Grants a lease, which has no effect on any lock until a key is attached to it.
    pub(crate) async fn grant(&self, seconds: i64) -> Result<Lease> {
        let term = self.term();
        let granted = self.call(&LeaseGrant { ttl: seconds }).await.map_err(harmless)?;
        Ok(Lease { id: granted.id, seconds, term })
    }

    /// Restarts the TTLs of leases, and returns the ids of those that the leader still has.
    pub(crate) async fn keep_alive(&self, leases: &[i64]) -> Result<Vec<i64>> {
        let requests: Vec<_> = leases.iter().map(|&id| LeaseKeepAlive { id }).collect();
        let streams = requests.chunks(KEEP_ALIVES_PER_STREAM).map(|some| self.call_each(some));
        // One stream may have been applied although another failed before it was sent.
        let is_split = requests.len() > KEEP_ALIVES_PER_STREAM;
        let unknown =
            |error: Error| if is_split { error.with_effect(Effect::Unknown) } else { error };
        let responses = try_join_all(streams).await.map_err(unknown)?.into_iter().flatten();
        Ok(responses.filter(|response| response.ttl > 0).map(|response| response.id).collect())
    }

    /// Returns the time left on a lease, rounded up to a second, or `None` for a key without one.
    pub(crate) async fn remaining(&self, lease: i64) -> Result<Option<Duration>> {
        if lease == 0 {
            return Ok(None);
        }
        // etcd rounds down, and reports -1 for a lease that has ended.
        let seconds = self.call(&LeaseTimeToLive { id: lease }).await.map_err(harmless)?.ttl;
        Ok(Some(Duration::from_secs(u64::try_from(seconds).map_or(0, |seconds| seconds + 1))))
    }

    /// Revokes a lease in the background. If that fails, the lease expires by itself.
    pub(crate) fn discard(self: &Arc<Self>, lease: i64) {
        if lease != 0 {
            let client = Arc::clone(self);
            in_background(async move { client.call(&LeaseRevoke { id: lease }).await });
        }
    }

    /// Revokes a lease of `seconds` that no key is attached to. Failures are ignored.
    ///
    /// Short leases are revoked later and in groups, which share a disk flush instead of each
    /// delaying the next acquisition by one. A long lease is awaited, because the process may be
    /// about to exit, and such leases would pile up.
    pub(crate) async fn dispose_of(self: &Arc<Self>, lease: i64, seconds: i64) {
        let is_short = seconds <= MAX_SHORT_LEASE;
        let client = Arc::clone(self);
        let (revoking, revoked) = oneshot::channel::<()>();
        in_background(async move {
            let _revoking = revoking;
            if is_short {
                sleep_until(client.next_group()).await;
            }
            client.call(&LeaseRevoke { id: lease }).await
        });
        if !is_short {
            let _ = timeout(MAX_REVOCATION_WAIT, revoked).await;
        }
    }

    /// Returns when the current group of short leases is revoked, starting one if necessary.
    fn next_group(&self) -> Instant {
        let now = Instant::now();
        let mut next = locked(&self.next_group);
        if *next <= now {
            *next = now + GROUP_DELAY;
        }
        *next
    }

    /// Runs a transaction in the background.
    pub(crate) fn txn_later(self: &Arc<Self>, txn: Txn) {
        let client = Arc::clone(self);
        in_background(async move { client.txn(txn).await });
    }

    /// Restarts the TTLs of leases in the background.
    pub(crate) fn keep_alive_later(self: &Arc<Self>, leases: Vec<i64>) {
        let client = Arc::clone(self);
        in_background(async move { client.keep_alive(&leases).await });
    }

    /// Starts watching a span from the member's current revision.
    ///
    /// Returns `None` if watches already take half of the calls that the connection allows. More of
    /// them could leave no room for renewals.
    pub(crate) async fn watch(&self, span: &Span) -> Result<Option<Watcher<'_>>> {
        let create = WatchCreate { key: span.start.clone(), range_end: span.end.clone() };
        let Some(connection) = Watching::new(self.connection().await?) else { return Ok(None) };
        let responses = connection.0.open(&[Watch { create }], RequestStream::KeepOpen).await;
        let responses = responses.map_err(|error| self.react(&connection.0, error))?;
        let mut watcher = Watcher { client: self, connection, responses };
        watcher.next().await?; // the confirmation
        Ok(Some(watcher))
    }

    async fn call<R: Request>(&self, request: &R) -> Result<R::Response> {
        only(self.call_each(std::slice::from_ref(request)).await?)
    }

    async fn call_each<R: Request>(&self, requests: &[R]) -> Result<Vec<R::Response>> {
        let mut logins = 0;
        let mut waits = 0;

        loop {
            let connection = self.connection().await?;
            let result = connection.call_each(requests).await;
            match result.map_err(|error| self.react(&connection, error)) {
                Err(error) if needs_login(&error) && logins < MAX_LOGINS => {
                    // A member that has caught up from a snapshot may reject its own tokens.
                    if logins > 0 {
                        self.dialer.avoid(&connection);
                    }
                    logins += 1;
                }
                Err(error) if error.is_denied() && logins < MAX_LOGINS => {
                    let after_denial = Box::pin(self.dialer.after_denial(&connection, error));
                    if let Some(error) = after_denial.await {
                        return Err(error);
                    }

                    // Logging in again may help, which takes a new connection.
                    connection.retired.cancel();
                    logins += 1;
                }
                Err(error) if is_backlog(&error) && waits < MAX_BACKLOG_WAITS => waits += 1,
                result => return result,
            }
        }
    }

    fn react(&self, connection: &Connection, error: Error) -> Error {
        if needs_login(&error) {
            connection.retired.cancel();
        } else if error.is_disconnected()
            || matches!(Reason::of(&error), Some(Reason::NoLeader | Reason::MemberFailed))
        {
            self.fail_over(connection);
            // The lock client then repeats the operation at once, on another member.
            return error.with_disconnected(true);
        }
        error
    }

    fn fail_over(&self, connection: &Connection) {
        tracing::debug!(endpoint = %connection.authority(), "leaving an etcd member");
        self.dialer.avoid(connection);
        connection.retired.cancel();
    }

    /// Returns this runtime's connection, opening one if necessary.
    pub(crate) async fn connection(&self) -> Result<Arc<Connection>> {
        require_runtime()?;
        let open = |suspect: Option<&Connection>| {
            suspect.inspect(|suspect| self.dialer.avoid(suspect));
            let dialer = Arc::clone(&self.dialer);
            let term = Arc::clone(&self.term);
            async move {
                let (connection, header) = dialer.dial().await?;
                term.store(header.raft_term, Ordering::Relaxed);
                Ok(connection)
            }
        };
        self.link.get(open).await
    }
}

/// A connection on which one watch is counted.
struct Watching(Arc<Connection>);

impl Watching {
    fn new(connection: Arc<Connection>) -> Option<Self> {
        let others = connection.watches.fetch_add(1, Ordering::Relaxed);
        Some(Self(connection)).filter(|watching| others < watching.0.max_calls() / 2)
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.0.watches.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A stream of changes to a span of keys.
pub(crate) struct Watcher<'a> {
    client: &'a Client,
    connection: Watching,
    responses: Responses,
}

impl Watcher<'_> {
    /// Returns the next changes. This is cancel safe.
    ///
    /// Fails if changes may have been missed: when etcd cancels the watch, for example after a
    /// compaction, and when the client leaves the member.
    pub(crate) async fn next(&mut self) -> Result<Vec<Event>> {
        let response = tokio::select! {
            response = self.responses.next::<WatchResponse>() => response,
            () = self.connection.0.retired.cancelled() => Ok(None),
        };
        let error = match response {
            Ok(Some(response)) if !response.canceled => return Ok(response.events),
            Ok(Some(response)) => Status { code: 0, message: response.cancel_reason }.into(),
            Ok(None) => broken("the watch has ended"),
            Err(error) => error,
        };
        Err(self.client.react(&self.connection.0, error))
    }
}

/// `NoUser` means that authentication was enabled after the connection was opened.
fn needs_login(error: &Error) -> bool {
    matches!(Reason::of(error), Some(Reason::StaleToken | Reason::NoUser))
}

fn is_backlog(error: &Error) -> bool {
    Reason::of(error) == Some(Reason::Backlog)
}

/// Marks the error of a request that cannot have changed any lock.
fn harmless(error: Error) -> Error {
    error.with_effect(Effect::NotApplied)
}

fn in_background<T>(request: impl Future<Output = Result<T>> + Send + 'static) {
    // A future may be dropped, and discard its lease, after its runtime has ended.
    let Ok(runtime) = Handle::try_current() else { return };
    runtime.spawn(async move {
        if let Ok(Err(error)) = timeout(BACKGROUND_TIMEOUT, request).await {
            tracing::debug!(%error, "a background request to etcd failed");
        }
    });
}
