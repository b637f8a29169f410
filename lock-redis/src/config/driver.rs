//! Builds `redis` clients from a [`RedisConfig`] and the current credentials.

#[cfg(feature = "sentinel")]
use std::collections::HashMap;
use std::sync::Arc;
#[cfg(any(feature = "cluster", feature = "sentinel"))]
use std::time::Duration;
#[cfg(feature = "sentinel")]
use std::time::Instant;

use lock_core::connection::{Login, Secrets};
use lock_core::{Error, ErrorKind, Result};
#[cfg(feature = "cluster")]
use redis::cluster::ClusterClientBuilder;
use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
#[cfg(feature = "sentinel")]
use redis::sentinel::{SentinelClient, SentinelClientBuilder, SentinelServerType};
use redis::{Client, ConnectionAddr, IntoConnectionInfo, ProtocolVersion, RedisConnectionInfo};

#[cfg(feature = "sentinel")]
use super::ask::Question;
use super::builder::{NO_PASSWORD, RedisConfig};
use super::timeouts::Timeouts;
use super::tls;
#[cfg(feature = "sentinel")]
use super::topology::Sentinels;
use super::topology::Topology;
#[cfg(feature = "sentinel")]
use crate::connect_error::{Peer, at_master, explain, explain_announced};
use crate::error::{misconfigured, translate};

/// Response timeout for the driver's own requests to a cluster node.
#[cfg(feature = "cluster")]
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// How many times the driver retries a request that a cluster node did not accept. A few retries
/// are enough, since `lock-core` retries acquisitions too.
#[cfg(feature = "cluster")]
const RETRIES: u32 = 5;

/// The driver's fixed timeouts when it asks the sentinels for their master, and verifies that.
#[cfg(feature = "sentinel")]
const DISCOVERY: Timeouts =
    Timeouts { connect: Duration::from_secs(1), response: Duration::from_millis(500) };

/// A validated configuration with its logins, shared by all of a provider's connections.
pub(crate) struct Connector {
    pub(crate) config: RedisConfig,
    pub(crate) login: Login,
    #[cfg(feature = "sentinel")]
    sentinel_login: Login,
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
        if config.has_sentinels() && !cfg!(feature = "sentinel") {
            return missing("Sentinel", "sentinel");
        }

        let server = config.topology.addresses().join(",");
        let mut login =
            Login::new(&server, config.login.clone()).with_source(config.source.clone());
        if config.over_tls {
            tls::require_provider()?;
            login = login.with_files(config.files.clone());
        }

        #[cfg(feature = "sentinel")]
        let sentinel_login = match &config.topology {
            Topology::Sentinel(sentinels) => Login::new(server, sentinels.login.clone())
                .with_source(config.source.as_ref().and_then(|source| source.sentinel().cloned())),
            _ => Login::new(server, Default::default()),
        };

