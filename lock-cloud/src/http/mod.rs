//! The HTTP client.
//!
//! The clouds' libraries bring clients of their own. Those are tied to one runtime and to one
//! crypto provider, and some follow redirects. This one has a pool for each runtime, never sends a
//! request twice, and reports whether a failed request may have arrived.

mod connector;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy::connect::{Connected, capture_connection};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use lock_core::__transport::{Health, Link, Linked, Silence};
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::time::timeout;

use self::connector::Connector;
use crate::logins;

/// An idle connection is closed after this long, well before a NAT gateway would forget it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);

/// The largest response. The stores' pages of a listing are much smaller.
const MAX_BODY: usize = 16 << 20;

/// An HTTP/1.1 client. Clones share its connections.
#[derive(Clone, Debug)]
pub struct Http {
    connector: Connector,
    link: Arc<Link<Pool>>,
}

/// What to do with a response whose headers have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// Read its body. The connection is used again unless the status is 5xx.
    Read,
    /// Read its body, and do not use the connection again.
    ReadAndClose,
    /// Close the connection, and return an empty body.
    Skip,
}

/// The connections of one runtime.
struct Pool {
    client: Client<Connector, Full<Bytes>>,
    silence: Silence,
    is_retired: AtomicBool,
}

impl Http {
    /// Creates a client that trusts the certificates in `ca`, or else the system's.
    ///
    /// HTTPS requests go through the proxy in `HTTPS_PROXY`, unless `NO_PROXY` lists their host.
    /// Plain requests never do, so neither do those to a credential service on this host.
    ///
    /// # Errors
    ///
    /// Fails if `ca` has no usable certificate.
    pub fn new(ca: Option<&Path>, connect_timeout: Duration) -> Result<Self> {
        Ok(Self { connector: Connector::new(ca, connect_timeout)?, link: Arc::default() })
    }

    /// Sends a request, and reads the whole response.
    ///
    /// # Errors
    ///
    /// The effect is `NotApplied` only if no connection could be opened.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        self.send_with(request, |_| Handling::Read).await
    }

    /// Like [`send`](Self::send), but lets the caller look at the response's headers first.
    pub async fn send_with(
        &self,
        request: Request<Bytes>,
        handling: impl FnOnce(&Parts) -> Handling,
    ) -> Result<Response<Bytes>> {
        logins::screen(request.uri().clone(), self.send_in_pool(request, handling)).await
    }

    async fn send_in_pool(
        &self,
        request: Request<Bytes>,
        handling: impl FnOnce(&Parts) -> Handling,
    ) -> Result<Response<Bytes>> {
        let open = |suspect: Option<&Pool>| {
            Pool::open(self.connector.clone(), suspect.map(|_| request.uri().clone()))
        };
        let pool = self.link.get(open).await?;
        pool.silence.notice_closure().await;
        let waiting = pool.silence.begin();
        // Whatever has ended one connection has probably ended the idle ones too.
        let response = pool.send(request, handling).await.inspect_err(|_| pool.retire())?;
        waiting.answered();
        Ok(response)
    }
}

impl Pool {
    /// Creates a pool. It connects lazily, so one that may replace another first has to get a
    /// response from the server at `probe`.
    async fn open(connector: Connector, probe: Option<Uri>) -> Result<Self> {
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(connector);
        let pool = Self { client, silence: Silence::default(), is_retired: AtomicBool::new(false) };
        if let Some(request) = probe.and_then(request_for_root) {
            let sending = pool.send(request, |_| Handling::Read);
            let response = timeout(Silence::LONGEST_RESPONSE, sending).await;
            let silent = |_| Error::new(ErrorKind::Unavailable, "the server did not respond");
            let response = response.map_err(silent).and_then(|response| response);
            response.map_err(|error| error.with_effect(Effect::NotApplied))?;
        }
        Ok(pool)
    }

    async fn send(
        &self,
        mut request: Request<Bytes>,
        handling: impl FnOnce(&Parts) -> Handling,
    ) -> Result<Response<Bytes>> {
        let connection = capture_connection(&mut request);
        let response = self.client.request(request.map(Full::new)).await.map_err(translate)?;
        let (parts, body) = response.into_parts();

        match handling(&parts) {
            // Another connection may lead to a server that works.
            Handling::Read if !parts.status.is_server_error() => {}
            Handling::Read | Handling::ReadAndClose => {
                connection.connection_metadata().iter().for_each(Connected::poison);
            }
            Handling::Skip => return Ok(Response::from_parts(parts, Bytes::new())),
        }

        let body = Limited::new(body, MAX_BODY).collect().await;
        let body = body.map_err(|cause| closed().with_source(cause))?;
        Ok(Response::from_parts(parts, body.to_bytes()))
    }
}

/// Returns an unsigned request that changes nothing. Any response to it will do.
fn request_for_root(uri: Uri) -> Option<Request<Bytes>> {
    let root = format!("{}://{}/", uri.scheme()?, uri.authority()?);
    Request::get(root).body(Bytes::new()).ok()
}

fn translate(error: legacy::Error) -> Error {
    let cause = std::error::Error::source(&error);
    if let Some(ours) = cause.and_then(|cause| cause.downcast_ref::<Error>()) {
        return ours.clone();
    }
    let hyper = cause.and_then(|cause| cause.downcast_ref::<hyper::Error>());
    match hyper.is_some_and(hyper::Error::is_parse) {
        true => closed_because("the response is not HTTP; check the endpoint and its scheme"),
        false => closed(),
    }
    .with_source(error)
}

fn closed() -> Error {
    closed_because("the connection was closed before the response was complete")
}

fn closed_because(message: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::Unknown).with_disconnected(true)
}

impl Linked for Pool {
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
