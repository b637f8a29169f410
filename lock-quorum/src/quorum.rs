//! The provider, which holds each lock on a majority of independent nodes (guarantee Q1).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::{
    Batch, BatchOperation, BatchResponse, Claim, Examine, Finding, Grant, Inspect, List, Page,
    ProviderInfo, Release, RenewBatch, Revoke,
};
use lock_core::{Error, ErrorKind, FencingToken, Lock, LockKey, LockProvider, Occupancy, Result};

use crate::admin::inspect::inspect;
use crate::admin::manage::{examine, list, revoke};
use crate::locking::batch;
use crate::locking::coalesce::{self, NodeBatch};
use crate::locking::lock::QuorumLock;
use crate::nodes::members::Members;
use crate::nodes::node::Node;

/// A lock provider that holds each lock on a majority of independent nodes, like Redlock but with
/// fencing tokens.
///
/// See the [crate documentation](crate) for the guarantees and the requirements on nodes.
///
/// Fencing requires nodes that implement [`FencingFloor`](lock_core::backend::FencingFloor). As
/// long as the nodes keep their data, token order does not depend on any clock. The project's
/// `docs/design.md` in the repository describes the protocol and how it is model-checked.
///
/// Renewals share requests if every node implements [`RenewBatch`]. Acquisitions and releases do so
/// only in a Redlock quorum from `lock-redis`.
///
/// # Examples
///
/// ```
/// # mod leasehold {
/// #     pub use lock_core::*;
/// #     pub use lock_memory as memory;
/// #     pub use lock_quorum as quorum;
/// # }
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// use leasehold::LockClient;
/// use leasehold::memory::MemoryProvider;
/// use leasehold::quorum::Quorum;
///
/// let nodes = [MemoryProvider::new(), MemoryProvider::new(), MemoryProvider::new()];
/// let locks = LockClient::new(Quorum::new(nodes)?);
/// let guard = locks.lock("report").acquire().await?;
/// assert!(guard.fencing_token().is_some());
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[derive(Clone)]
pub struct Quorum {
    members: Arc<Members>,
}

impl Quorum {
    /// The default [node timeout](Quorum::node_timeout), 200 ms.
    pub const DEFAULT_NODE_TIMEOUT: Duration = Duration::from_millis(200);

    /// Creates a quorum of independent stores.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`] if there are no nodes or more than 255, if no TTL is
    /// supported by every node, or if two nodes
    /// [use the same store](ProviderInfo::shares_store_with), even with different key prefixes.
    ///
    /// # Duplicate detection
    ///
    /// Clones of the providers in this project are always detected, as are providers with the same
    /// address and credentials. Connected providers also ask their server who it is, so `localhost`
    /// and `127.0.0.1` count as one store. The check runs only once, and cannot detect:
    ///
    /// * different addresses of one server, if a provider connects lazily, the server does not
    ///   identify itself (Redis with `server_checks=off`, for example), or the server restarted or
    ///   failed over between the two connections;
    /// * stores that are distinct but fail together, such as two databases or schemas on one
    ///   server, or servers that replicate to each other;
    /// * third-party providers that report no [store id](ProviderInfo::with_store_id).
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_memory as memory; pub use lock_quorum as quorum; }
    /// use leasehold::memory::MemoryProvider;
    /// use leasehold::quorum::Quorum;
    ///
    /// let nodes: Vec<_> = (0..5).map(|_| MemoryProvider::new()).collect();
    /// let same = [nodes[0].clone(), nodes[0].clone(), nodes[1].clone()];
    /// assert!(Quorum::new(nodes).is_ok());
    /// assert!(Quorum::new(same).unwrap_err().is_misconfigured());
    /// ```
    pub fn new<P: LockProvider>(nodes: impl IntoIterator<Item = P>) -> Result<Self> {
        Self::of(nodes.into_iter().map(|node| Node::new(Arc::new(node), None)).collect())
    }

    /// Like [`new`](Self::new), for a quorum that coalesces acquisitions and releases.
    ///
    /// Redlock needs this to batch its requests, because `new` cannot tell that its Redis nodes
    /// implement `NodeBatch`. This is not public API.
    #[doc(hidden)]
    pub fn coalescing<P: LockProvider + NodeBatch>(
        nodes: impl IntoIterator<Item = P>,
    ) -> Result<Self> {
        let node = |node: Arc<P>| Node::new(Arc::clone(&node) as _, Some(node));
        Self::of(nodes.into_iter().map(Arc::new).map(node).collect())
    }

    fn of(nodes: Box<[Node]>) -> Result<Self> {
        let members = Arc::new(Members::new(nodes, Self::DEFAULT_NODE_TIMEOUT)?);
        Ok(Self { members })
    }

    /// Sets how long to wait for one node before deciding without it.
    ///
    /// After a node times out, operations stop waiting for it until it responds again. If the other
    /// nodes are too few to decide, a renewal keeps waiting for as long as it may take (guarantee
    /// G6), and an acquisition or release for another second. Inspecting, listing and revoking wait
    /// until the client's request timeout, but at most a minute for each response.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`] if `limit` is zero.
    pub fn node_timeout(self, limit: Duration) -> Result<Self> {
        if limit.is_zero() {
            let message = "`node_timeout` is zero; use a positive duration";
            return Err(Error::new(ErrorKind::Misconfigured, message));
        }
        let nodes = self.members.nodes.iter().map(Node::reset).collect();
        let members = Arc::new(Members::new(nodes, limit)?);
        Ok(Self { members })
    }
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for Quorum {
    fn info(&self) -> &ProviderInfo {
        &self.members.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let lock = Arc::new(QuorumLock::new(Arc::clone(&self.members), claim));
        self.members.locks.add(&lock);
        lock
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        self.members.inspects().then_some(self as _)
    }

    fn as_list(&self) -> Option<&dyn List> {
        self.members.lists().then_some(self as _)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        let mut nodes = self.members.nodes.iter();
        nodes.all(|node| node.provider.as_renew_batch().is_some()).then_some(self as _)
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        (self.members.coalesces() && self.as_renew_batch().is_some()).then_some(self as _)
    }

    fn as_values(&self) -> Option<&dyn lock_core::backend::Values> {
        None
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        self.members.revokes().then_some(self as _)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(self)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Examine for Quorum {
    async fn examine(&self) -> Result<Vec<Finding>> {
        Ok(examine(&self.members).await)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl List for Quorum {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        list(&self.members, prefix, page).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Revoke for Quorum {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        revoke(&self.members, key, fencing).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Inspect for Quorum {
    /// Returns the owner that holds the key on a majority of the nodes.
    ///
    /// The nodes are queried again if they do not yet agree on that owner's fencing token. If they
    /// still disagree, the token is omitted.
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        inspect(&self.members, key).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl RenewBatch for Quorum {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        batch::renew(&self.members, claims).await
    }

    fn group(&self, key: &LockKey) -> u64 {
        batch::group(&self.members, key)
    }

    /// Every key is on every node, so no set of keys can be isolated from a node that hangs.
    fn shard(&self, _: &LockKey) -> u64 {
        0
    }
}

#[async_trait]
impl Batch for Quorum {
    /// Skips every operation unless [`as_batch`](LockProvider::as_batch) returns this quorum.
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        match self.members.coalesces() {
            true => coalesce::apply(&self.members, batch).await,
            false => Ok(vec![None; batch.len()]),
        }
    }
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.members.nodes.iter().map(|node| &node.provider);
        f.debug_list().entries(nodes).finish()
    }
}
