//! Opens single connections with the current credentials, trying every address.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use lock_core::Result;
use lock_core::connection::{
    CredentialSource, Credentials, Login, Secrets, TlsFiles, TlsMode, timed_out,
};
use tokio::time::timeout;
use tokio_postgres::config::{ChannelBinding as Binding, Host, SslMode, SslNegotiation};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, Socket};

use crate::config::addresses;
use crate::config::pgpass;
use crate::config::tls::{Tls, connector};
use crate::config::{PostgresConfig, Source};
use crate::error::{
    is_cut_off, is_excluded, is_unreachable, may_be_due_to_tls, translate_connecting,
};
use crate::net::connector::Connector;

/// How long opening a connection may take, unless configured.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection may be idle before the kernel sends a keepalive probe.
const KEEPALIVE: Duration = Duration::from_secs(3);

/// Returns the timeout for opening a connection, including authentication.
pub(crate) fn connect_timeout(server: &Config) -> Duration {
    server.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT)
}

/// The two halves of a connection.
type Opened = (Client, Messages);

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
    pub(super) login: Arc<Login>,
    account: Account,
    tls: Tls,
    /// Whether the latest connection is encrypted.
    is_encrypted: Arc<AtomicBool>,
}

/// Chooses the user and the database of each connection.
#[derive(Clone)]
struct Account {
    /// Whether to ignore the user from the credential source.
    keeps_user: bool,
    /// The database, if none is configured. The server would derive it from each user name, so a
    /// rotation to another user would move the locks.
    default_database: Arc<OnceLock<String>>,
}

impl Account {
    /// Returns `configured` with the credential source's user, and with a database.
    fn apply(&self, configured: &Config, user: Option<&str>) -> Config {
        let mut server = configured.clone();
        if let Some(user) = user.filter(|_| !self.keeps_user) {
            server.user(user);
        }
        if server.get_dbname().is_none() {
            let first_user = || pgpass::user(configured.get_user().or(server.get_user()));
            let database = self.default_database.get_or_init(first_user);
            server.dbname(database);
        }
        server
    }
}

impl Dialer {
    pub(crate) fn new(server: &Config, config: &PostgresConfig) -> Self {
        let keeps_user = false;
        Self::with_source(server, config, config.credentials.clone(), keeps_user)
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
        Self::with_source(listen, config, source, keeps_user)
    }

