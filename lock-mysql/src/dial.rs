//! Opens dedicated connections with the current credentials and certificates.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_core::Result;
use lock_core::connection::{Credentials, Login, Secrets, timed_out};
use mysql_async::{Opts, OptsBuilder};
use tokio::time::timeout;

use crate::config::MysqlConfig;
use crate::error::{is_tls_unusable, suggests_another_server};
use crate::session::Session;
use crate::tls::{self, Tls};

/// Short enough to keep NAT gateways and load balancers from forgetting an idle connection.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Everything needed to open a connection to one server.
pub(crate) struct Dialer {
    server: Opts,
    pub(crate) login: Login,
    tls: Option<Tls>,
    timeout: Duration,
    /// Whether TLS has turned out not to work with the server. It is then not tried again, because
    /// the server logs each aborted connection, and blocks a host that makes too many.
    lacks_tls: AtomicBool,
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
            timeout: config.connect_timeout,
            lacks_tls: AtomicBool::new(false),
        })
    }

    /// Returns the driver options, with the credentials that were originally configured.
    pub(crate) fn server(&self) -> &Opts {
        &self.server
    }

    /// Returns whether new connections are encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        let wants_tls = self.tls.is_some() || self.server.ssl_opts().is_some();
        wants_tls && self.server.socket().is_none() && !self.lacks_tls.load(Ordering::Relaxed)
    }

    /// Records that the application's pool has logged in, so that a later rejection counts as a
    /// password rotation.
    pub(crate) fn note_pool_login(&self) {
        let _ = self.login.observe(Ok(()));
    }

    pub(crate) async fn open(&self) -> Result<Session> {
        let attempt = |secrets| async move {
            let opened = timeout(self.timeout, Box::pin(self.open_with(&secrets))).await;
            let mut session = opened.map_err(|_| timed_out())??;
            session.secrets = Some(secrets);
            Ok(session)
        };
        self.login.open(attempt).await
    }

    async fn open_with(&self, secrets: &Secrets) -> Result<Session> {
        let open = |server: &Opts| {
            let server = OptsBuilder::from_opts(server.clone());
            Session::open(server.user(secrets.user()).pass(secrets.password()).into())
        };
        let Some(tls) = &self.tls else { return open(&self.server).await };

        if !self.lacks_tls.load(Ordering::Relaxed) {
            // Clones of these options share the driver's TLS connector.
            let secure =
                secrets.certificates().connector(|files| tls.apply(&self.server, files))?;
            match open(&secure).await {
                Err(error) if tls.is_optional() && is_tls_unusable(&error) => {
                    tracing::debug!(%error, "trying again without TLS");
                }
                outcome => return outcome,
            }
        }

        let outcome = open(&self.server).await;
        let is_settled = !outcome.as_ref().is_err_and(suggests_another_server);
        self.lacks_tls.store(is_settled, Ordering::Relaxed);
        outcome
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
