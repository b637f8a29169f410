//! Opens single connections with the current credentials, trying every address.

use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use lock_core::Result;
use lock_core::connection::{
    CredentialSource, Credentials, Login, Secrets, TlsFiles, TlsMode, timed_out,
};
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode, TargetSessionAttrs};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, Socket};

use crate::config::{PostgresConfig, Source};
use crate::error::{lacks_tls, translate_connecting};
use crate::pgpass;
use crate::tls::{Tls, connector};

/// How long opening a connection may take, unless configured.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection may be idle before the kernel sends a keepalive probe.
const KEEPALIVE: Duration = Duration::from_secs(3);

/// Returns the timeout for opening a connection, including authentication.
pub(crate) fn connect_timeout(server: &Config) -> Duration {
    server.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT)
}

/// The I/O half of a connection. Requests make progress only while it is polled.
pub(crate) struct Messages(Box<PollMessage>);

type PollMessage = dyn FnMut(&mut Context<'_>) -> Poll<Option<Result<AsyncMessage, Error>>> + Send;

impl Messages {
    /// Returns the next notification or notice, or `None` once the connection has ended.
    pub(crate) async fn next(&mut self) -> Option<AsyncMessage> {
        // The connection's requests report the error too.
        let log = |error: &Error| tracing::debug!(%error, "a connection has ended");
        poll_fn(&mut self.0).await?.inspect_err(log).ok()
    }
}

/// Opens connections to one server. Clones share the state of its login.
#[derive(Clone)]
pub(crate) struct Dialer {
    server: Config,
    login: Arc<Login>,
    /// Whether to ignore the user from the credential source.
    keeps_user: bool,
    password_files: Vec<PathBuf>,
    tls: Tls,
    /// Whether `prefer` has already fallen back to plain text.
    has_fallen_back: Arc<AtomicBool>,
}

impl Dialer {
    pub(crate) fn new(server: &Config, config: &PostgresConfig) -> Self {
        Self::with_source(server, config, config.credentials.clone())
    }

    /// Creates the dialer for `listen`. It follows the pool's credentials where it has no others.
    pub(crate) fn for_listener(listen: &Config, config: &PostgresConfig) -> Self {
        let Source::Server(pool) = &config.source else { return Self::new(listen, config) };
        let shares_password =
            listen.get_password().is_none_or(|own| Some(own) == pool.get_password());
        let source = config.credentials.clone().filter(|_| shares_password);
        // A URL file names the pool's user, whereas a callback is told which server is asking.
        let keeps_user = listen.get_user() != pool.get_user()
            && !source.as_ref().is_some_and(CredentialSource::is_callback);
        Self { keeps_user, ..Self::with_source(listen, config, source) }
    }

    fn with_source(
        server: &Config,
        config: &PostgresConfig,
        source: Option<CredentialSource>,
    ) -> Self {
        let mut credentials = Credentials::default();
        credentials.user = server.get_user().map(str::to_owned);
        credentials.password =
            server.get_password().and_then(|bytes| String::from_utf8(bytes.into()).ok());
        let files = match config.tls.mode(server) {
            TlsMode::Disable => TlsFiles::default(),
            _ => config.tls.files.clone(),
        };
        let login = Login::new(address(server), credentials).with_source(source).with_files(files);
        let mut server = server.clone();
        if server.get_application_name().is_none() {
            server.application_name("lock-postgres");
        }
        server.keepalives_idle(KEEPALIVE).keepalives_interval(KEEPALIVE).keepalives_retries(2);
        if cfg!(target_os = "linux") {
            server.tcp_user_timeout(2 * KEEPALIVE);
        }
        Self {
            server,
            login: Arc::new(login),
            keeps_user: false,
            password_files: config.password_files.clone(),
            tls: config.tls.clone(),
            has_fallen_back: Arc::default(),
        }
    }

    /// Returns a dialer whose sessions also get these command-line options.
    pub(crate) fn with_options(&self, options: &str) -> Self {
        let mut dialer = self.clone();
        let own = self.server.get_options().unwrap_or_default();
        dialer.server.options(format!("{own} {options}"));
        dialer
    }

    pub(crate) fn timeout(&self) -> Duration {
        connect_timeout(&self.server)
    }

    /// Opens a connection and logs in.
    pub(crate) async fn open(&self) -> Result<(Client, Messages)> {
        self.login.open(|secrets| self.attempt(secrets)).await
    }

    async fn attempt(&self, secrets: Secrets) -> Result<(Client, Messages)> {
        let mut server = self.server.clone();
        if let Some(user) = secrets.user().filter(|_| !self.keeps_user) {
            server.user(user);
        }
        let password = secrets.password().map(str::to_owned);
        if let Some(password) = password.or_else(|| pgpass::lookup(&self.password_files, &server)) {
            server.password(password);
        }
        let mode = self.tls.mode(&server);
        let tls = (mode != TlsMode::Disable)
            .then(|| connector(&self.tls, mode, secrets.certificates()))
            .transpose()?;
        let opening = async {
            let Some(tls) = tls else { return dial(&server, NoTls).await };
            // The driver does not report a fallback, so TLS is required until one is needed.
            if !self.has_fallen_back.load(Ordering::Relaxed) {
                match dial(server.ssl_mode(SslMode::Require), Clone::clone(&tls)).await {
                    Err(error) if mode == TlsMode::Prefer && lacks_tls(&error) => {}
                    result => return result,
                }
            }
            let opened = dial(server.ssl_mode(SslMode::Prefer), tls).await?;
            if !self.has_fallen_back.swap(true, Ordering::Relaxed) {
                let server = address(&server);
                tracing::warn!(server, "`sslmode=prefer`: TLS is unavailable, using plain text");
            }
            Ok(opened)
        };
        let opened = timeout(self.timeout(), opening).await.map_err(|_| timed_out())?;
        opened.map_err(translate_connecting)
    }
}

fn port(server: &Config, index: usize) -> u16 {
    let ports = server.get_ports();
    ports.get(index).or(ports.first()).copied().unwrap_or(5432)
}

/// Describes the server for credential callbacks and logs.
fn address(server: &Config) -> String {
    let mut hosts: Vec<_> = server.get_hosts().to_vec();
    if hosts.is_empty() {
        hosts.extend(server.get_hostaddrs().iter().map(|ip| Host::Tcp(ip.to_string())));
    }
    let hosts = hosts.iter().enumerate().map(|(index, host)| match host {
        Host::Tcp(name) if name.contains(':') => format!("[{name}]:{}", port(server, index)),
        Host::Tcp(name) => format!("{name}:{}", port(server, index)),
        #[cfg(unix)]
        Host::Unix(path) => path.display().to_string(),
    });
    hosts.collect::<Vec<_>>().join(",")
}

/// Connects to the primary among the addresses that the hosts currently resolve to.
async fn dial<T>(server: &Config, tls: T) -> Result<(Client, Messages), Error>
where
    T: MakeTlsConnect<Socket>,
    T::Stream: Send + 'static,
{
    let (mut v4, mut v6) = (0, 0);
    for (index, host) in server.get_hosts().iter().enumerate() {
        // An explicit `hostaddr` needs no lookup.
        let name = match host {
            Host::Tcp(name) if server.get_hostaddrs().is_empty() => name,
            _ => {
                v4 += 1;
                continue;
            }
        };
        // The driver reports a name that cannot be resolved.
        let addresses = lookup_host((name.as_str(), port(server, index))).await;
        for address in addresses.into_iter().flatten() {
            *if address.is_ipv4() { &mut v4 } else { &mut v6 } += 1;
        }
    }
    let (client, mut connection) = spread(server, v4, v6).connect(tls).await?;
    Ok((client, Messages(Box::new(move |context| connection.poll_message(context)))))
}

/// Divides the timeout among the addresses, so that an unresponsive one leaves time for the others.
/// The driver would give each of them the whole timeout.
fn spread(server: &Config, v4: u32, v6: u32) -> Config {
    let mut server = server.clone();
    server.connect_timeout(connect_timeout(&server) / (v4 + v6).max(1));
    if v4 + v6 > 1 {
        // The driver can hang on a server that accepts the connection but never responds. A random
        // order lets the next attempt start with another one.
        server.load_balance_hosts(LoadBalanceHosts::Random);
    }
    // An IPv4 and an IPv6 address may belong to the same server.
    if v4.max(v6) > 1 || server.get_hosts().len() > 1 {
        server.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    server
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_share_the_connect_timeout() {
        let mut server = Config::new();
        server.host("db").connect_timeout(Duration::from_secs(6));
        let limit = |v4, v6| connect_timeout(&spread(&server, v4, v6)).as_secs();
        assert_eq!((limit(0, 0), limit(1, 0), limit(1, 1), limit(2, 1)), (6, 6, 3, 2));
        let primary = |v4, v6| spread(&server, v4, v6).get_target_session_attrs();
        assert_eq!(primary(1, 1), TargetSessionAttrs::Any, "it may be one server");
        assert_eq!(primary(2, 0), TargetSessionAttrs::ReadWrite);
    }
}
