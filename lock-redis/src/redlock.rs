//! Redlock: a quorum of independent Redis servers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::{
    BatchOperation, BatchResponse, ProviderInfo, ProviderUrl, Ttl, require_runtime,
};
use lock_core::connection::CredentialSource;
use lock_core::{Capabilities, Error, ErrorKind, FencingToken, LockProvider, Result};
use lock_quorum::{NodeBatch, Quorum};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::config::RedisConfig;
use crate::config::url::{OPTION_ALIASES, TLS_OPTIONS, URL_OPTIONS};
use crate::error::{at, misconfigured};
use crate::net::checks::{NodeProcesses, ServerChecks};
use crate::provider::RedisProvider;

/// The default settle period, during which a node without a mark grants nothing.
const SETTLE: Duration = Duration::from_secs(60);

/// How many times to read the marks while only some nodes have one, and how long to pause in
/// between. Another client may be in the middle of marking them.
const MARK_READS: usize = 5;
const MARK_READ_INTERVAL: Duration = Duration::from_millis(100);

/// Configuration for a Redlock quorum of independent Redis servers.
///
/// Use an odd number of servers. They must fail independently, so replicas are rejected. Connecting
/// requires a majority to be reachable, and the others join once they are back.
///
/// # Restarts and data loss
///
/// A server that loses data in a restart could grant a key that another owner still holds. To
/// prevent this, each node stores a *mark* containing its server's run ID. If the mark is missing
/// or comes from another process, the node grants nothing for the [`settle`](Self::settle) period.
/// No TTL may exceed that period.
///
/// A quorum is considered new if all of its servers are reachable and none has a mark, in which
/// case it grants locks immediately. A server that joins later waits as if it had lost its data.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_redis as redis; }
/// # async fn example() -> lock_core::Result<()> {
/// use leasehold::LockClient;
/// use leasehold::redis::{RedisConfig, RedlockConfig};
///
/// let nodes = ["db-1", "db-2", "db-3"].map(|host| RedisConfig::tcp(host, 6379));
/// let locks = LockClient::new(RedlockConfig::new(nodes).connect().await?);
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "a configuration does nothing until you connect with it"]
pub struct RedlockConfig {
    nodes: Vec<RedisConfig>,
    node_timeout: Option<Duration>,
    settle: Option<Duration>,
}

impl RedlockConfig {
    /// Creates a configuration from the servers, each with its own credentials and options.
    pub fn new(nodes: impl IntoIterator<Item = RedisConfig>) -> Self {
        let nodes = nodes.into_iter().collect();
        Self { nodes, node_timeout: None, settle: Some(SETTLE) }
    }

    /// Sets how long to wait for one server before deciding without it. Defaults to 200 ms. See
    /// [`Quorum::node_timeout`].
    pub fn node_timeout(mut self, limit: Duration) -> Self {
        self.node_timeout = Some(limit);
        self
    }

    /// Sets how long a server that may have lost data grants nothing. Defaults to 60 seconds.
    ///
    /// This is also the maximum TTL. All clients that share a prefix must use the same value.
    ///
    /// **With `None`, a restarted server grants immediately, and two owners may hold the same
    /// key.** Use it only if the servers never lose writes (`appendfsync always`), or if you keep a
    /// restarted server offline for longer than the longest TTL.
    pub fn settle(mut self, time: Option<Duration>) -> Self {
        self.settle = time;
        self
    }

    /// Gets every server's user and password from `source`, which is asked for each server
    /// separately. See [`RedisConfig::credentials`].
    pub fn credentials(mut self, source: CredentialSource) -> Self {
        self.nodes = self.nodes.into_iter().map(|node| node.credentials(source.clone())).collect();
        self
    }

