//! gRPC calls on one HTTP/2 connection. Nothing here reconnects or resends.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Uri};
use lock_core::__private::locked;
use lock_core::__transport::{Health, Linked, Silence};
use lock_core::backend::Effect;
use lock_core::connection::{Secrets, wrong_protocol};
use lock_core::{CancellationToken, Error, ErrorKind, Result};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::AbortHandle;

use super::error::{Status, broken};
use super::proto::{MemberList, MemberStatus, Request};

/// A message is preceded by a compression flag and its length.
const FRAME_HEADER: usize = 5;
const MAX_MESSAGE: usize = 64 << 20;
const WINDOW: u32 = 4 << 20;

/// A member whose reads take this long is compared with the others, at most every `COMPARE_EVERY`.
/// Writes are not compared, because a slow disk can delay them on all members.
const SLOW_READ: Duration = Duration::from_millis(400);
const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// What happens to a call's request stream once its requests have been sent.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum RequestStream {
    Close,
    /// It stays open until the responses are dropped.
    KeepOpen,
}

/// A connection to one member, which closes when it is dropped.
pub(crate) struct Connection {
    requests: SendRequest<Bytes>,
    origin: (Scheme, Authority),
    pub(super) token: Option<HeaderValue>,
    /// What the connection logged in with.
    pub(super) secrets: Option<Secrets>,
    /// Cancelled once the connection must not be used for new requests.
    pub(super) retired: CancellationToken,
    /// The silence of each method. A member whose disk hangs still answers keep-alives, so one
    /// method says nothing about another.
    silences: Mutex<HashMap<&'static str, Arc<Silence>>>,
    /// When the connection last became suspect because a read was slow, and for how long.
    slow_read: Mutex<Option<(Instant, Duration)>>,
    /// The number of watches that are open.
    pub(super) watches: AtomicUsize,
    driver: AbortHandle,
}

impl Connection {
    pub(super) async fn handshake(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        origin: (Scheme, Authority),
    ) -> Result<Self> {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
        // Late responses to cancelled requests count as errors, and must not end the connection.
        builder.enable_push(false).max_local_error_reset_streams(None);
        let (requests, connection) = builder.handshake(stream).await.map_err(broken)?;

        let retired = CancellationToken::new();
        // The guard also fires if the runtime shuts down.
        let guard = retired.clone().drop_guard();
        let driver = tokio::spawn(async move {
            let _guard = guard;
            if let Err(error) = connection.await {
                tracing::debug!(%error, "a connection to etcd ended");
            }
        });

        Ok(Self {
            requests,
            origin,
            token: None,
            secrets: None,
            retired,
            silences: Mutex::default(),
            slow_read: Mutex::default(),
            watches: AtomicUsize::new(0),
            driver: driver.abort_handle(),
        })
    }

    pub(super) fn authority(&self) -> &Authority {
        &self.origin.1
    }

    /// Returns how many concurrent calls the server allows.
    pub(super) fn max_calls(&self) -> usize {
        self.requests.current_max_send_streams()
    }

    pub(crate) async fn call<R: Request>(&self, request: &R) -> Result<R::Response> {
        only(self.call_each(std::slice::from_ref(request)).await?)
    }

    /// Sends requests on one stream, and returns all of its responses.
    pub(super) async fn call_each<R: Request>(&self, requests: &[R]) -> Result<Vec<R::Response>> {
        let began = Instant::now();
        let mut stream = self.open(requests, RequestStream::Close).await?;
        if requests.iter().all(Request::is_read) {
            self.record_read(began.elapsed());
        }
        let mut responses = Vec::new();
        while let Some(response) = stream.next().await? {
            responses.push(response);
        }
        Ok(responses)
    }

    /// Makes the connection suspect for half as long as a slow read took. It is then replaced if
    /// another member, which also has to reach a majority, logs the client in within that time.
    fn record_read(&self, took: Duration) {
        if took >= SLOW_READ {
            let mut last = locked(&self.slow_read);
            if last.is_none_or(|(at, _)| at.elapsed() >= COMPARE_EVERY) {
                *last = Some((Instant::now(), (took / 2).min(SLOW_READ)));
            }
        }
    }

