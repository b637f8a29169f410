//! The provider for every topology except Redlock.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{
    Batch, BatchOperation, BatchResponse, Claim, Examine, Grant, Inspect, List, Page, ProviderInfo,
    Release, RenewBatch, Revoke, Ttl, Values, require_runtime,
};
use lock_core::{
    Capabilities, Capability, FencingToken, Lock, LockKey, LockProvider, Occupancy, Result,
};
use redis::Value;

use crate::config::aliases::with_client_alias;
use crate::config::driver::Connector;
use crate::config::{RedisConfig, RedisOptions};
use crate::error::misconfigured;
use crate::keys::Prefix;
use crate::net::call::Call;
use crate::net::checks::ServerChecks;
use crate::net::endpoint::Endpoint;
use crate::net::identity::with_store_id;
use crate::net::links::{Links, Purpose};
use crate::ops::batch::may_coalesce;
use crate::ops::lock::RedisLock;
use crate::ops::scripts::Scripts;
use crate::ops::sighting::Sightings;
use crate::ops::split::Migrations;
use crate::ops::store::Store;
use crate::wait::subscriber::Subscriber;

/// A lock provider backed by Redis 6 or later, or by Valkey.
///
/// Lock operations run as atomic Lua scripts. See the [crate documentation](crate) for the data
/// stored, and `docs/stores/redis.md` in the repository for setup and failover.
///
/// Acquisitions and renewals use separate connections, so a flood of acquisitions cannot delay a
/// renewal until its lease expires.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_redis as redis; }
/// # async fn example() -> lock_core::Result<()> {
/// use leasehold::LockClient;
/// use leasehold::redis::{RedisConfig, RedisProvider};
///
/// let config = RedisConfig::tcp("localhost", 6379).prefix("app:");
/// let locks = LockClient::new(RedisProvider::connect(config).await?);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct RedisProvider {
    info: ProviderInfo,
    pub(crate) store: Arc<Store>,
}

