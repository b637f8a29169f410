//! The clients that carry the requests: the application's, or one of ours for each runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use lock_core::__private::{Health, Link, Linked, Silence};
use lock_core::backend::Effect;
use lock_core::connection::timed_out;
use lock_core::{Error, ErrorKind, Result};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::config::KubernetesConfig;
use crate::credentials::Cluster;
use crate::error;

/// How long a request waits for a replacement client before it uses the old one. Building one takes
/// seconds if it runs a credential plugin.
const REPLACEMENT_WAIT: Duration = Duration::from_millis(500);

pub(crate) enum Clients {
    Application(Client),
    /// A client runs on the runtime that built it, so each runtime gets its own.
    PerRuntime(Arc<Cluster>, Link<Connection>),
}

/// One of our clients, with the connections in its pool.
pub(crate) struct Connection {
    client: Client,
    silence: Silence,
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
        let (host, port) = (url.host().unwrap_or_default(), url.port_u16().unwrap_or(443));
        let address = Some(format!("{host}:{port}{}", url.path()));
        Ok((Self::PerRuntime(Arc::new(cluster), Link::default()), default_namespace, address))
    }

    /// Sends a request. If it fails or goes unanswered, a later one gets a new client, and with it
    /// new connections and credentials.
    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Body>> {
        let (cluster, link) = match self {
            Self::Application(client) => return send(client, request).await,
            Self::PerRuntime(cluster, link) => (cluster, link),
        };
        let open = |suspect: Option<&_>| Connection::open(Arc::clone(cluster), suspect.is_some());
        let previous = async {
            sleep(REPLACEMENT_WAIT).await;
            link.latest()
        };
        let connection = tokio::select! {
            biased;
            opened = link.get(open) => opened.map_err(|error| error.with_effect(Effect::NotApplied))?,
            Some(previous) = previous => previous,
        };
        let waiting = connection.silence.begin();
        let response = send(&connection.client, request).await;
        match &response {
            Ok(_) => waiting.answered(),
            Err(_) => connection.retire(),
        }
        response
    }
}

async fn send(client: &Client, request: Request<Body>) -> Result<Response<Body>> {
    let response = client.send(request).await.map_err(error::transport)?;
    match response.status() {
        code @ StatusCode::UNAUTHORIZED => Err(error::response(code, &[], "", "")),
        _ => Ok(response),
    }
}

impl Connection {
    /// Builds a client. It connects lazily, so a probe also has to get a response.
    async fn open(cluster: Arc<Cluster>, is_probe: bool) -> Result<Self> {
        let client = spawn_blocking(move || cluster.client()).await.map_err(interrupted)??;
        if is_probe && let Ok(request) = Request::get("/version").body(Body::empty()) {
            // Any response will do, even a denial.
            let response = timeout(Silence::LONGEST_RESPONSE, client.send(request)).await;
            response.map_err(|_| timed_out())?.map_err(error::transport)?;
        }
        Ok(Self { client, silence: Silence::default(), is_retired: AtomicBool::new(false) })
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