    fn with_source(
        server: &Config,
        config: &PostgresConfig,
        source: Option<CredentialSource>,
        keeps_user: bool,
    ) -> Self {
        let mut credentials = Credentials::default();
        credentials.user = server.get_user().map(str::to_owned);
        credentials.password =
            server.get_password().and_then(|bytes| String::from_utf8(bytes.into()).ok());
        let files = match config.tls.mode(server) {
            TlsMode::Disable => TlsFiles::default(),
            _ => config.tls.files.clone(),
        };

        let account = Account { keeps_user, default_database: Arc::default() };
        let look_up = {
            let account = account.clone();
            let server = server.clone();
            let files = config.password_files.clone();
            move |user: Option<&str>| pgpass::lookup(&files, &account.apply(&server, user))
        };
        let login = Login::new(address(server), credentials)
            .with_source(source)
            .with_files(files)
            .with_password_file(Box::new(look_up));

        let mut server = server.clone();
        if server.get_application_name().is_none() {
            server.application_name("lock-postgres");
        }
        if server.get_hosts().is_empty() {
            // The driver needs a host for TLS.
            for address in server.get_hostaddrs().to_vec() {
                server.host(address.to_string());
            }
        }
        // Binding proves nothing to a client that lets any server decline it, and it fails behind a
        // proxy that presents a certificate of its own.
        #[cfg(feature = "tls-no-provider")]
        if config.tls.is_unverified(&server) && server.get_channel_binding() == Binding::Prefer {
            server.channel_binding(Binding::Disable);
        }
        server.keepalives_idle(KEEPALIVE).keepalives_interval(KEEPALIVE).keepalives_retries(2);
        if cfg!(target_os = "linux") {
            server.tcp_user_timeout(2 * KEEPALIVE);
        }

        Self {
            server,
            login: Arc::new(login),
            account,
            tls: config.tls.clone(),
            is_encrypted: Arc::default(),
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

    /// Returns whether the latest connection is encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.is_encrypted.load(Ordering::Relaxed)
    }

    /// Opens a connection and logs in.
    pub(crate) async fn open(&self) -> Result<Opened> {
        Ok(self.open_with_secrets().await?.0)
    }

    /// Like [`open`](Self::open), but also returns what the connection logged in with.
    pub(crate) async fn open_with_secrets(&self) -> Result<(Opened, Secrets)> {
        self.login.open(|secrets| async move { Ok((self.attempt(&secrets).await?, secrets)) }).await
    }

    async fn attempt(&self, secrets: &Secrets) -> Result<Opened> {
        let mut server = self.account.apply(&self.server, secrets.user());
        if let Some(password) = secrets.password() {
            server.password(password);
        }

        let mode = self.tls.mode(&server);
        let tls = || connector(&self.tls, &server, secrets.certificates());
        let tls = match mode {
            TlsMode::Disable => None,
            // The process may have no crypto provider.
            TlsMode::Prefer if self.tls.asked.is_none() => tls().ok(),
            _ => Some(tls()?),
        };

        let has_begun = AtomicBool::new(false);
        let mut opening = pin!(async {
            let mut failure = None;
            for mut address in addresses::split(&server, self.timeout()).await {
                let opened = match &tls {
                    None => self.dial(&address, &NoTls, || false).await,
                    Some(tls) if mode == TlsMode::Prefer => {
                        self.negotiate(address, tls, &has_begun).await
                    }
                    Some(tls) => {
                        let tls = Connector::new(tls, None);
                        self.dial(address.ssl_mode(SslMode::Require), &tls, || true).await
                    }
                };
                match opened {
                    Ok(opened) => return Ok(opened),
                    // What a server has said matters more than that another one is down.
                    Err(error) if failure.as_ref().is_none_or(is_unreachable) => {
                        failure = Some(error);
                    }
                    Err(_) => {}
                }
            }
            Err(failure.map_or_else(timed_out, translate_connecting))
        });

        let opened = match timeout(self.timeout(), &mut opening).await {
            // A timeout that suffices for plain text need not cover a handshake that nobody asked for.
            Err(_) if has_begun.load(Ordering::Relaxed) => timeout(self.timeout(), opening).await,
            opened => opened,
        };
        opened.map_err(|_| timed_out())?
    }

    /// Connects to one address over TLS if that works, and otherwise in plain text. Sets `flag` if
    /// the server agrees to TLS.
    async fn negotiate<T>(
        &self,
        mut server: Config,
        tls: &T,
        flag: &AtomicBool,
    ) -> Result<Opened, Error>
    where
        T: MakeTlsConnect<Socket> + Clone,
        T::Stream: Send + 'static,
    {
        flag.store(false, Ordering::Relaxed);
        let has_begun = || flag.load(Ordering::Relaxed);

        let has_certificate = self.tls.files.client.is_some();
        let needs_tls = server.get_channel_binding() == Binding::Require;
        let falls_back = |error: &_| {
            !needs_tls && (may_be_due_to_tls(error) || has_certificate && is_cut_off(error))
        };

        server.ssl_negotiation(SslNegotiation::Postgres);
        let observed = Connector::new(tls, Some(flag));
        let error = match self.dial(&server, &observed, has_begun).await {
            Err(error) if has_begun() && falls_back(&error) => error,
            opened => return opened,
        };

        tracing::debug!(%error, "trying again without TLS");
        let plain = self.dial(&server, &NoTls, || false).await;
        plain.map_err(|plain| if is_excluded(&plain) { error } else { plain })
    }

    async fn dial<T>(
        &self,
        server: &Config,
        tls: &T,
        is_encrypted: impl FnOnce() -> bool,
    ) -> Result<Opened, Error>
    where
        T: MakeTlsConnect<Socket> + Clone,
        T::Stream: Send + 'static,
    {
        let (client, mut connection) = server.connect(tls.clone()).await?;
        self.is_encrypted.store(is_encrypted(), Ordering::Relaxed);
        Ok((client, Messages(Box::new(move |context| connection.poll_message(context)))))
    }
}

/// Describes the server for credential callbacks and logs.
fn address(server: &Config) -> String {
    let hosts = addresses::hosts(server).into_iter().map(|(host, port)| match host {
        Host::Tcp(name) if name.contains(':') => format!("[{name}]:{port}"),
        Host::Tcp(name) => format!("{name}:{port}"),
        #[cfg(unix)]
        Host::Unix(path) => path.display().to_string(),
    });
    hosts.collect::<Vec<_>>().join(",")
}