impl RedisProvider {
    /// Connects to the server and checks that it can store locks safely.
    ///
    /// # Errors
    ///
    /// | kind | cause |
    /// |---|---|
    /// | [`Unavailable`](lock_core::ErrorKind::Unavailable) | the server is unreachable |
    /// | [`Denied`](lock_core::ErrorKind::Denied) | the server rejected the username or password |
    /// | [`Misconfigured`](lock_core::ErrorKind::Misconfigured) | the settings are invalid, or the server fails the [checks](RedisOptions::server_checks) |
    /// | [`Unsupported`](lock_core::ErrorKind::Unsupported) | the configuration requires a crate feature that is disabled |
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections it has opened.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # mod leasehold { pub use lock_redis as redis; }
    /// # async fn example() -> lock_core::Result<()> {
    /// use leasehold::redis::{RedisConfig, RedisProvider};
    ///
    /// let config = RedisConfig::tcp("db-1", 6379).user("locks").password("s3cret").prefix("app:");
    /// let provider = RedisProvider::connect(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect(config: RedisConfig) -> Result<Self> {
        require_runtime()?;
        let options = config.options().clone();
        let connector = Connector::new(config.clone())?;
        let provider = match config.is_cluster() {
            #[cfg(feature = "cluster")]
            true => Self::with_cluster(connector, options).await?,
            _ => Self::with_endpoint(Endpoint::configured(connector), options).await?,
        };
        Ok(Self { info: config.with_aliases(provider.info), ..provider })
    }

    /// Connects using an existing [`redis::Client`].
    ///
    /// # Errors
    ///
    /// The same as for [`connect`](RedisProvider::connect).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections it has opened.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # mod leasehold { pub use lock_redis as redis; }
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use leasehold::redis::{RedisOptions, RedisProvider, redis};
    ///
    /// let client = redis::Client::open("redis://db-1")?;
    /// let options = RedisOptions::new().prefix("app:");
    /// let provider = RedisProvider::with_client(&client, options).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn with_client(client: &redis::Client, options: RedisOptions) -> Result<Self> {
        // Without our TLS features, the application may have given the driver another library.
        if cfg!(feature = "tls-no-provider")
            && let redis::ConnectionAddr::TcpTls { .. } = client.get_connection_info().addr()
        {
            crate::config::tls::require_provider()?;
        }
        let endpoint = Endpoint::Client(Box::new(client.clone()));
        let provider = Self::with_endpoint(endpoint, options).await?;
        Ok(Self { info: with_client_alias(provider.info, client), ..provider })
    }

    async fn with_endpoint(endpoint: Endpoint, options: RedisOptions) -> Result<Self> {
        options.check()?;
        let prefix = Prefix::new(&options.prefix)?;
        // With Sentinel the master can change, so its role is checked even if the other checks are
        // off.
        let checks = match endpoint.is_fixed() {
            true => ServerChecks::for_server(options.checks),
            false => Some(ServerChecks::for_master(options.checks)),
        };
        let sightings = checks.is_some().then(Arc::default);
        // Only a single server can tell that it is no longer the master. See `inspect.lua`.
        let has_current_reads = endpoint.is_fixed() && options.checks.server;
        let (links, subscriber) = prepare(endpoint, &options, &prefix, checks)?;
        links.connect().await?;
        let provider = Self::over(links, Some(subscriber), sightings, prefix, &options);
        Ok(Self { info: provider.info.with_current_reads(has_current_reads), ..provider })
    }

    #[cfg(feature = "cluster")]
    async fn with_cluster(connector: Arc<Connector>, options: RedisOptions) -> Result<Self> {
        options.reject_replicas("a cluster")?;
        let prefix = Prefix::new(&options.prefix)?;
        let subscriber = Subscriber::for_cluster(&connector)?;
        let replaced = subscriber.close_hook();
        let links = Links::for_cluster(&connector, &replaced, options.checks).await?;
        Ok(Self::over(links, Some(subscriber), None, prefix, &options))
    }

    /// Connects using an existing `deadpool-redis` pool.
    ///
    /// **A pool saves connections, not time.** Each acquisition checks out and validates a
    /// connection, which takes three times the commands and twice the latency of
    /// [`connect`](RedisProvider::connect). Waiters have to poll, because the provider supports
    /// neither [`Hints`](lock_core::Capability::Hints) nor [`Queue`](lock_core::Capability::Queue).
    ///
    /// Renewals and releases use one extra connection from the pool's manager, so an exhausted pool
    /// cannot cause a held lock to be lost. The server checks run each time that connection is
    /// opened, but not on the pooled connections.
    ///
    /// # Errors
    ///
    /// The same as for [`connect`](RedisProvider::connect).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future returns any connections to the pool.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # mod leasehold { pub use lock_redis as redis; }
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use leasehold::redis::{RedisOptions, RedisProvider, deadpool_redis};
    ///
    /// let pool = deadpool_redis::Config::from_url("redis://db-1").create_pool(None)?;
    /// let options = RedisOptions::new().prefix("app:");
    /// let provider = RedisProvider::with_pool(pool, options).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "deadpool")]
    pub async fn with_pool(pool: deadpool_redis::Pool, options: RedisOptions) -> Result<Self> {
        options.reject_replicas("a pool")?;
        let prefix = Prefix::new(&options.prefix)?;
        let checks = ServerChecks::for_server(options.checks);
        // Queue excess requests in `lock-core`, where waiting does not count towards their timeout
        // as it would in the pool.
        let max = pool.status().max_size.clamp(MIN_POOL_REQUESTS, MAX_REQUESTS);
        let alias = ("redis pool", std::ptr::from_ref(pool.manager()).addr());
        let sightings = checks.is_some().then(Arc::default);
        let links = Links::for_pool(pool, checks).await?;
        let provider = Self::over(links, None, sightings, prefix, &options);
        Ok(Self { info: provider.info.with_max_requests(max).with_store_alias(alias), ..provider })
    }

    fn over(
        links: Links,
        subscriber: Option<Subscriber>,
        sightings: Option<Arc<Sightings>>,
        prefix: Prefix,
        options: &RedisOptions,
    ) -> Self {
        let info = with_store_id(info(), links.databases());
        let scripts = Scripts::lazy(options.token_retention());
        Self {
            info,
            store: Arc::new(Store {
                has_slots: links.is_cluster().into(),
                coalesces: may_coalesce(&links),
                links,
                subscriber,
                scripts,
                prefix,
                node_mark: None,
                sightings,
                migrations: Migrations::default(),
            }),
        }
    }

    /// Creates one quorum node, which connects on its first request.
    pub(crate) fn node(
        config: RedisConfig,
        settle: Option<Ttl>,
        checks: ServerChecks,
    ) -> Result<Self> {
        let options = config.options().clone();
        let info = config.with_aliases(info());
        if config.is_cluster() {
            return misconfigured("a quorum node must be a single server, not a cluster");
        }

        let endpoint = Endpoint::configured(Connector::new(config)?);
        options.reject_replicas("a node of a quorum")?;
        let prefix = Prefix::new(&options.prefix)?;
        // Waiters on a quorum poll, so there is no subscriber.
        let (links, _) = prepare(endpoint, &options, &prefix, Some(checks))?;

        let info = info.with_ttls(Ttl::MIN..=settle.unwrap_or(Ttl::MAX));
        let node_mark = settle.map(|time| (prefix.mark(), time));
        let scripts = Scripts::eager(options.node_token_retention()?);
        let store = Store {
            links,
            subscriber: None,
            scripts,
            prefix,
            node_mark,
            // The quorum's other nodes remember what this one forgets.
            sightings: None,
            has_slots: false.into(),
            // The quorum sends its batches through `NodeBatch`.
            coalesces: false,
            migrations: Migrations::default(),
        };
        Ok(Self { info, store: Arc::new(store) })
    }

    /// Adds the store id to a quorum node, if it has already connected.
    pub(crate) fn identified(self) -> Self {
        Self { info: with_store_id(self.info, self.store.links.databases()), ..self }
    }

    /// Returns the server's run ID if this quorum node has no mark.
    pub(crate) async fn unmarked_process(&self) -> Result<Option<String>> {
        self.run_mark_node("").await
    }

    /// Marks a node of a new quorum, provided that its run ID is still `process`.
    pub(crate) async fn mark(&self, process: &str) -> Result<()> {
        self.run_mark_node(process).await.map(drop)
    }

    async fn run_mark_node(&self, process: &str) -> Result<Option<String>> {
        let Some((mark, _)) = &self.store.node_mark else { return Ok(None) };
        let mut call = Call::new(&self.store.scripts.mark_node, [mark]);
        call.arg(process);
        Ok(match self.store.links.invoke(Purpose::Acquire, &mut call).await? {
            Value::BulkString(process) => Some(String::from_utf8_lossy(&process).into_owned()),
            _ => None,
        })
    }
}

