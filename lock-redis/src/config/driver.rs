//! Builds `redis` clients from a [`RedisConfig`].

#[cfg(not(feature = "cluster"))]
use std::convert::Infallible;
#[cfg(feature = "tls")]
use std::path::Path;
#[cfg(any(feature = "cluster", feature = "sentinel"))]
use std::time::Duration;
#[cfg(feature = "sentinel")]
use std::time::Instant;

#[cfg(any(feature = "tls", not(all(feature = "sentinel", feature = "cluster"))))]
use lock_core::Error;
use lock_core::{ErrorKind, Result};
use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
#[cfg(feature = "sentinel")]
use redis::sentinel::{SentinelClient, SentinelClientBuilder, SentinelServerType};
use redis::{Client, ConnectionAddr, IntoConnectionInfo, ProtocolVersion, RedisConnectionInfo};

#[cfg(feature = "cluster")]
use redis::cluster::{ClusterClient, ClusterClientBuilder};

use super::builder::RedisConfig;
use super::timeouts::Timeouts;
use super::topology::{Sentinels, Topology};
#[cfg(feature = "sentinel")]
use crate::connect_error::{Peer, explain};
use crate::error::{misconfigured, translate};

/// Response timeout for a single cluster node. It is short because all requests stall while the
/// driver asks an unresponsive node for the new slot map.
#[cfg(feature = "cluster")]
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// How many times the driver retries a request that a cluster node did not accept. A few retries
/// are enough, since `lock-core` retries acquisitions too.
#[cfg(feature = "cluster")]
const RETRIES: u32 = 5;

/// The driver's fixed response timeout when it verifies a master reported by the sentinels.
#[cfg(feature = "sentinel")]
const MASTER_RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

impl RedisConfig {
    /// Returns a single-server client that all connections can share, or `None` if each connection
    /// needs a new client because the master or the password may change.
    ///
    /// The settings are validated in either case.
    pub(crate) fn reusable_client(&self) -> Result<Option<Client>> {
        self.check()?;
        match &self.topology {
            Topology::Cluster { .. } => {
                misconfigured("a quorum node must be a single server, not a cluster")
            }
            Topology::Sentinel(sentinels) => self.sentinel_client(sentinels).map(|_| None),
            Topology::Tcp { .. } | Topology::Unix { .. } => {
                let client = self.server_client(self.fixed_address()?)?;
                Ok(self.password_source.is_none().then_some(client))
            }
        }
    }

    /// Returns a client for the current master.
    ///
    /// There is no subscription to Sentinel events, because requests to a lost master start failing
    /// at least as soon as an event would arrive.
    pub(crate) async fn client(&self) -> Result<Client> {
        match &self.topology {
            #[cfg(feature = "sentinel")]
            Topology::Sentinel(sentinels) => {
                let mut sentinels = self.sentinel_client(sentinels)?;
                let began = Instant::now();
                loop {
                    let asked = Instant::now();
                    let client = sentinels.async_get_client().await;
                    // The driver ignores our timeouts here and allows one second to connect and
                    // half a second to respond, so retry until `connect_timeout` has elapsed.
                    let is_late = client.as_ref().is_err_and(|error| {
                        // The driver sends `ROLE` and falls back to `INFO` if that is denied. If
                        // `INFO` then times out, it reports the denial instead of the timeout.
                        let is_denied = error.code() == Some("NOPERM");
                        error.is_timeout()
                            || is_denied && asked.elapsed() >= MASTER_RESPONSE_TIMEOUT
                    });
                    if !is_late || began.elapsed() >= self.options.connect_timeout {
                        return client
                            .map_err(|error| explain(error, Peer::Sentinels, Some(self.over_tls)));
                    }
                }
            }
            _ => self.server_client(self.fixed_address()?),
        }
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

    /// Returns the password from the callback if there is one, or else the fixed password.
    fn current_password(&self) -> Option<String> {
        let asked = self.password_source.as_ref().map(|source| source());
        asked.or_else(|| self.password.clone())
    }

    fn address(&self, host: &str, port: u16) -> ConnectionAddr {
        let host = host.to_owned();
        if self.over_tls {
            ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None }
        } else {
            ConnectionAddr::Tcp(host, port)
        }
    }

    fn server_client(&self, address: ConnectionAddr) -> Result<Client> {
        let mut user = RedisConnectionInfo::default()
            .set_protocol(ProtocolVersion::RESP3)
            // Most users are not permitted to run `CLIENT SETINFO`, and every denial would show up
            // in the server's `ACL LOG`.
            .set_skip_set_lib_name()
            .set_db(self.database.into());
        if let Some(name) = &self.user {
            user = user.set_username(name);
        }
        if let Some(password) = self.current_password() {
            user = user.set_password(password);
        }
        let info = address.into_connection_info().map_err(translate)?;
        let info = info.set_redis_settings(user).set_tcp_settings(tcp());
        let client = match self.over_tls {
            false => Client::open(info),
            #[cfg(feature = "tls")]
            true => Client::build_with_tls(info, self.certificates()?),
            #[cfg(not(feature = "tls"))]
            true => return no_tls(),
        };
        client.map_err(translate)
    }

