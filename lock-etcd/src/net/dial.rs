//! Finding a member that works, and logging in to it.

use std::collections::VecDeque;
use std::error::Error as StdError;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::HeaderValue;
use http::uri::{Authority, Scheme};
use lock_core::backend::Effect;
use lock_core::connection::{Login, Secrets, explain, timed_out, wrong_protocol};
use lock_core::{Error, ErrorKind, Result};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use super::error::Reason;
use super::grpc::Connection;
use super::proto::{Authenticate, Header, Txn};
use super::txn::Span;
use crate::config::EtcdConfig;

/// How long a member may take to accept a login before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(500);

/// An endpoint may stand for several members, through DNS or a load balancer. If there are fewer
/// endpoints than this, they are therefore tried more than once.
const MIN_ATTEMPTS: usize = 3;

/// The client address of a member.
pub(crate) struct Endpoint {
    pub(crate) authority: Authority,
    port: u16,
    /// Counts the connections, so that each can start with another of the host's addresses.
    connections: AtomicUsize,
}

impl Endpoint {
    pub(crate) fn parse_all(endpoints: &[String]) -> Result<Vec<Self>> {
        const FORM: &str = "write each member as `host:port`, such as `etcd-1:2379`";
        if endpoints.is_empty() {
            return Err(Error::misconfigured(format!("there is no etcd endpoint; {FORM}")));
        }
        // The text is not echoed, because it may be a URL with a password.
        let invalid =
            |number| Error::misconfigured(format!("endpoint {number} is invalid; {FORM}"));
        let numbered = endpoints.iter().zip(1..);
        numbered.map(|(text, number)| Self::parse(text).ok_or_else(|| invalid(number))).collect()
    }

    fn parse(text: &str) -> Option<Self> {
        let authority: Authority = text.parse().ok()?;
        let port = authority.port_u16().filter(|port| *port != 0)?;
        let is_valid = !text.contains('@') && !authority.host().is_empty();
        is_valid.then_some(Self { authority, port, connections: AtomicUsize::new(0) })
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let addresses = self.in_turn(lookup_host((self.host(), self.port)).await?.collect());
        let stream = TcpStream::connect(&*addresses).await?;
        stream.set_nodelay(true).map(|()| stream)
    }

    /// Orders addresses for the next connection. A member that hangs still accepts connections, so
    /// it must not always come first.
    fn in_turn(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        // The resolver may rotate them too, which could cancel this out.
        addresses.sort_unstable();
        let turn = self.connections.fetch_add(1, Ordering::Relaxed);
        let first = turn.checked_rem(addresses.len()).unwrap_or(0);
        addresses.rotate_left(first);
        addresses
    }

    /// Returns the host, without the brackets of an IPv6 address.
    fn host(&self) -> &str {
        self.authority.host().trim_matches(['[', ']'])
    }
}

/// Opens connections to one cluster.
pub(crate) struct Dialer {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) timeout: Duration,
    login: Login,
    is_tls: bool,
    /// A key that the user may read, to test a connection that needs no login.
    probe: Span,
    /// The index of the endpoint to try first.
    preferred: AtomicUsize,
    cluster_id: AtomicU64,
}

impl Dialer {
    pub(super) fn new(config: &EtcdConfig, probe: Span) -> Result<Self> {
        let login = Login::new(config.endpoints.join(","), config.login.clone())
            .with_source(config.source.clone())
            .with_files(config.tls.clone().unwrap_or_default());
        Ok(Self {
            endpoints: Endpoint::parse_all(&config.endpoints)?,
            timeout: config.connect_timeout,
            login,
            is_tls: config.tls.is_some(),
            probe,
            preferred: AtomicUsize::new(0),
            cluster_id: AtomicU64::new(0),
        })
    }

    /// Makes the member of this connection the last one to be tried.
    pub(super) fn avoid(&self, connection: &Connection) {
        let mut authorities = self.endpoints.iter().map(|endpoint| &endpoint.authority);
        if let Some(index) = authorities.position(|one| one == connection.authority()) {
            // A late failure on an old connection says nothing about another member.
            let order = Ordering::Relaxed;
            let _ = self.preferred.compare_exchange(index, index + 1, order, order);
        }
    }

    /// Connects to any member.
    pub(super) async fn dial(&self) -> Result<(Connection, Header)> {
        let race = |secrets| async move { self.in_time(self.race(&secrets)).await };
        let (connection, header) = self.login.open(race).await?;
        let known = self.cluster_id.swap(header.cluster_id, Ordering::Relaxed);
        if known != 0 && known != header.cluster_id {
            tracing::warn!(
                endpoint = %connection.authority(),
                "connected to a different etcd cluster than before; unless it was rebuilt, the \
                 endpoints belong to several clusters, whose locks do not exclude each other"
            );
        }
        Ok((connection, header))
    }

    /// Connects to one particular member.
    pub(crate) async fn dial_member(&self, endpoint: &Endpoint) -> Result<(Connection, Header)> {
        let open = |secrets| async move { self.in_time(self.open(endpoint, &secrets)).await };
        self.login.open(open).await
    }

    async fn in_time<T>(&self, connecting: impl Future<Output = Result<T>>) -> Result<T> {
        timeout(self.timeout, connecting).await.unwrap_or_else(|_| Err(timed_out()))
    }