/// Creates the unopened connections and the subscriber for a single-master topology.
///
/// A reconnect may reach a different server, after a Sentinel failover or because the address has
/// moved. In that case the subscription on the old server is ended.
fn prepare(
    endpoint: Endpoint,
    options: &RedisOptions,
    prefix: &Prefix,
    checks: Option<ServerChecks>,
) -> Result<(Links, Subscriber)> {
    let timeouts = options.timeouts();
    let subscriber = Subscriber::new(endpoint.clone(), timeouts, prefix)?;
    let replaced = subscriber.close_hook();
    let links = Links::new(endpoint, timeouts, checks, Some(replaced), options.replicas);
    Ok((links, subscriber))
}

impl LockProvider for RedisProvider {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(RedisLock::new(Arc::clone(&self.store), claim))
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        Some(self)
    }

    fn as_list(&self) -> Option<&dyn List> {
        Some(self)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(self)
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        self.store.coalesces.then_some(self)
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        Some(self)
    }

    fn as_values(&self) -> Option<&dyn Values> {
        Some(&*self.store)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(self)
    }
}

#[async_trait]
impl RenewBatch for RedisProvider {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        self.store.renew_batch(claims).await
    }

    fn group(&self, key: &LockKey) -> u64 {
        self.store.group(key)
    }

    fn shard(&self, key: &LockKey) -> u64 {
        self.store.links.shard(|| self.store.prefix.slot(key))
    }
}

#[async_trait]
impl Batch for RedisProvider {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        match self.store.coalesces {
            true => self.store.apply_batch(batch, None).await,
            false => Ok(vec![None; batch.len()]),
        }
    }
}

#[async_trait]
impl List for RedisProvider {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        self.store.list(prefix, page).await
    }
}

#[async_trait]
impl Revoke for RedisProvider {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        match self.store.claim_of(key, fencing).await? {
            Some(claim) => RedisLock::new(Arc::clone(&self.store), claim).revoke().await,
            None => Ok(Release::NotHeld),
        }
    }
}

#[async_trait]
impl Inspect for RedisProvider {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        self.store.inspect(key).await
    }
}

/// Caps in-flight requests. Extra ones would only queue on the server, where a burst would time
/// out.
const MAX_REQUESTS: usize = 256;

/// The lowest cap used with a pool. It can exceed the pool's size because renewals and releases
/// bypass the pool.
#[cfg(feature = "deadpool")]
const MIN_POOL_REQUESTS: usize = 32;

/// Describes a configuration's provider without connecting.
pub(crate) fn describe(config: &RedisConfig) -> (ProviderInfo, Capabilities) {
    use Capability::{FencingFloor, HandOver, Hints, Inspect, List, Queue, Revoke, Values};
    let traits = [FencingFloor, HandOver, Hints, Inspect, List, Queue, Revoke, Values];
    let is_single = !config.is_cluster() && config.sentinels().is_none();
    let info = info().with_current_reads(is_single && config.options().checks.server);
    (config.with_aliases(info), traits.into_iter().collect())
}

/// Returns the properties common to all topologies.
fn info() -> ProviderInfo {
    ProviderInfo::new("redis")
        .with_max_requests(MAX_REQUESTS)
        .with_fencing(true)
        .with_metadata(true)
        .with_server_clock(true)
        .with_shared_locks(true)
        .with_semaphores(true)
        .with_concurrent_permits()
}

impl fmt::Debug for RedisProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisProvider")
            .field("links", &self.store.links)
            .field("prefix", &self.store.prefix)
            .finish_non_exhaustive()
    }
}
