//! Carries the library's requests, and reports each response to the caller that is waiting for it.
//!
//! The library classifies errors by their status alone, and hides the headers. So it only builds
//! and signs requests and parses listings, and the caller reads the response itself.

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_LENGTH};
use http::response::Parts;
use http::{Extensions, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use lock_cloud::{Handling, Http};
use lock_core::__private::locked;
use lock_core::Result;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use tokio::time::Instant;

#[derive(Clone, Debug)]
pub(crate) struct Transport(pub(crate) Http);

/// Travels with one request, in its extensions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slot {
    /// A header that an object must have to be downloaded.
    marker: Option<&'static str>,
    /// Whether the server may close the connection after a failed condition without saying so, as
    /// MinIO does.
    distrusts_connection: bool,
    exchange: Arc<Mutex<Option<Exchange>>>,
}

/// A request that was sent, and what became of it.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) sent: Instant,
    pub(crate) sent_at: SystemTime,
    pub(crate) response: Result<Response<Bytes>>,
}

impl Slot {
    pub(crate) fn new(marker: Option<&'static str>, distrusts_connection: bool) -> Self {
        Self { marker, distrusts_connection, exchange: Arc::default() }
    }

    pub(crate) fn extensions(&self) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(self.clone());
        extensions
    }

    /// Returns `None` if no request was sent.
    pub(crate) fn take(self) -> Option<Exchange> {
        locked(&self.exchange).take()
    }

    fn handling(&self, response: &Parts) -> Handling {
        match (response.status, self.marker) {
            (StatusCode::OK, Some(marker)) if !is_ours(&response.headers, marker) => Handling::Skip,
            (StatusCode::PRECONDITION_FAILED, _) if self.distrusts_connection => {
                Handling::ReadAndClose
            }
            _ => Handling::Read,
        }
    }
}

/// Returns whether the headers of an object show that it can be one of our records.
pub(crate) fn is_ours(headers: &http::HeaderMap, marker: &str) -> bool {
    let length = headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse::<usize>().ok());
    headers.contains_key(marker) && length.is_none_or(|it| it <= lock_cloud::limits().record())
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut parts, body) = request.into_parts();
        let slot = parts.extensions.remove::<Slot>().unwrap_or_default();

        // Compression can weaken an ETag. Neither header is signed unless the library has set it.
        parts.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if parts.method == Method::GET {
            parts.headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        let request = Request::from_parts(parts, body.collect().await?.to_bytes());

        let sent = Instant::now();
        let sent_at = SystemTime::now();
        let response = self.0.send_with(request, |response| slot.handling(response)).await;
        *locked(&slot.exchange) = Some(Exchange { sent, sent_at, response: response.clone() });

        match response {
            Ok(response) => Ok(response.map(Into::into)),
            // Only logins are retried, and those can be repeated whatever their effect.
            Err(error) => Err(HttpError::new(HttpErrorKind::Request, error)),
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