    #[cfg(feature = "sentinel")]
    fn sentinel_client(&self, sentinels: &Sentinels) -> Result<SentinelClient> {
        let addresses = sentinels.hosts.iter().map(|(host, port)| self.address(host, *port));
        let master = SentinelServerType::Master;
        let builder = SentinelClientBuilder::new(addresses, &sentinels.service, master);
        let mut builder = builder
            .map_err(translate)?
            .set_client_to_redis_protocol(ProtocolVersion::RESP3)
            .set_client_to_redis_db(self.database.into())
            .set_client_to_redis_tcp_settings(tcp())
            .set_client_to_sentinel_tcp_settings(tcp());
        if let Some(name) = &self.user {
            builder = builder.set_client_to_redis_username(name);
        }
        if let Some(password) = self.current_password() {
            builder = builder.set_client_to_redis_password(password);
        }
        if let Some(name) = &sentinels.user {
            builder = builder.set_client_to_sentinel_username(name);
        }
        if let Some(password) = &sentinels.password {
            builder = builder.set_client_to_sentinel_password(password);
        }
        match self.over_tls {
            false => {}
            #[cfg(feature = "tls")]
            true => {
                builder = builder
                    .set_client_to_redis_tls_mode(redis::TlsMode::Secure)
                    .set_client_to_redis_certificates(self.certificates()?)
                    .set_client_to_sentinel_tls_mode(redis::TlsMode::Secure)
                    .set_client_to_sentinel_certificates(self.certificates()?);
            }
            #[cfg(not(feature = "tls"))]
            true => return no_tls(),
        }
        builder.build().map_err(translate)
    }

    /// Builds the cluster client.
    #[cfg(feature = "cluster")]
    pub(crate) fn cluster_client(&self) -> Result<ClusterClient> {
        self.check()?;
        let Topology::Cluster { nodes } = &self.topology else {
            return misconfigured("expected a cluster configuration; use `cluster`");
        };
        if self.password_source.is_some() {
            return misconfigured(
                "a cluster does not support `password_from`; use `password`, and give the user \
                 two passwords on the servers during a rotation",
            );
        }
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
        if let Some(name) = &self.user {
            builder = builder.username(name);
        }
        if let Some(password) = &self.password {
            builder = builder.password(password);
        }
        match self.over_tls {
            false => {}
            #[cfg(feature = "tls")]
            true => builder = builder.certs(self.certificates()?),
            #[cfg(not(feature = "tls"))]
            true => return no_tls(),
        }
        builder.build().map_err(translate)
    }

    #[cfg(not(feature = "cluster"))]
    pub(crate) fn cluster_client(&self) -> Result<Infallible> {
        self.check()?;
        let message = "Redis Cluster requires the `cluster` feature of `lock-redis`";
        Err(Error::new(ErrorKind::Unsupported, message))
    }

    #[cfg(not(feature = "sentinel"))]
    fn sentinel_client(&self, _: &Sentinels) -> Result<()> {
        let message = "Redis Sentinel requires the `sentinel` feature of `lock-redis`";
        Err(Error::new(ErrorKind::Unsupported, message))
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

#[cfg(feature = "tls")]
impl RedisConfig {
    /// Loads the root certificates and the client identity from their PEM files.
    fn certificates(&self) -> Result<redis::TlsCertificates> {
        // This does nothing if the application has already installed a crypto provider.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let read = |option: &str, content: &str, path: &Path| {
            let file = format!("the `{option}` file `{}`", path.display());
            let text = std::fs::read(path).map_err(|source| {
                let message = format!("failed to read {file}");
                Error::new(ErrorKind::Misconfigured, message).with_source(source)
            })?;
            // Each PEM section states its type in its header line.
            match String::from_utf8_lossy(&text).contains(&format!("{content}-----")) {
                true => Ok(text),
                false => misconfigured(format!(
                    "{file} has no `{content}` section; use a PEM file that contains one"
                )),
            }
        };
        let root_cert =
            self.ca.as_deref().map(|path| read("ca", "CERTIFICATE", path)).transpose()?;
        let client_tls = match &self.client_certificate {
            None => None,
            Some((certificate, key)) => Some(redis::ClientTlsConfig {
                client_cert: read("cert", "CERTIFICATE", certificate)?,
                client_key: read("key", "PRIVATE KEY", key)?,
            }),
        };
        Ok(redis::TlsCertificates { client_tls, root_cert })
    }
}

#[cfg(not(feature = "tls"))]
fn no_tls<T>() -> Result<T> {
    Err(lock_core::Error::new(
        ErrorKind::Unsupported,
        "TLS requires the `tls` feature of `leasehold` or `lock-redis`; there is no plaintext fallback",
    ))
}
