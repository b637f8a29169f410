//! Routes each command to one of the provider's connections.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

#[cfg(feature = "deadpool")]
use deadpool_redis::Pool;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, FromRedisValue, InfoDict, Value};

use super::call::Call;
#[cfg(feature = "cluster")]
use super::checks::{Deployment, check_server};
use super::checks::{ServerChecks, unless_withheld};
#[cfg(feature = "cluster")]
use super::cluster::{Nodes, infos, request_infos};
#[cfg(feature = "deadpool")]
use super::connection::translate_request_error;
use super::connection::{Connection, Settings};
use super::endpoint::Endpoint;
use super::identity::{Database, Process};
use super::listener::Hook;
use super::scan::{self, Scanned};
use super::slot::Peers;
#[cfg(feature = "cluster")]
use crate::config::driver::Connector;
#[cfg(feature = "cluster")]
use crate::config::options::EnabledChecks;
use crate::config::options::Replicas;
use crate::config::timeouts::Timeouts;
#[cfg(feature = "cluster")]
use crate::error::{at, translate};

/// What a command does, which determines the connection it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Acquisitions and queries, which may be numerous and can afford to wait.
    Acquire,
    /// Renewals, which must not queue behind acquisitions.
    Hold,
    /// Releases. They use the acquisition connection, which saves 17% of packets, or the renewal
    /// connection if that one is busy. An undo can therefore overtake its acquisition, which is
    /// then rejected by the tombstone.
    Release,
}

/// The provider's connections. Renewals have their own, so that a flood of acquisitions cannot
/// delay them.
pub(crate) struct Links {
    acquire: Transport,
    hold: Transport,
    /// Dedicated connections for grants and renewals that replicas must acknowledge.
    replicated: Option<Replicated>,
    /// The masters of a cluster at the time it was checked.
    masters: Vec<Database>,
    peers: Peers,
}

/// Connections on which every command is followed by `WAIT`. Since `WAIT` blocks later commands,
/// they carry no other traffic, and renewals are again kept apart from acquisitions.
struct Replicated {
    acquire: Connection,
    hold: Connection,
    replicas: Replicas,
}

/// How requests reach the server.
enum Transport {
    /// One multiplexed connection.
    Connection(Box<Connection>),
    /// A connection from the application's pool for each command.
    #[cfg(feature = "deadpool")]
    Pool(Pool),
    /// One connection per cluster node.
    #[cfg(feature = "cluster")]
    Cluster(Nodes),
}

impl Transport {
    async fn connect(&self) -> Result<()> {
        match self {
            Self::Connection(connection) => connection.connect().await,
            #[cfg(feature = "deadpool")]
            Self::Pool(_) => Ok(()),
            #[cfg(feature = "cluster")]
            Self::Cluster(_) => Ok(()),
        }
    }

    fn connection(&self) -> Option<&Connection> {
        match self {
            Self::Connection(connection) => Some(connection),
            #[cfg(any(feature = "deadpool", feature = "cluster"))]
            _ => None,
        }
    }

    /// Whether a request sent now is likely to get a quick response.
    fn is_responsive(&self) -> bool {
        matches!(self, Self::Connection(connection) if connection.is_responsive())
    }

    /// Runs a script, on `spare` if no connection can be opened for it.
    async fn invoke(&self, call: &mut Call<'_>, spare: &Self) -> Result<Value> {
        let connection = match (self, spare) {
            (Self::Connection(own), Self::Connection(spare)) => own.or(spare).await?,
            #[cfg(any(feature = "deadpool", feature = "cluster"))]
            (Self::Connection(own), _) => match (own.is_still_open().await, spare) {
                #[cfg(feature = "deadpool")]
                (false, Self::Pool(pool)) => match Box::pin(own.connect()).await {
                    Err(error) if error.is_unavailable() && pool.status().size > 0 => {
                        return Box::pin(run_pooled(pool, call, Some(own))).await?;
                    }
                    connected => connected.map(|()| own)?,
                },
                _ => own,
            },
            // Boxed so that the large connect future does not inflate every request's future.
            #[cfg(feature = "deadpool")]
            (Self::Pool(pool), _) => {
                let spare = spare.connection();
                match (Box::pin(run_pooled(pool, call, spare)).await, spare) {
                    (Err(error), Some(spare)) if spare.can_stand_in(&error) => spare,
                    (reply, _) => return reply?,
                }
            }
            #[cfg(feature = "cluster")]
            (Self::Cluster(nodes), _) => return Box::pin(nodes.run(call)).await,
        };

        let request = async |opened: &mut MultiplexedConnection, process: Option<&Arc<Process>>| {
            call.bind(process);
            call.run(opened).await
        };
        connection.run(request).await
    }

