//! Opens dedicated connections with the current credentials and certificates.

use std::time::Duration;

use lock_core::Result;
use lock_core::connection::{Credentials, Login, Secrets, timed_out};
use mysql_async::{Opts, OptsBuilder};
use tokio::time::timeout;

use crate::config::MysqlConfig;
use crate::negotiation::{Negotiation, Transport};
use crate::session::Session;
use crate::tls::{self, Tls};

/// Short enough to keep NAT gateways and load balancers from forgetting an idle connection.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Everything needed to open a connection to one server.
pub(crate) struct Dialer {
    server: Opts,
    pub(crate) login: Login,
    tls: Option<Tls>,
    /// `None` if the settings leave no choice between TLS and plain text.
    negotiation: Option<Negotiation>,
    timeout: Duration,
}

impl Dialer {
    /// Creates a dialer for `server`, overriding the driver options that are unsafe for locks.
    pub(crate) fn new(server: &Opts, config: &MysqlConfig) -> Result<Self> {
        config.check_cleartext(server)?;
        let mut tls = config.tls.clone();
        if tls.is_some() || server.ssl_opts().is_some() {
            match tls::ensure_crypto_provider() {
                Err(_) if tls.as_ref().is_some_and(|tls| tls.asked.is_none()) => tls = None,
                outcome => outcome?,
            }
        }
        let negotiation = tls.as_ref().is_some_and(Tls::is_optional).then(Negotiation::default);

        let mut credentials = Credentials::default();
        credentials.user = server.user().map(str::to_owned);
        credentials.password = server.pass().map(str::to_owned);
        let login = Login::new(address(server), credentials)
            .with_source(config.credentials.clone())
            .with_files(config.tls.as_ref().map(|tls| tls.files.clone()).unwrap_or_default());

        let hardened = OptsBuilder::from_opts(server.clone())
            // The driver would open the server's socket path locally, where another server may
            // listen.
            .prefer_socket(false)
            // A session keeps its prepared statements, which the driver's cache could close.
            .stmt_cache_size(0)
            .tcp_keepalive(Some(server.tcp_keepalive().unwrap_or(KEEPALIVE)))
            .enable_cleartext_plugin(config.cleartext || server.enable_cleartext_plugin());

        Ok(Self {
            server: hardened.into(),
            login,
            tls,
            negotiation,
            timeout: config.connect_timeout,
        })
    }

    /// Returns the driver options, with the credentials that were originally configured.
    pub(crate) fn server(&self) -> &Opts {
        &self.server
    }

    /// Returns whether new connections are encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        let wants_tls = self.tls.is_some() || self.server.ssl_opts().is_some();
        wants_tls && self.server.socket().is_none() && !self.has_fallen_back()
    }

    /// Returns whether new connections use plain text because TLS has not worked.
    pub(crate) fn has_fallen_back(&self) -> bool {
        self.negotiation.as_ref().map(Negotiation::transport) == Some(Transport::Plain)
    }

    /// Records that the application's pool has logged in, so that a later rejection counts as a
    /// password rotation.
    pub(crate) fn note_pool_login(&self) {
        let _ = self.login.observe(Ok(()));
    }

    pub(crate) async fn open(&self) -> Result<Session> {
        let connect = |secrets| async move {
            let attempt = |transport| Box::pin(self.attempt(&secrets, transport));
            let mut session = match &self.negotiation {
                Some(negotiation) => Box::pin(negotiation.open(attempt)).await?,
                None => attempt(Transport::Tls).await?,
            };
            session.secrets = Some(secrets);
            Ok(session)
        };
        self.login.open(connect).await
    }

    /// Opens one connection. Without the TLS settings of a URL, `transport` has no effect.
    async fn attempt(&self, secrets: &Secrets, transport: Transport) -> Result<Session> {
        let server = match (&self.tls, transport) {
            // Clones of these options share the driver's TLS connector.
            (Some(tls), Transport::Tls) => {
                secrets.certificates().connector(|files| tls.apply(&self.server, files))?
            }
            _ => self.server.clone(),
        };
        let server = OptsBuilder::from_opts(server).user(secrets.user()).pass(secrets.password());

        let asks_about_tls = transport == Transport::Plain;
        let opening = Session::open(server.into(), asks_about_tls);
        timeout(self.timeout, opening).await.map_err(|_| timed_out())?
    }
}

fn address(server: &Opts) -> String {
    match (server.socket(), server.ip_or_hostname(), server.tcp_port()) {
        (Some(socket), ..) => socket.to_owned(),
        (None, host, port) if host.contains(':') && !host.starts_with('[') => {
            format!("[{host}]:{port}")
        }
        (None, host, port) => format!("{host}:{port}"),
    }
}
