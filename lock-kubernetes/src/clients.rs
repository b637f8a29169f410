//! The clients that carry the requests: the application's, or one of ours for each runtime.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::{self, Handle};
use tokio::sync::OnceCell;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{Instant, timeout};

use crate::config::KubernetesConfig;
use crate::credentials::Cluster;
use crate::error;

/// A request that is abandoned after this long may have been on a connection that went silent.
const SUSPICIOUS_WAIT: Duration = Duration::from_millis(500);

/// How long a request waits for a replacement client before it uses the old one. Building one takes
/// seconds if it runs a credential plugin.
const REPLACEMENT_WAIT: Duration = Duration::from_millis(500);

/// Nothing reports the end of a runtime, so the oldest client is dropped beyond this number.
const MAX_RUNTIMES: usize = 256;

pub(crate) enum Clients {
    Application(Client),
    /// A client runs on the runtime that built it, so each runtime gets its own.
    PerRuntime(Arc<Cluster>, Slots),
}

#[derive(Default)]
pub(crate) struct Slots(Mutex<Vec<Arc<Slot>>>);

struct Slot {
    runtime: runtime::Id,
    client: OnceCell<Client>,
    /// The client that this one replaces, until it has been built.
    previous: Mutex<Option<Client>>,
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
        Ok((Self::PerRuntime(Arc::new(cluster), Slots::default()), default_namespace, address))
    }

    /// Sends a request. If it fails or hangs, a later one gets a new client, and with it new
    /// connections and credentials.
    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Body>> {
        let (cluster, slots) = match self {
            Self::Application(client) => return send(client, request).await,
            Self::PerRuntime(cluster, slots) => (cluster, slots),
        };
        let slot = slots.current();
        let client =
            slot.client(cluster).await.map_err(|error| error.with_effect(Effect::NotApplied))?;
        let mut sending = Sending { slots, slot, began: Instant::now(), is_sound: None };
        let response = send(&client, request).await;
        sending.is_sound = Some(response.is_ok());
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
        let (mut slots, runtime) = (lock(&self.0), Handle::current().id());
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
        Arc::new(Self { runtime, client: OnceCell::new(), previous: Mutex::new(previous) })
    }

    async fn client(self: &Arc<Self>, cluster: &Arc<Cluster>) -> Result<Client> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let (slot, cluster, previous) =
            (Arc::clone(self), Arc::clone(cluster), lock(&self.previous).clone());
        // In a task, so that a request's timeout does not discard the work.
        let building = tokio::spawn(async move {
            let build =
                async || spawn_blocking(move || cluster.client()).await.map_err(interrupted)?;
            let client = slot.client.get_or_try_init(build).await?.clone();
            *lock(&slot.previous) = None;
            Ok(client)
        });
        match previous {
            Some(previous) => timeout(REPLACEMENT_WAIT, building).await.unwrap_or(Ok(Ok(previous))),
            None => building.await,
        }
        .map_err(interrupted)?
    }
}

/// A request in flight, which has its client replaced unless it ends well.
struct Sending<'a> {
    slots: &'a Slots,
    slot: Arc<Slot>,
    began: Instant,
    is_sound: Option<bool>,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        if !self.is_sound.unwrap_or_else(|| self.began.elapsed() < SUSPICIOUS_WAIT)
            && let Some(client) = self.slot.client.get()
            && let Some(slot) =
                lock(&self.slots.0).iter_mut().find(|one| Arc::ptr_eq(one, &self.slot))
        {
            *slot = Slot::new(slot.runtime, Some(client.clone()));
        }
    }
}

fn interrupted(cause: JoinError) -> Error {
    Error::new(ErrorKind::Unavailable, "failed to set up the Kubernetes client").with_source(cause)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