    /// Parses a configuration from a URL.
    ///
    /// The format is
    /// `redlock://[[user]:password@]host[:port],host[:port],…[/database]`, or `redlocks://…` for
    /// TLS.
    ///
    /// | option | meaning |
    /// |---|---|
    /// | `prefix`, `server_checks`, `eviction_check`, `connect_timeout`, `fencing_ttl`, `ca`, `cert`, `key` | as in [`RedisConfig::from_url`] |
    /// | `node_timeout` (such as `200ms`) | [`node_timeout`](Self::node_timeout) |
    /// | `settle` (such as `1m`, or `off`) | [`settle`](Self::settle) |
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](ErrorKind::Misconfigured) if the URL is invalid, with a message
    /// that shows the expected form.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::backend::ProviderUrl;
    /// # use lock_redis::RedlockConfig;
    /// # fn main() -> lock_core::Result<()> {
    /// let url = ProviderUrl::parse("redlock://db-1,db-2,db-3/?prefix=app:&settle=10m")?;
    /// let config = RedlockConfig::from_url(&url)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let tls = url.scheme() == "redlocks";
        let mut known = URL_OPTIONS.to_vec();
        known.extend(tls.then_some(TLS_OPTIONS).into_iter().flatten());
        known.extend(["node_timeout", "settle"]);
        let given = url.connection_options(&known, &OPTION_ALIASES)?;

        let nodes = url
            .hosts()
            .iter()
            .map(|(host, port)| RedisConfig::for_host(url, &given, tls, host, *port));
        let mut config = Self::new(nodes.collect::<Result<Vec<_>>>()?);

        if let Some(limit) = given.duration("node_timeout")? {
            config = config.node_timeout(limit);
        }
        if given.get("settle") == Some("off") {
            config = config.settle(None);
        } else if let Some(time) = given.duration("settle")? {
            config = config.settle(Some(time));
        }
        Ok(config)
    }

    /// Connects to the servers and checks that the reachable ones can store locks safely.
    ///
    /// Once a majority is connected, the remaining servers get one more node timeout. If any
    /// connected server has no mark, the quorum may be new, so they get the full connect timeout
    /// instead. A server that becomes reachable later is checked at that point.
    ///
    /// # Errors
    ///
    /// | kind | cause |
    /// |---|---|
    /// | [`Unavailable`](ErrorKind::Unavailable) | fewer than a majority of the servers are reachable |
    /// | [`Misconfigured`](ErrorKind::Misconfigured) | a server is listed twice or is a replica |
    /// | others | any server fails as described for [`RedisProvider::connect`] |
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections it has opened. If it has started marking the
    /// servers of a new quorum, that finishes first.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # mod leasehold { pub use lock_core::*; pub use lock_redis as redis; }
    /// # async fn example() -> lock_core::Result<()> {
    /// use leasehold::LockClient;
    /// use leasehold::redis::{RedisConfig, RedlockConfig};
    ///
    /// let nodes = ["db-1", "db-2", "db-3"].map(|host| RedisConfig::tcp(host, 6379));
    /// let quorum = RedlockConfig::new(nodes).connect().await?;
    /// let locks = LockClient::new(quorum);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect(self) -> Result<Quorum> {
        require_runtime()?;
        let coalesces = self.coalesces();
        let (nodes, node_timeout) = self.prepare()?;
        let reached = connect_majority(&nodes, node_timeout).await?;
        mark_if_new(&reached, nodes.len()).await?;
        quorum(nodes, node_timeout, coalesces)
    }

    /// Describes this quorum's provider without connecting.
    pub(crate) fn describe(self) -> Result<(ProviderInfo, Capabilities)> {
        let coalesces = self.coalesces();
        let (nodes, node_timeout) = self.prepare()?;
        let quorum = quorum(nodes, node_timeout, coalesces)?;
        Ok((quorum.info().clone(), Capabilities::of(&quorum)))
    }

    /// Whether acquisitions and releases may share a script call. An unchecked server may be a
    /// sharding proxy.
    fn coalesces(&self) -> bool {
        self.nodes.iter().all(|node| node.options().checks.server)
    }

    /// Creates the nodes, which connect on their first request, and returns them with the node
    /// timeout.
    fn prepare(self) -> Result<(Vec<RedisProvider>, Duration)> {
        if self.nodes.is_empty() {
            return misconfigured("the quorum has no nodes; write `redlock://host1,host2,host3`");
        }
        lock_quorum::check_node_count(self.nodes.len())?;

        let settle = self.settle.map(Ttl::new).transpose()?;
        let processes = Arc::new(NodeProcesses::default());
        let mut nodes = Vec::new();
        for (number, node) in self.nodes.into_iter().enumerate() {
            let checks = ServerChecks::for_node(number + 1, node.options().checks, &processes);
            nodes.push(RedisProvider::node(node, settle, checks)?);
        }
        Ok((nodes, self.node_timeout.unwrap_or(Quorum::DEFAULT_NODE_TIMEOUT)))
    }
}

fn quorum(nodes: Vec<RedisProvider>, node_timeout: Duration, coalesces: bool) -> Result<Quorum> {
    let nodes = nodes.into_iter().map(RedisProvider::identified);
    let quorum = if coalesces { Quorum::coalescing(nodes) } else { Quorum::new(nodes) };
    quorum?.node_timeout(node_timeout)
}