        Ok(Arc::new(Self {
            config,
            login,
            #[cfg(feature = "sentinel")]
            sentinel_login,
        }))
    }

    /// Calls `connect` with a client for the current master and credentials, and returns those too.
    pub(crate) async fn open<T, F>(&self, connect: impl Fn(Client) -> F) -> Result<(T, Secrets)>
    where
        F: Future<Output = Result<T>>,
    {
        let config = &self.config;
        let connect = &connect;

        // The driver does not say whether the sentinels or their master rejected a login, so the
        // two logins are nested.
        #[cfg(feature = "sentinel")]
        if let Topology::Sentinel(sentinels) = &config.topology {
            let open = |theirs: Secrets| {
                self.login.open(move |secrets| {
                    let theirs = theirs.clone();
                    async move {
                        let master = config.find_master(sentinels, &secrets, &theirs).await?;
                        let address = master.get_connection_info().addr().to_string();
                        let connected = connect(master).await;
                        Ok((connected.map_err(|error| at_master(&address, &error))?, secrets))
                    }
                })
            };
            return self.sentinel_login.open(open).await;
        }

        self.login
            .open(|secrets| async move {
                Ok((connect(config.server_client(&secrets)?).await?, secrets))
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
pub(super) fn user(secrets: &Secrets) -> Result<RedisConnectionInfo> {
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
    /// Returns a client for the current master.
    ///
    /// There is no subscription to Sentinel events, because requests to a lost master start failing
    /// at least as soon as an event would arrive.
    #[cfg(feature = "sentinel")]
    async fn find_master(
        &self,
        sentinels: &Sentinels,
        secrets: &Secrets,
        sentinel_secrets: &Secrets,
    ) -> Result<Client> {
        let mut driver = self.sentinel_client(sentinels, secrets, sentinel_secrets)?;
        let began = Instant::now();
        let error = loop {
            let asked = Instant::now();
            let error = match driver.async_get_client().await {
                Ok(client) => return Ok(client),
                Err(error) => error,
            };

            // The driver ignores our timeouts here and allows one second to connect and half a
            // second to respond, so retry until `connect_timeout` has elapsed.
            //
            // It sends `ROLE` and falls back to `INFO` if that is denied. If `INFO` then times out,
            // it reports the denial instead of the timeout.
            let is_denied = error.code() == Some("NOPERM");
            let is_late =
                error.is_timeout() || (is_denied && asked.elapsed() >= DISCOVERY.response);
            if !is_late || began.elapsed() >= self.options.connect_timeout {
                break error;
            }
        };

        // The driver does not say which server failed. If a sentinel names a master, it was that.
        if error.kind() != redis::ErrorKind::MasterNameNotFoundBySentinel
            && let Some(address) = self.announced_master(sentinels, secrets, sentinel_secrets).await
        {
            return Err(at_master(&address, &explain_announced(error)));
        }
        Err(explain(error, Peer::Sentinels, Some(self.over_tls)))
    }

    /// Repeats the driver's requests to the sentinels, and returns the address of a working master.
    ///
    /// With longer timeouts than the driver's, this would get an answer from a sentinel that was
    /// too slow for it, and its master would get the blame.
    #[cfg(feature = "sentinel")]
    async fn announced_master(
        &self,
        sentinels: &Sentinels,
        secrets: &Secrets,
        login: &Secrets,
    ) -> Option<String> {
        let mut commands = redis::pipe();
        commands.cmd("ROLE").ignore().cmd("SENTINEL").arg("MASTERS");
        let question = Question { commands: &commands, login, secrets, timeouts: DISCOVERY };
        let asking = self.ask::<(Vec<HashMap<String, String>>,)>(&sentinels.hosts, &question);
        let (_, (masters,)) = asking.await.ok()?;

        let master = masters.iter().find(|one| one.get("name") == Some(&sentinels.service))?;
        if master.get("flags")?.contains("_down") {
            return None;
        }
        Some(format!("{}:{}", master.get("ip")?, master.get("port")?))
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

    pub(super) fn address(&self, host: &str, port: u16) -> ConnectionAddr {
        let host = host.to_owned();
        if self.over_tls {
            ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None }
        } else {
            ConnectionAddr::Tcp(host, port)
        }
    }

    fn server_client(&self, secrets: &Secrets) -> Result<Client> {
        let user = user(secrets)?.set_db(self.database.into());
        self.client(self.fixed_address()?, user, secrets)
    }

    /// Returns a client for one server. Only the certificates are taken from `secrets`.
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        allow(unused_variables, reason = "there is no TLS")
    )]
    pub(super) fn client(
        &self,
        address: ConnectionAddr,
        user: RedisConnectionInfo,
        secrets: &Secrets,
    ) -> Result<Client> {
        let info = address.into_connection_info().map_err(translate)?;
        let info = info.set_redis_settings(user).set_tcp_settings(tcp());
        #[cfg(feature = "tls-no-provider")]
        if self.over_tls {
            let certificates = tls::certificates(&self.files, secrets.certificates())?;
            return Client::build_with_tls(info, certificates).map_err(translate);
        }
        Client::open(info).map_err(translate)
    }

    #[cfg(feature = "sentinel")]
    fn sentinel_client(
        &self,
        sentinels: &Sentinels,
        secrets: &Secrets,
        sentinel_secrets: &Secrets,
    ) -> Result<SentinelClient> {
        let (name, password) = auth(secrets)?;
        let addresses = sentinels.hosts.iter().map(|(host, port)| self.address(host, *port));
        let master = SentinelServerType::Master;
        let builder = SentinelClientBuilder::new(addresses, &sentinels.service, master);
        let mut builder = builder
            .map_err(translate)?
            .set_client_to_redis_protocol(ProtocolVersion::RESP3)
            .set_client_to_redis_db(self.database.into())
            .set_client_to_redis_tcp_settings(tcp())
            .set_client_to_sentinel_tcp_settings(tcp());

        if let Some(name) = name {
            builder = builder.set_client_to_redis_username(name);
        }
        if let Some(password) = password {
            builder = builder.set_client_to_redis_password(password);
        }

        let (name, password) = auth(sentinel_secrets)?;
        if let Some(name) = name {
            builder = builder.set_client_to_sentinel_username(name);
        }
        if let Some(password) = password {
            builder = builder.set_client_to_sentinel_password(password);
        }

        #[cfg(feature = "tls-no-provider")]
        if self.over_tls {
            let certificates = tls::certificates(&self.files, secrets.certificates())?;
            builder = builder
                .set_client_to_redis_tls_mode(redis::TlsMode::Secure)
                .set_client_to_redis_certificates(certificates.clone())
                .set_client_to_sentinel_tls_mode(redis::TlsMode::Secure)
                .set_client_to_sentinel_certificates(certificates);
        }
        builder.build().map_err(translate)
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
            builder = builder.certs(tls::certificates(&self.files, secrets.certificates())?);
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