    /// Starts a call, and returns once the response's headers have arrived.
    pub(super) async fn open<R: Request>(
        &self,
        requests: &[R],
        stream: RequestStream,
    ) -> Result<Responses> {
        let unsent = |cause| broken(cause).with_effect(Effect::NotApplied);
        let head = self.head(R::METHOD)?;
        let body = frames(requests)?;

        // These methods are called only once, so an abandoned call would look like permanent
        // silence. They get a tracker that is not kept.
        let is_one_off = [MemberList::METHOD, MemberStatus::METHOD].contains(&R::METHOD);
        let silence = match is_one_off {
            true => Arc::default(),
            false => Arc::clone(locked(&self.silences).entry(R::METHOD).or_default()),
        };
        silence.notice_closure().await;
        let waiting = silence.begin();

        let mut ready = self.requests.clone().ready().await.map_err(unsent)?;
        let end_of_stream = false;
        let (response, mut sender) = ready.send_request(head, end_of_stream).map_err(unsent)?;
        // If the server has already ended the stream, the response says why.
        let _ = sender.send_data(body, stream == RequestStream::Close);
        let (head, body) = response.await.map_err(broken)?.into_parts();
        waiting.answered();

        // The response may come from a proxy, or from a server that does not speak gRPC.
        check_status(&head.headers)?;
        if head.status.is_server_error() {
            return Err(broken(format!("a proxy responded with {}", head.status)));
        }
        let content_type = head.headers.get("content-type").map(HeaderValue::as_bytes);
        if !content_type.is_some_and(|name| name.starts_with(b"application/grpc")) {
            return Err(wrong_protocol("etcd v3").with_effect(Effect::Unknown));
        }
        Ok(Responses { body, buffer: BytesMut::new(), _sender: sender })
    }

    fn head(&self, method: &'static str) -> Result<http::Request<()>> {
        let (scheme, authority) = self.origin.clone();
        let uri = Uri::builder().scheme(scheme).authority(authority);
        let uri = uri.path_and_query(PathAndQuery::from_static(method)).build();

        let mut head = http::Request::new(());
        *head.method_mut() = http::Method::POST;
        *head.uri_mut() =
            uri.map_err(|error| Error::misconfigured("invalid endpoint").with_source(error))?;

        let headers = head.headers_mut();
        headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(http::header::TE, HeaderValue::from_static("trailers"));
        // A member that is cut off then fails requests and watches instead of letting them hang.
        headers.insert("hasleader", HeaderValue::from_static("true"));
        if let Some(token) = &self.token {
            headers.insert("token", token.clone());
        }

        Ok(head)
    }
}

impl Linked for Connection {
    fn health(&self) -> Health {
        let is_slow = locked(&self.slow_read).is_some_and(|(at, time)| at.elapsed() < time);
        let least = if is_slow { Health::Suspect } else { Health::Responsive };
        locked(&self.silences).values().map(|one| one.health()).fold(least, Health::max)
    }

    fn is_retired(&self) -> bool {
        self.retired.is_cancelled()
    }

    fn retire(&self) {
        self.retired.cancel();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// The response stream of a call. Dropping it cancels the call.
pub(super) struct Responses {
    body: RecvStream,
    buffer: BytesMut,
    _sender: SendStream<Bytes>,
}

impl Responses {
    /// Returns the next message, or `None` at the end of a successful call. This is cancel safe.
    pub(super) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>> {
        loop {
            if let Some(message) = self.take_frame()? {
                return M::decode(message).map(Some).map_err(|error| garbled().with_source(error));
            }
            let Some(chunk) = self.body.data().await else { break };
            let chunk = chunk.map_err(broken)?;
            self.body.flow_control().release_capacity(chunk.len()).map_err(broken)?;
            self.buffer.extend_from_slice(&chunk);
        }
        check_status(&self.body.trailers().await.map_err(broken)?.unwrap_or_default())?;
        if self.buffer.is_empty() { Ok(None) } else { Err(garbled()) }
    }

    fn take_frame(&mut self) -> Result<Option<Bytes>> {
        let Some(mut length) = self.buffer.get(1..FRAME_HEADER) else { return Ok(None) };
        let length = length.get_u32() as usize;
        if length > MAX_MESSAGE {
            let message = "etcd's response exceeds 64 MiB; use a `prefix` that has no other data";
            return Err(Error::misconfigured(message).with_effect(Effect::Unknown));
        }
        let end = FRAME_HEADER + length;
        let is_whole = self.buffer.len() >= end;
        Ok(is_whole.then(|| self.buffer.split_to(end).freeze().slice(FRAME_HEADER..)))
    }
}

/// Returns the response to a single request.
pub(super) fn only<M>(responses: Vec<M>) -> Result<M> {
    responses.into_iter().next().ok_or_else(garbled)
}

fn frames(messages: &[impl Message]) -> Result<Bytes> {
    let mut body = Vec::new();
    for message in messages.iter().map(Message::encode_to_vec) {
        let too_large = |_| Error::new(ErrorKind::Invalid, "the request is too large for gRPC");
        body.put_u8(0);
        body.put_u32(message.len().try_into().map_err(too_large)?);
        body.extend_from_slice(&message);
    }
    Ok(body.into())
}

/// Checks the trailers of a call, or its headers if it failed before the first response.
fn check_status(headers: &HeaderMap) -> Result<()> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status").and_then(|code| code.parse().ok()) {
        None | Some(0) => Ok(()),
        Some(code) => {
            Err(Status { code, message: text("grpc-message").unwrap_or_default().into() }.into())
        }
    }
}

fn garbled() -> Error {
    Error::new(ErrorKind::Unavailable, "etcd's response is incomplete or malformed")
}