#[doc(hidden)]
#[async_trait]
impl NodeBatch for RedisProvider {
    async fn apply_batch_above(
        &self,
        operations: &[BatchOperation],
        floor: Option<FencingToken>,
    ) -> Result<Vec<Option<BatchResponse>>> {
        self.store.apply_batch(operations, floor).await
    }
}

/// Connects to a majority of the nodes, plus any that respond within one more node timeout. If the
/// quorum may be new, waits for every node, since all of them are needed to establish that.
async fn connect_majority(
    nodes: &[RedisProvider],
    node_timeout: Duration,
) -> Result<Vec<RedisProvider>> {
    // A connection that is still opening when this returns is used by the first request.
    let mut connecting: JoinSet<_> = nodes
        .iter()
        .cloned()
        .zip(1..)
        .map(|(node, number)| async move {
            let connected = node.store.links.connect().await;
            connected.map(|()| node).map_err(|error| at(format!("node {number}"), &error))
        })
        .collect();

    let majority = nodes.len() / 2 + 1;
    let mut reached = Vec::new();
    let mut failures = Vec::new();
    let mut deadline = None;
    loop {
        // The deadline starts once a majority is reached. It is lifted if the quorum may be new.
        let next = connecting.join_next();
        let connected = match deadline {
            None => next.await,
            Some(at) => match tokio::time::timeout_at(at, next).await {
                Ok(connected) => connected,
                Err(_time_is_up) if unmarked(&reached).await?.is_empty() => return Ok(reached),
                Err(_time_is_up) => {
                    deadline = None;
                    continue;
                }
            },
        };

        match connected {
            None => break,
            Some(Ok(Ok(node))) => {
                reached.push(node);
                if reached.len() == majority {
                    // A deadline that overflows is treated as no deadline.
                    deadline = Instant::now().checked_add(node_timeout);
                }
            }
            Some(Ok(Err(error))) if error.is_unavailable() => failures.push(error.to_string()),
            Some(Ok(Err(error))) => return Err(error),
            Some(Err(gone)) => {
                let message = "failed to open a connection";
                return Err(Error::new(ErrorKind::Unavailable, message).with_source(gone));
            }
        }
    }

    if reached.len() >= majority {
        return Ok(reached);
    }

    failures.sort();
    Err(Error::new(
        ErrorKind::Unavailable,
        format!(
            "only {} of {} quorum nodes are reachable, need {majority}; {}",
            reached.len(),
            nodes.len(),
            failures.join("; ")
        ),
    ))
}

/// Returns the nodes that have no mark, each with its run ID.
async fn unmarked(reached: &[RedisProvider]) -> Result<Vec<(&RedisProvider, String)>> {
    let mut unmarked = Vec::new();
    for node in reached {
        match node.unmarked_process().await {
            Ok(None) => {}
            Ok(Some(process)) => unmarked.push((node, process)),
            Err(error) if error.is_unavailable() => {} // it has gone down since connecting
            Err(error) => return Err(error),
        }
    }
    Ok(unmarked)
}

/// Marks the nodes if the quorum is new, meaning that all are reachable and none has a mark.
async fn mark_if_new(reached: &[RedisProvider], size: usize) -> Result<()> {
    for _ in 0..MARK_READS {
        let unmarked = unmarked(reached).await?;
        if unmarked.is_empty() {
            break;
        }
        if unmarked.len() == size {
            let new = unmarked.into_iter().map(|(node, process)| (node.clone(), process));
            return mark(new.collect()).await;
        }
        // Another client may be marking them.
        tokio::time::sleep(MARK_READ_INTERVAL).await;
    }
    Ok(())
}

/// Marks each node with its run ID, trying all of them even if one fails.
///
/// Marking continues if the caller is cancelled. A partly marked quorum would no longer count as
/// new, and an unmarked majority would grant nothing until it had settled.
async fn mark(new: Vec<(RedisProvider, String)>) -> Result<()> {
    let marking = tokio::spawn(async move {
        let mut outcome = Ok(());
        for (node, process) in new {
            outcome = outcome.and(node.mark(&process).await);
        }
        outcome
    });
    marking.await.unwrap_or_else(|gone| {
        let message = "failed to mark the nodes of a new quorum";
        Err(Error::new(ErrorKind::Unavailable, message).with_source(gone))
    })
}

impl fmt::Debug for RedlockConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedlockConfig")
            .field("nodes", &self.nodes)
            .field("node_timeout", &self.node_timeout)
            .field("settle", &self.settle)
            .finish()
    }
}