    /// Tries the members in turn, without waiting for one that hangs.
    ///
    /// Members that have failed are tried again for as long as another hangs. The one that hangs
    /// may be a frozen leader, and the others recover once they have elected a new one.
    async fn race(&self, secrets: &Secrets) -> Result<(Connection, Header)> {
        let (listed, first) = (self.endpoints.len(), self.preferred.load(Ordering::Relaxed));
        let count = listed.max(MIN_ATTEMPTS);
        let head_start = HEAD_START.min(self.timeout / u32::try_from(count).unwrap_or(u32::MAX));
        let mut idle: VecDeque<_> = (first..first + count).map(|index| index % listed).collect();
        let (mut attempts, mut started, mut worst) = (FuturesUnordered::new(), 0, None::<Error>);
        loop {
            if let Some(index) = idle.pop_front() {
                let open = self.open(&self.endpoints[index], secrets);
                attempts.push(async move { (index, open.await) });
                started += 1;
            }
            let mut pause = pin!(sleep(head_start));
            while let Some((index, result)) = tokio::select! {
                finished = attempts.next() => finished,
                () = &mut pause => None,
            } {
                let error = match result {
                    Ok(opened) => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return Ok(opened);
                    }
                    // All members have the same users.
                    Err(error) if error.is_denied() => return Err(error),
                    Err(error) => error,
                };
                let endpoint = &self.endpoints[index].authority;
                tracing::debug!(%endpoint, %error, "cannot use an etcd member");
                idle.push_back(index);
                let error =
                    worst.take().filter(|worst| rank(worst) > rank(&error)).unwrap_or(error);
                if started >= count && attempts.is_empty() {
                    return Err(error);
                }
                worst = Some(error);
                if started < count {
                    break;
                }
            }
        }
    }

    async fn open(&self, endpoint: &Endpoint, secrets: &Secrets) -> Result<(Connection, Header)> {
        let opening = async {
            let mut connection = self.connect(endpoint, secrets).await?;
            let header = self.log_in(&mut connection, secrets).await?;
            Ok((connection, header))
        };
        opening.await.map_err(|error: Error| match error.source() {
            Some(cause) if error.is_disconnected() => self.explain(cause).with_source(error),
            _ => error.with_effect(Effect::NotApplied),
        })
    }

    async fn connect(&self, endpoint: &Endpoint, secrets: &Secrets) -> Result<Connection> {
        let failed = |cause: io::Error| self.explain(&cause).with_source(cause);
        let authority = endpoint.authority.clone();
        #[cfg(feature = "tls-no-provider")]
        if self.is_tls {
            let connector = super::tls::connector(secrets.certificates())?;
            let name = super::tls::server_name(endpoint.host())?;
            let socket = super::tls::Socket(endpoint.connect().await.map_err(failed)?);
            let stream = connector.connect(name, socket).await.map_err(failed)?;
            return Connection::handshake(stream, (Scheme::HTTPS, authority)).await;
        }
        #[cfg(not(feature = "tls-no-provider"))]
        let _ = secrets;
        let stream = endpoint.connect().await.map_err(failed)?;
        Connection::handshake(stream, (Scheme::HTTP, authority)).await
    }

    /// Obtains an auth token if there is a password. Either way, the member proves that it can
    /// reach a majority.
    async fn log_in(&self, connection: &mut Connection, secrets: &Secrets) -> Result<Header> {
        match (secrets.user(), secrets.password()) {
            (None, None) => {}
            (Some(name), Some(password)) => {
                let request = Authenticate { name: name.into(), password: password.into() };
                match connection.call(&request).await {
                    Ok(response) => {
                        let token = HeaderValue::try_from(response.token);
                        connection.token = Some(token.map_err(|_| wrong_protocol("etcd v3"))?);
                        return Ok(response.header);
                    }
                    // Clients can thus get their passwords before authentication is enabled.
                    Err(error) if Reason::of(&error) == Some(Reason::AuthDisabled) => {}
                    Err(error) => return Err(error),
                }
            }
            _ => {
                return Err(Error::misconfigured(
                    "etcd needs both a user and a password, or neither with a client certificate",
                ));
            }
        }
        Ok(connection.call(&Txn::of([self.probe.get()])).await?.header)
    }

    /// Classifies a failure to open a connection.
    fn explain(&self, cause: &(dyn StdError + 'static)) -> Error {
        let http = cause.downcast_ref::<h2::Error>();
        if http.is_some_and(h2::Error::is_library) {
            return wrong_protocol("etcd v3");
        }
        explain(cause).unwrap_or_else(|| {
            let message = match self.is_tls {
                true => "cannot open a connection; check that the port is etcd's and uses TLS",
                false => {
                    "cannot open a connection; check that the port is etcd's, and use `etcds://` \
                     if it requires TLS"
                }
            };
            Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
        })
    }
}

/// Ranks the failures of different members by how much they say about the cluster. A response from
/// etcd, such as "no leader", also shows that the settings are right.
fn rank(error: &Error) -> (bool, bool) {
    (Reason::of(error).is_some(), error.is_misconfigured())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_start_with_each_address_in_turn() {
        let endpoint = Endpoint::parse("etcd:2379").unwrap();
        let [a, b] = [1, 2].map(|last| SocketAddr::from(([127, 0, 0, last], 2379)));
        let orders = [[a, b], [b, a], [a, b]].map(|resolved| endpoint.in_turn(resolved.into()));
        assert_eq!(orders, [[a, b], [b, a], [a, b]]);
        assert_eq!(endpoint.in_turn(vec![a, b]), [b, a]);
        assert_eq!(endpoint.in_turn(Vec::new()), []);
    }
}
