//! The target and credentials of new connections, either fixed or resolved each time.

use std::sync::Arc;

use lock_core::connection::Secrets;
use lock_core::{Error, Result};
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Client, ConnectionAddr, ProtocolVersion, PushInfo, RedisError};

#[cfg(feature = "sentinel")]
use super::sentinel::Deployment;
use super::slot::Term;
use crate::config::driver::{Connector, keepalive};
use crate::config::timeouts::Timeouts;
use crate::connect_error::{Peer, explain};
use crate::error::translate;

/// How many keepalive probes may fail before an idle connection is dropped.
const PROBES: u32 = 3;

/// Where to open new connections.
#[derive(Clone)]
pub(crate) enum Endpoint {
    /// The server of the application's client.
    Client(Box<Client>),
    /// Resolved from the configuration for each connection, because the secrets may change.
    Config(Arc<Connector>),
    /// Whichever server the sentinels name as their master.
    #[cfg(feature = "sentinel")]
    Sentinel(Arc<Deployment>),
    /// The server behind the application's pool. These connections do not count towards the pool's
    /// limit, so an exhausted pool cannot cause a held lock to be lost. The pool's manager opens
    /// them with its own settings, which means they cannot receive push messages.
    #[cfg(feature = "deadpool")]
    Pool(deadpool_redis::Pool),
}

/// A new connection, with what it was opened for.
pub(crate) struct Dialed {
    pub(super) connection: MultiplexedConnection,
    pub(super) secrets: Option<Arc<Secrets>>,
    /// Set if the sentinels have named the server.
    pub(super) term: Option<Term>,
}

impl Endpoint {
    pub(crate) fn configured(connector: Arc<Connector>) -> Self {
        #[cfg(feature = "sentinel")]
        if let Some(sentinels) = connector.config.sentinels() {
            return Self::Sentinel(Arc::new(Deployment::new(&connector, sentinels)));
        }
        Self::Config(connector)
    }

    fn connector(&self) -> Option<&Connector> {
        match self {
            Self::Config(connector) => Some(connector),
            #[cfg(feature = "sentinel")]
            Self::Sentinel(deployment) => Some(deployment.connector()),
            _ => None,
        }
    }

    /// Whether every connection goes to the same address. The server at that address may still
    /// change.
    pub(crate) fn is_fixed(&self) -> bool {
        self.connector().is_none_or(|connector| connector.config.sentinels().is_none())
    }

    /// Whether its connections are certain to report their disconnection.
    pub(crate) fn reports_closure(&self) -> bool {
        self.connector().is_some()
    }

    /// Opens a connection that passes push messages and its own disconnection to `report`. The
    /// driver detects that an idle connection has closed only with RESP3.
    pub(crate) async fn open(
        &self,
        timeouts: Timeouts,
        listens: bool,
        report: impl Fn(&PushInfo) + Send + Sync + 'static,
    ) -> Result<Dialed> {
        let report: Report = Arc::new(report);
        let connect = |client| connect(client, timeouts, listens, Arc::clone(&report));
        let (connection, secrets, term) = match self {
            Self::Client(client) => (connect(Client::clone(client)).await?, None, None),
            Self::Config(connector) => {
                let (connection, secrets) = connector.open(connect).await?;
                (connection, Some(secrets), None)
            }
            #[cfg(feature = "sentinel")]
            Self::Sentinel(deployment) => {
                let (connection, secrets, term) = deployment.open(connect).await?;
                (connection, Some(secrets), Some(term))
            }
            #[cfg(feature = "deadpool")]
            Self::Pool(pool) => {
                let opened = deadpool::managed::Manager::create(pool.manager()).await;
                (opened.map_err(crate::connect_error::explain_pooled)?, None, None)
            }
        };
        Ok(Dialed { connection, secrets: secrets.map(Arc::new), term })
    }

    /// Turns a denial into a disconnection if the credentials have changed since `used`.
    pub(crate) async fn after_denial(&self, used: Option<&Secrets>, error: Error) -> Error {
        match self.connector().zip(used) {
            Some((connector, used)) => connector.login.after_denial(used, error).await,
            None => error,
        }
    }
}

type Report = Arc<dyn Fn(&PushInfo) + Send + Sync>;

async fn connect(
    mut client: Client,
    timeouts: Timeouts,
    listens: bool,
    report: Report,
) -> Result<MultiplexedConnection> {
    if listens {
        client = listening(&client)?;
    }
    let mut config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(timeouts.connect))
        .set_response_timeout(Some(timeouts.response));
    if client.get_connection_info().redis_settings().protocol() != ProtocolVersion::RESP2 {
        config = config.set_push_sender(move |push| {
            report(&push);
            Ok::<_, !>(())
        });
    }
    let opened = client.get_multiplexed_async_connection_with_config(&config).await;
    opened.map_err(|error| explain_address(error, client.get_connection_info().addr()))
}

/// Translates an error from connecting to a single server.
fn explain_address(error: RedisError, address: &ConnectionAddr) -> Error {
    let over_tls = match address {
        ConnectionAddr::Tcp(..) => Some(false),
        ConnectionAddr::TcpTls { .. } => Some(true),
        _ => None,
    };
    explain(error, Peer::Server, over_tls)
}

/// Returns a client for a subscription connection.
///
/// Such a connection is mostly idle, so it relies on TCP keepalive to detect a dead peer, which
/// takes about 8 seconds.
fn listening(client: &Client) -> Result<Client> {
    let info = client.get_connection_info().clone();
    // Push messages can share a connection with responses only in RESP3, so override the protocol
    // of the application's client.
    let user = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
    let probes = keepalive().with_retries(PROBES);
    let settings = TcpSettings::default().set_nodelay(true).set_keepalive(probes);
    Client::open(info.set_redis_settings(user).set_tcp_settings(settings)).map_err(translate)
}
