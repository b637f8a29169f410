//! The clients that carry the requests: the application's, or one of ours for each runtime.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use lock_core::__private::{Health, Probes, Silence, locked};
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::{self, Handle};
use tokio::sync::OnceCell;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout;

use crate::config::KubernetesConfig;
use crate::credentials::Cluster;
use crate::error;

/// How long a request waits for a replacement client before it uses the old one. Building one takes
/// seconds if it runs a credential plugin.
const REPLACEMENT_WAIT: Duration = Duration::from_millis(500);

/// Nothing reports the end of a runtime, so the oldest client is dropped beyond this number.
const MAX_RUNTIMES: usize = 256;

pub(crate) enum Clients {
    Application(Client),
    /// A client runs on the runtime that built it, so each runtime gets its own.
    PerRuntime(Arc<Cluster>, Arc<Slots>),
}

#[derive(Default)]
pub(crate) struct Slots(Mutex<Vec<Arc<Slot>>>);

struct Slot {
    runtime: runtime::Id,
    client: OnceCell<Client>,
    /// The client that this one replaces, until it has been built.
    previous: Mutex<Option<Client>>,
    silence: Silence,
    probes: Probes,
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
        Ok((Self::PerRuntime(Arc::new(cluster), Arc::default()), default_namespace, address))
    }

    /// Sends a request. If it fails or goes unanswered, a later one gets a new client, and with it
    /// new connections and credentials.
    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Body>> {
        let (cluster, slots) = match self {
            Self::Application(client) => return send(client, request).await,
            Self::PerRuntime(cluster, slots) => (cluster, slots),
        };
        let mut slot = slots.current();
        if slot.silence.health() != Health::Responsive {
            let probe = || Arc::clone(slots).probe(Arc::clone(&slot), Arc::clone(cluster));
            Box::pin(slot.probes.run(|| slot.silence.health(), probe)).await;
            slot = slots.current();
        }
        let client =
            slot.client(cluster).await.map_err(|error| error.with_effect(Effect::NotApplied))?;
        let waiting = slot.silence.begin();
        let response = send(&client, request).await;
        match &response {
            Ok(_) => waiting.answered(),
            Err(_) if slot.client.initialized() => slots.replace(&slot, None),
            Err(_) => {}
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

impl Slots {
    fn current(&self) -> Arc<Slot> {
        let (mut slots, runtime) = (locked(&self.0), Handle::current().id());
        if let Some(slot) = slots.iter().find(|slot| slot.runtime == runtime) {
            return Arc::clone(slot);
        }
        if slots.len() >= MAX_RUNTIMES {
            slots.remove(0);
        }
        let slot = Slot::new(runtime, None);
        slots.push(Arc::clone(&slot));
        slot
    }
}

impl Slot {
    fn new(runtime: runtime::Id, previous: Option<Client>) -> Arc<Self> {
        let (client, silence, probes) = Default::default();
        Arc::new(Self { runtime, client, previous: Mutex::new(previous), silence, probes })
    }

    async fn client(self: &Arc<Self>, cluster: &Arc<Cluster>) -> Result<Client> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let (slot, cluster, previous) =
            (Arc::clone(self), Arc::clone(cluster), locked(&self.previous).clone());
        // In a task, so that a request's timeout does not discard the work.
        let building = tokio::spawn(async move {
            let build =
                async || spawn_blocking(move || cluster.client()).await.map_err(interrupted)?;
            let client = slot.client.get_or_try_init(build).await?.clone();
            *locked(&slot.previous) = None;
            Ok(client)
        });
        match previous {
            Some(previous) => timeout(REPLACEMENT_WAIT, building).await.unwrap_or(Ok(Ok(previous))),
            None => building.await,
        }
        .map_err(interrupted)?
    }
}

impl Slots {
    /// Makes the next request use this client, or else build one.
    fn replace(&self, old: &Arc<Slot>, client: Option<Client>) {
        if let Some(slot) = locked(&self.0).iter_mut().find(|slot| Arc::ptr_eq(slot, old)) {
            *slot = Slot::new(old.runtime, old.client.get().cloned().filter(|_| client.is_none()));
            if let Some(client) = client {
                let _ = slot.client.set(client);
            }
        }
    }

    /// Replaces a suspect client if a new one gets a response first.
    async fn probe(self: Arc<Self>, slot: Arc<Slot>, cluster: Arc<Cluster>) -> bool {
        let Ok(Ok(client)) = spawn_blocking(move || cluster.client()).await else { return false };
        // Any response will do, even a denial.
        let Ok(request) = Request::get("/version").body(Body::empty()) else { return false };
        let response = timeout(Silence::LONGEST_RESPONSE, client.send(request)).await;
        let is_better =
            matches!(response, Ok(Ok(_))) && slot.silence.health() != Health::Responsive;
        if is_better {
            self.replace(&slot, Some(client));
        }
        is_better
    }
}

fn interrupted(cause: JoinError) -> Error {
    Error::new(ErrorKind::Unavailable, "failed to set up the Kubernetes client").with_source(cause)
}
