//! The clients that carry the requests: the application's, or one of ours for each runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Request, Response, StatusCode, header};
use kube::Client;
use kube::client::Body;
use lock_core::__transport::{Health, Link, Linked, Silence};
use lock_core::backend::Effect;
use lock_core::connection::{Credentials, Login, Secrets};
use lock_core::{Error, ErrorKind, Result};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::config::KubernetesConfig;
use crate::credentials::Cluster;
use crate::error;
use crate::kubeconfig::token_file::TokenFile;
use crate::plugin::Issued;

/// How long a request waits for a replacement client before it uses the old one. Building one takes
/// seconds if it needs new credentials.
const REPLACEMENT_WAIT: Duration = Duration::from_millis(500);

pub(crate) enum Clients {
    Application(Client),
    /// A client runs on the runtime that built it, so each runtime gets its own.
    PerRuntime(Builder, Link<Connection>),
}

/// Builds our clients.
#[derive(Clone)]
pub(crate) struct Builder {
    cluster: Arc<Cluster>,
    /// Asks the application's credential source, if there is one.
    login: Option<Arc<Login>>,
}

/// One of our clients, with the connections in its pool.
pub(crate) struct Connection {
    client: Client,
    /// What the credential source supplied.
    secrets: Option<Secrets>,
    /// What the plugin supplied.
    issued: Option<Arc<Issued>>,
    token_file: Option<Arc<TokenFile>>,
    silence: Silence,
    /// Whether the last response had a 5xx status.
    has_failed: AtomicBool,
    is_retired: AtomicBool,
}

impl Clients {
    /// Returns the clients, their default namespace, and the server's address if it is known.
    pub(crate) async fn new(config: &KubernetesConfig) -> Result<(Self, String, Option<String>)> {
        if let Some(client) = &config.client {
            return Ok((
                Self::Application(client.clone()),
                client.default_namespace().into(),
                None,
            ));
        }

        let source = config.clone();
        let cluster =
            spawn_blocking(move || Cluster::find(source)).await.map_err(interrupted)??;

        let kube::Config { cluster_url: url, default_namespace, .. } = cluster.config();
        let host = url.host().unwrap_or_default();
        let port = url.port_u16().unwrap_or(443);
        let login = config.credentials.clone().map(|source| {
            let login = Login::new(format!("{host}:{port}"), Credentials::default());
            Arc::new(login.with_source(Some(source)))
        });

        let clients =
            Self::PerRuntime(Builder { cluster: Arc::new(cluster), login }, Link::default());
        Ok((clients, default_namespace, Some(format!("{host}:{port}{}", url.path()))))
    }

    pub(crate) fn is_plugin_running(&self) -> bool {
        matches!(self, Self::PerRuntime(builder, _) if builder.cluster.plugin.is_running())
    }

    pub(crate) fn has_proxy(&self) -> bool {
        matches!(self, Self::PerRuntime(builder, _) if builder.cluster.config().proxy_url.is_some())
    }

    /// Sends a request. If it fails or goes unanswered, a later one gets a new client, and with it
    /// new connections and the kubeconfig's current contents.
    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Body>> {
        let (builder, link) = match self {
            Self::Application(client) => return send(client, request).await,
            Self::PerRuntime(builder, link) => (builder, link),
        };

        // If the replacement takes too long to open, use the previous client.
        let open = |suspect: Option<&_>| builder.clone().open(suspect.is_some());
        let previous = async {
            sleep(REPLACEMENT_WAIT).await;
            link.latest()
        };
        let connection = tokio::select! {
            biased;
            opened = link.get(open) => {
                opened.map_err(|error| error.with_effect(Effect::NotApplied))?
            }
            Some(previous) = previous => previous,
        };

        let response = connection.send(builder, request).await;
        response.inspect_err(|_| connection.retire())
    }
}

async fn send(client: &Client, request: Request<Body>) -> Result<Response<Body>> {
    let response = client.send(request).await.map_err(error::transport)?;
    match response.status() {
        code @ StatusCode::UNAUTHORIZED => Err(error::response(code, &[], "", "")),
        _ => Ok(response),
    }
}

impl Builder {
    /// Builds a client. It connects lazily, so a probe or a login also has to get a response.
    async fn open(self, is_probe: bool) -> Result<Connection> {
        let cluster = Arc::clone(&self.cluster);
        spawn_blocking(move || cluster.reload()).await.map_err(interrupted)?;
        match &self.login {
            Some(login) => {
                let needs_response = true;
                login.open(|secrets| self.build(Some(secrets), needs_response)).await
            }
            None => self.build(None, is_probe).await,
        }
    }

    async fn build(&self, secrets: Option<Secrets>, needs_response: bool) -> Result<Connection> {
        let cluster = Arc::clone(&self.cluster);
        let issued = self.cluster.issued().await?;
        let token = secrets.clone();
        let identity = issued.clone();
        let build =
            move || cluster.client(token.as_ref().and_then(Secrets::password), identity.as_deref());
        let (client, token_file) = spawn_blocking(build).await.map_err(interrupted)??;

        if needs_response && let Ok(request) = Request::get("/version").body(Body::empty()) {
            let response = timeout(Silence::LONGEST_RESPONSE, send(&client, request)).await;
            let silent = |_| {
                let error = Error::new(ErrorKind::Unavailable, "the API server did not respond");
                error.with_effect(Effect::NotApplied)
            };
            match response.map_err(silent)? {
                // A probe has no token, and any response will do.
                Err(error) if secrets.is_some() || !error.is_denied() => return Err(error),
                _ => {}
            }
        }

        Ok(Connection {
            client,
            secrets,
            issued,
            token_file,
            silence: Silence::default(),
            has_failed: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
        })
    }
}

impl Connection {
    async fn send(&self, builder: &Builder, mut request: Request<Body>) -> Result<Response<Body>> {
        let issued = builder.cluster.issued().await?;
        let [old, new] =
            [&self.issued, &issued].map(|one| one.as_ref().map(|one| &one.certificate));
        if old != new {
            self.retire();
        }
        let token = issued.as_ref().and_then(|issued| issued.token.clone());
        if let Some(token) = token.or_else(|| self.token_file.as_deref().map(TokenFile::header)) {
            request.headers_mut().insert(header::AUTHORIZATION, token);
        }
        let waiting = self.silence.begin();
        let response = send(&self.client, request).await;
        if response.is_ok() {
            waiting.answered();
        }

        // After two failures in a row, another connection may lead to a server that works.
        let has_failed = response.as_ref().is_ok_and(|one| one.status().is_server_error());
        if self.has_failed.swap(has_failed, Ordering::Relaxed) && has_failed {
            self.retire();
        }

        let is_rejected =
            old == new && response.as_ref().is_err_and(|error| !error.is_unavailable());
        if let Some(issued) = issued.as_ref().filter(|_| is_rejected) {
            builder.cluster.plugin.reject(issued);
        }
        let is_denied = response.as_ref().is_ok_and(|one| one.status() == StatusCode::FORBIDDEN);
        if is_denied
            && let Some(login) = &builder.login
            && let Some(used) = &self.secrets
        {
            let denied = error::response(StatusCode::FORBIDDEN, &[], "", "");
            let error = login.after_denial(used, denied).await;
            if error.is_disconnected() {
                return Err(error);
            }
        }
        response
    }
}

impl Linked for Connection {
    fn health(&self) -> Health {
        self.silence.health()
    }

    fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }
}

fn interrupted(cause: JoinError) -> Error {
    Error::new(ErrorKind::Unavailable, "failed to set up the Kubernetes client").with_source(cause)
}
