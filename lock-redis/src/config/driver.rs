//! Builds `redis` clients from a [`RedisConfig`] and the current credentials.

use std::sync::Arc;
#[cfg(feature = "cluster")]
use std::time::Duration;

use lock_core::connection::{Login, Secrets};
use lock_core::{Error, ErrorKind, Result};
#[cfg(feature = "cluster")]
use redis::cluster::ClusterClientBuilder;
use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{Client, ConnectionAddr, IntoConnectionInfo, ProtocolVersion, RedisConnectionInfo};

use super::builder::{NO_PASSWORD, RedisConfig};
use super::timeouts::Timeouts;
use super::tls;
#[cfg(feature = "sentinel")]
use super::topology::Sentinels;
use super::topology::Topology;
use crate::error::{misconfigured, translate};

/// Response timeout for the driver's own requests to a cluster node.
#[cfg(feature = "cluster")]
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// How many times the driver retries a request that a cluster node did not accept. A few retries
/// are enough, since `lock-core` retries acquisitions too.
#[cfg(feature = "cluster")]
const RETRIES: u32 = 5;

/// A validated configuration with its login, shared by all of a provider's connections.
pub(crate) struct Connector {
    pub(crate) config: RedisConfig,
    pub(crate) login: Login,
}

impl Connector {
    pub(crate) fn new(config: RedisConfig) -> Result<Arc<Self>> {
        config.check()?;

        let missing = |name: &str, feature: &str| {
            let message = format!("Redis {name} requires the `{feature}` feature of `lock-redis`");
            Err(Error::new(ErrorKind::Unsupported, message))
        };
        if config.is_cluster() && !cfg!(feature = "cluster") {
            return missing("Cluster", "cluster");
        }
        if config.sentinels().is_some() && !cfg!(feature = "sentinel") {
            return missing("Sentinel", "sentinel");
        }

        let server = config.topology.addresses().join(",");
        let mut login =
            Login::new(&server, config.login.clone()).with_source(config.source.clone());
        if config.over_tls {
            tls::require_provider()?;
            login = login.with_files(config.files.clone());
        }

        Ok(Arc::new(Self { config, login }))
    }

    /// Calls `connect` with a client that has the current credentials, and returns those too.
    pub(crate) async fn open<T, F>(&self, connect: impl Fn(Client) -> F) -> Result<(T, Secrets)>
    where
        F: Future<Output = Result<T>>,
    {
        let config = &self.config;
        let connect = &connect;
        self.login
            .open(|secrets| async move {
                let client = config.server_client(config.fixed_address()?, &secrets)?;
                Ok((connect(client).await?, secrets))
            })
            .await
    }

    /// Calls `connect` with a builder for a cluster client that has the current credentials.
    #[cfg(feature = "cluster")]
    pub(crate) async fn open_cluster<T, F>(
        &self,
        connect: impl Fn(ClusterClientBuilder) -> F,
    ) -> Result<(T, Secrets)>
    where
        F: Future<Output = Result<T>>,
    {
        let config = &self.config;
        let connect = &connect;
        self.login
            .open(|secrets| async move {
                Ok((connect(config.cluster_client(&secrets)?).await?, secrets))
            })
            .await
    }
}

/// Returns the user and password. The driver ignores a user who has no password.
fn auth(secrets: &Secrets) -> Result<(Option<&str>, Option<&str>)> {
    match (secrets.user(), secrets.password()) {
        (Some(_), None) => misconfigured(NO_PASSWORD),
        both => Ok(both),
    }
}

/// Returns the settings for logging in to one server.
pub(crate) fn user(secrets: &Secrets) -> Result<RedisConnectionInfo> {
    let (name, password) = auth(secrets)?;
    let mut user = RedisConnectionInfo::default()
        .set_protocol(ProtocolVersion::RESP3)
        // Most users are not permitted to run `CLIENT SETINFO`, and every denial would show up in
        // the server's `ACL LOG`.
        .set_skip_set_lib_name();
    if let Some(name) = name {
        user = user.set_username(name);
    }
    if let Some(password) = password {
        user = user.set_password(password);
    }
    Ok(user)
}