    async fn scan(&self, pattern: &str, from: &str) -> Result<Scanned> {
        match self {
            Self::Connection(connection) => {
                let request = async |opened: &mut MultiplexedConnection,
                                     process: Option<&Arc<Process>>| {
                    // A cursor is valid only for the process that issued it, so the scan restarts
                    // after a failover.
                    let process = format!("{}@", process.map_or("", |one| one.run_id()));
                    let from = from.strip_prefix(&process).unwrap_or("0");
                    let reply: Value = scan::command(pattern, from).query_async(opened).await?;
                    Ok((reply, process))
                };
                let (reply, process) = connection.run(request).await?;

                let mut scanned = scan::read(reply)?;
                scanned.next = scanned.next.map(|next| format!("{process}{next}"));
                Ok(scanned)
            }
            #[cfg(feature = "deadpool")]
            Self::Pool(pool) => {
                let mut connection = Box::pin(take(pool)).await?;
                let command = scan::command(pattern, from);
                scan::read(
                    command.query_async(&mut *connection).await.map_err(translate_request_error)?,
                )
            }
            #[cfg(feature = "cluster")]
            Self::Cluster(nodes) => nodes.scan(pattern, from).await,
        }
    }
}

impl Links {
    /// Creates unopened connections for a single-master topology. The server is checked each time
    /// one is opened.
    pub(crate) fn new(
        endpoint: Endpoint,
        timeouts: Timeouts,
        checks: Option<ServerChecks>,
        replaced: Option<Hook>,
        replicas: Option<Replicas>,
    ) -> Self {
        let checks = checks.map(Arc::new);
        let peers = Peers::default();
        let connection = || {
            let endpoint = endpoint.clone();
            let checks = checks.clone();
            let replaced = replaced.clone();
            Connection::new(Settings {
                endpoint,
                timeouts,
                checks,
                replaced,
                peers: peers.clone(),
                listener: None,
            })
        };

        let transport = || Transport::Connection(Box::new(connection()));
        let replicated = replicas.map(|replicas| Replicated {
            acquire: connection(),
            hold: connection(),
            replicas,
        });
        Self { acquire: transport(), hold: transport(), replicated, masters: Vec::new(), peers }
    }

    /// Opens any connections that are closed.
    pub(crate) async fn connect(&self) -> Result<()> {
        let replicated = async {
            match &self.replicated {
                Some(Replicated { acquire, hold, .. }) => {
                    tokio::try_join!(acquire.connect(), hold.connect()).map(drop)
                }
                None => Ok(()),
            }
        };
        tokio::try_join!(self.acquire.connect(), self.hold.connect(), replicated).map(drop)
    }

    /// Returns the databases that hold the locks, as far as the server checks have revealed them.
    pub(crate) fn databases(&self) -> Vec<Database> {
        let single = self.hold.connection().and_then(Connection::database);
        self.masters.iter().cloned().chain(single).collect()
    }