impl RedisConfig {
    /// Returns the login for the sentinels, which is separate from the master's.
    #[cfg(feature = "sentinel")]
    pub(crate) fn sentinel_login(&self, sentinels: &Sentinels) -> Login {
        let source = self.source.as_ref().and_then(|source| source.sentinel().cloned());
        Login::new(self.topology.addresses().join(","), sentinels.login.clone()).with_source(source)
    }

    /// Returns a client for the master that the sentinels have named.
    #[cfg(feature = "sentinel")]
    pub(crate) fn master_client(&self, host: &str, port: u16, secrets: &Secrets) -> Result<Client> {
        self.server_client(self.address(host, port), secrets)
    }

    pub(super) fn fixed_address(&self) -> Result<ConnectionAddr> {
        match &self.topology {
            Topology::Tcp { host, port } => Ok(self.address(host, *port)),
            Topology::Unix { path } => Ok(ConnectionAddr::Unix(path.clone())),
            Topology::Sentinel(_) | Topology::Cluster { .. } => misconfigured(
                "expected the configuration of a single server; use `tcp`, `tls` or `unix`",
            ),
        }
    }

    pub(crate) fn address(&self, host: &str, port: u16) -> ConnectionAddr {
        let host = host.to_owned();
        if self.over_tls {
            ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None }
        } else {
            ConnectionAddr::Tcp(host, port)
        }
    }

    fn server_client(&self, address: ConnectionAddr, secrets: &Secrets) -> Result<Client> {
        let user = user(secrets)?.set_db(self.database.into());
        self.client(address, user, secrets)
    }

    /// Returns a client for one server. Only the certificates are taken from `secrets`.
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        allow(unused_variables, reason = "there is no TLS")
    )]
    pub(crate) fn client(
        &self,
        address: ConnectionAddr,
        user: RedisConnectionInfo,
        secrets: &Secrets,
    ) -> Result<Client> {
        let info = address.into_connection_info().map_err(translate)?;
        let info = info.set_redis_settings(user).set_tcp_settings(tcp());
        #[cfg(feature = "tls-no-provider")]
        if self.over_tls {
            let certificates = tls::certificates(secrets.certificates())?;
            return Client::build_with_tls(info, certificates).map_err(translate);
        }
        Client::open(info).map_err(translate)
    }

    /// Configures the cluster client.
    #[cfg(feature = "cluster")]
    fn cluster_client(&self, secrets: &Secrets) -> Result<ClusterClientBuilder> {
        let (name, password) = auth(secrets)?;
        let Topology::Cluster { nodes } = &self.topology else {
            return misconfigured("expected a cluster configuration; use `cluster`");
        };

        let nodes = nodes.iter().map(|(host, port)| self.address(host, *port));
        let mut builder = ClusterClientBuilder::new(nodes)
            .use_protocol(ProtocolVersion::RESP3)
            .tcp_settings(tcp())
            .connection_timeout(self.options.connect_timeout)
            .response_timeout(NODE_TIMEOUT)
            .overall_response_timeout(Some(Timeouts::default().response))
            .retries(RETRIES)
            .min_retry_wait(20)
            .max_retry_wait(200);

        if let Some(name) = name {
            builder = builder.username(name);
        }
        if let Some(password) = password {
            builder = builder.password(password);
        }

        #[cfg(feature = "tls-no-provider")]
        if self.over_tls {
            builder = builder.certs(tls::certificates(secrets.certificates())?);
        }
        Ok(builder)
    }
}

/// Returns TCP settings that make the kernel drop a connection whose packets are being lost, so
/// that it can be replaced. By default TCP retransmits for about 15 minutes, stalling every
/// request.
fn tcp() -> TcpSettings {
    let tcp = TcpSettings::default().set_nodelay(true).set_keepalive(keepalive());
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let tcp = tcp.set_user_timeout(Timeouts::default().response);
    tcp
}

/// Returns keepalive settings that detect a dead peer on an idle connection. Probing starts after
/// one response timeout and repeats every second.
pub(crate) fn keepalive() -> TcpKeepalive {
    let limit = Timeouts::default().response;
    TcpKeepalive::new().with_time(limit).with_interval(limit / 5)
}