    /// Returns where the connections to a single master are opened.
    #[cfg(feature = "sentinel")]
    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        self.hold.connection().map(Connection::endpoint)
    }

    /// Whether a single server has identified itself on either connection.
    pub(crate) fn is_single_server(&self) -> bool {
        [&self.hold, &self.acquire].into_iter().any(|transport| {
            matches!(transport, Transport::Connection(connection) if connection.is_single_server())
        })
    }

    /// Identifies the cluster master that owns a slot. The slot is computed only in a cluster.
    #[cfg_attr(not(feature = "cluster"), expect(unused_variables, reason = "there is one master"))]
    pub(crate) fn shard(&self, slot: impl FnOnce() -> u16) -> u64 {
        match &self.hold {
            #[cfg(feature = "cluster")]
            Transport::Cluster(nodes) => nodes.shard(slot()),
            _ => 0,
        }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        #[cfg(feature = "cluster")]
        return matches!(self.acquire, Transport::Cluster(_));
        #[cfg(not(feature = "cluster"))]
        false
    }

    /// Opens two connections to every cluster node, and checks the masters if `server_checks` is
    /// on.
    #[cfg(feature = "cluster")]
    pub(crate) async fn for_cluster(
        connector: &Arc<Connector>,
        replaced: &Hook,
        checks: EnabledChecks,
    ) -> Result<Self> {
        let (acquire, hold) = tokio::try_join!(
            Nodes::connect(connector, replaced, None),
            Nodes::connect(connector, replaced, None)
        )?;

        for address in hold.silent_masters() {
            let message = format!(
                "the cluster announces a master as {address}, and connecting to it failed; its \
                 locks are unavailable until it responds or is replaced"
            );
            lock_core::__private::warn("redis", &message);
        }

        let mut masters = Vec::new();
        if checks.server {
            for (node, info) in infos(&hold).await? {
                let checked = check_server(&info, checks, Deployment::Cluster);
                checked.map_err(|error| at(format!("node {node}"), &error))?;
                masters.extend(info.get::<String>("run_id").and_then(|id| Database::new(&id, 0)));
            }
        }

        let acquire = Transport::Cluster(acquire);
        let hold = Transport::Cluster(hold);
        Ok(Self { acquire, hold, replicated: None, masters, peers: Peers::default() })
    }

    /// Uses the application's pool, plus a dedicated connection for held locks. Only the dedicated
    /// connection is checked, each time it is opened.
    #[cfg(feature = "deadpool")]
    pub(crate) async fn for_pool(pool: Pool, checks: Option<ServerChecks>) -> Result<Self> {
        let endpoint = Endpoint::Pool(pool.clone());
        let timeouts = Timeouts::default();
        let checks = checks.map(Arc::new);
        let peers = Peers::default();
        let settings = Settings {
            endpoint,
            timeouts,
            checks,
            replaced: None,
            peers: peers.clone(),
            listener: None,
        };

        let hold = Transport::Connection(Box::new(Connection::new(settings)));
        hold.connect().await?;

        Ok(Self {
            acquire: Transport::Pool(pool),
            hold,
            replicated: None,
            masters: Vec::new(),
            peers,
        })
    }

    /// Runs a script.
    pub(crate) async fn invoke(&self, purpose: Purpose, call: &mut Call<'_>) -> Result<Value> {
        let (transport, spare) = match purpose {
            Purpose::Acquire => (&self.acquire, &self.hold),
            Purpose::Release if self.acquire.is_responsive() => (&self.acquire, &self.hold),
            Purpose::Hold | Purpose::Release => (&self.hold, &self.acquire),
        };
        let sent = Instant::now();
        let reply = transport.invoke(call, spare).await;
        self.close_after(sent, &reply);
        reply
    }

    /// Returns the `INFO` output of every master, with its address in a cluster, or `None` if a
    /// server refuses to give it.
    pub(crate) async fn infos(&self) -> Result<Option<Vec<(String, InfoDict)>>> {
        #[cfg(feature = "cluster")]
        if let Transport::Cluster(nodes) = &self.acquire {
            return unless_withheld(request_infos(nodes).await).map_err(translate);
        }
        let info = self.ask_only_server(&redis::cmd("INFO")).await?;
        Ok(info.map(|info| vec![(String::new(), info)]))
    }

    /// Sends a query to the only server. Returns `None` if it refuses, or if there are several.
    pub(crate) async fn ask_only_server<T: FromRedisValue>(
        &self,
        query: &Cmd,
    ) -> Result<Option<T>> {
        match &self.acquire {
            Transport::Connection(connection) => {
                let request = async |opened: &mut MultiplexedConnection, _: Option<&_>| {
                    unless_withheld(query.query_async(opened).await)
                };
                connection.run(request).await
            }
            #[cfg(feature = "deadpool")]
            Transport::Pool(pool) => {
                let mut connection = Box::pin(take(pool)).await?;
                let reply = query.query_async(&mut *connection).await;
                unless_withheld(reply).map_err(translate_request_error)
            }
            #[cfg(feature = "cluster")]
            Transport::Cluster(_) => Ok(None),
        }
    }

    /// Returns the announced addresses of the cluster masters that are not responding.
    pub(crate) fn silent_masters(&self) -> Vec<String> {
        match &self.acquire {
            #[cfg(feature = "cluster")]
            Transport::Cluster(nodes) => nodes.silent_masters(),
            _ => Vec::new(),
        }
    }

    /// Returns how many replicas must acknowledge each grant.
    pub(crate) fn replicas(&self) -> u32 {
        self.replicated.as_ref().map_or(0, |replicated| replicated.replicas.count)
    }

    /// Returns a page of string keys that match `pattern`. `from` is `"0"` or the cursor from the
    /// previous page.
    pub(crate) async fn scan(&self, pattern: &str, from: &str) -> Result<Scanned> {
        let sent = Instant::now();
        let reply = self.acquire.scan(pattern, from).await;
        self.close_after(sent, &reply);
        reply
    }

    /// After a disconnection, closes every connection opened before the request was sent, so that a
    /// retry gets a fresh connection however it is routed.
    fn close_after<T>(&self, sent: Instant, reply: &Result<T>) {
        if reply.as_ref().is_err_and(Error::is_disconnected) {
            self.peers.close_if_older(sent);
        }
    }

    /// Runs a script that may grant or renew a lock. See [`write`](Self::write).
    pub(crate) fn grant(
        &self,
        purpose: Purpose,
        call: &mut Call<'_>,
    ) -> impl Future<Output = Result<(Value, Result<()>)>> {
        self.write(purpose, call, "grant")
    }

    /// Runs a script whose write the replicas must acknowledge. `what` names the write in errors.
    ///
    /// Returns the reply and the result of waiting for replicas. The caller should report a
    /// replication error only if the reply shows that the write was made.
    pub(crate) async fn write(
        &self,
        purpose: Purpose,
        call: &mut Call<'_>,
        what: &'static str,
    ) -> Result<(Value, Result<()>)> {
        match &self.replicated {
            None => self.invoke(purpose, call).await.map(|reply| (reply, Ok(()))),
            Some(links) => Box::pin(self.write_and_wait(links, purpose, call, what)).await,
        }
    }

    async fn write_and_wait(
        &self,
        Replicated { acquire, hold, replicas }: &Replicated,
        purpose: Purpose,
        call: &mut Call<'_>,
        what: &'static str,
    ) -> Result<(Value, Result<()>)> {
        let connection = match purpose {
            Purpose::Acquire => acquire.or(hold).await?,
            Purpose::Hold | Purpose::Release => hold.or(acquire).await?,
        };

        let Replicas { count, limit } = *replicas;
        let request = async |opened: &mut MultiplexedConnection, process: Option<&Arc<Process>>| {
            call.bind(process);
            call.run_and_wait(opened, count, limit).await
        };

        // Either pipelined command may have failed, so the effect of an error is unknown.
        let sent = Instant::now();
        let completed = connection.run(request).await;
        self.close_after(sent, &completed);
        let (reply, acked) = completed.map_err(|error| error.with_effect(Effect::Unknown))?;

        let replicated = if acked >= count {
            Ok(())
        } else {
            let message = format!(
                "{acked} replicas acknowledged the {what} within {limit:?}; {count} are \
                    required"
            );
            Err(Error::new(ErrorKind::Unavailable, message).with_effect(Effect::Unknown))
        };
        Ok((reply, replicated))
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.acquire {
            Transport::Connection(_) => "multiplexed",
            #[cfg(feature = "deadpool")]
            Transport::Pool(_) => "pooled",
            #[cfg(feature = "cluster")]
            Transport::Cluster(_) => "of a cluster",
        })
    }
}

/// Runs a script on a connection from the pool. The outer error means that the pool failed to open
/// one.
///
/// Pooled connections are not checked, so they are taken to reach the same process as `dedicated`,
/// unless the call depends on that.
#[cfg(feature = "deadpool")]
async fn run_pooled(
    pool: &Pool,
    call: &mut Call<'_>,
    dedicated: Option<&Connection>,
) -> Result<Result<Value>> {
    let mut run = async |connection: &mut MultiplexedConnection| {
        let process = if call.needs_process() {
            Some(Arc::new(Process::new(&redis::cmd("INFO").query_async(connection).await?)))
        } else {
            dedicated.and_then(Connection::process)
        };
        call.bind(process.as_ref());
        call.run(connection).await
    };
    match pool.get().await {
        Ok(mut connection) => Ok(run(&mut connection).await.map_err(translate_request_error)),
        Err(error @ deadpool_redis::PoolError::Backend(_)) => Err(translate_pool_error(error)),
        Err(error) => Ok(Err(translate_pool_error(error))),
    }
}

#[cfg(feature = "deadpool")]
async fn take(pool: &Pool) -> Result<deadpool_redis::Connection> {
    pool.get().await.map_err(translate_pool_error)
}

#[cfg(feature = "deadpool")]
fn translate_pool_error(error: deadpool_redis::PoolError) -> Error {
    match error {
        deadpool_redis::PoolError::Backend(error) => {
            crate::error::translate(error).with_effect(Effect::NotApplied)
        }
        other => {
            Error::new(ErrorKind::Unavailable, "the connection pool did not provide a connection")
                .with_effect(Effect::NotApplied)
                .with_source(other)
        }
    }
}
