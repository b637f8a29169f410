//! Opens connections: TCP, a proxy's tunnel, and TLS.

use std::error::Error as StdError;
use std::fmt;
use std::future::poll_fn;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use http::uri::Scheme;
use hyper_rustls::MaybeHttpsStream;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use lock_core::__tls as tls;
use lock_core::__transport::delayed_by;
use lock_core::backend::Effect;
use lock_core::connection::{TlsFiles, explain, timed_out};
use lock_core::{Error, ErrorKind, Result};
use rustls::RootCertStore;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;
use tower_service::Service;

use crate::settings::is_connecting;

type Tcp = TokioIo<TcpStream>;

#[derive(Clone)]
pub(super) struct Connector(Arc<Settings>);

struct Settings {
    /// The certificates to trust instead of the system's.
    roots: Option<RootCertStore>,
    /// Set by the first HTTPS connection, because loading the system's certificates takes a while.
    tls: OnceLock<TlsConnector>,
    proxies: Matcher,
    timeout: Duration,
}

impl Connector {
    pub(super) fn new(ca: Option<&Path>, timeout: Duration) -> Result<Self> {
        let roots = ca.map(read_roots).transpose()?;
        let proxies = Matcher::from_env();
        Ok(Self(Arc::new(Settings { roots, tls: OnceLock::new(), proxies, timeout })))
    }
}

fn read_roots(ca: &Path) -> Result<RootCertStore> {
    let mut files = TlsFiles::default();
    files.ca = Some(ca.to_owned());
    tls::roots(&files.read()?)
}

impl Settings {
    async fn connect(&self, uri: Uri) -> Result<MaybeHttpsStream<Tcp>> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        if uri.scheme() != Some(&Scheme::HTTPS) {
            return Ok(MaybeHttpsStream::Http(tcp.call(uri).await.map_err(failed)?));
        }

        let tls = self.tls()?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host)
            .map_err(|_| Error::misconfigured("the endpoint's host name is invalid"))?;

        let stream = self.connect_or_tunnel(tcp, uri).await?;
        Ok(tls.connect(name, TokioIo::new(stream)).await.map_err(failed)?.into())
    }

    /// Opens the stream for an HTTPS connection, through the proxy if one applies to `uri`.
    async fn connect_or_tunnel(&self, mut tcp: HttpConnector, uri: Uri) -> Result<Tcp> {
        match self.proxies.intercept(&uri) {
            None => tcp.call(uri).await.map_err(failed),
            Some(proxy) if proxy.uri().scheme() == Some(&Scheme::HTTP) => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
                if let Some(login) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(login.clone());
                }
                let opening = delayed_by("the proxy in `HTTPS_PROXY`", tunnel.call(uri));
                opening.await.map_err(|cause| {
                    let message = "failed to connect through the proxy in `HTTPS_PROXY`";
                    Error::new(ErrorKind::Unavailable, message).with_source(cause)
                })
            }
            Some(_) => {
                let message = "unsupported proxy; use an `http://` proxy, or set `NO_PROXY`";
                Err(Error::misconfigured(message))
            }
        }
    }

    fn tls(&self) -> Result<&TlsConnector> {
        if let Some(tls) = self.tls.get() {
            return Ok(tls);
        }
        let provider = tls::provider().ok_or_else(|| {
            Error::misconfigured(
                "HTTPS needs the `tls` feature, or a rustls crypto provider that the application \
                 has installed",
            )
        })?;

        let roots = self.roots.clone().unwrap_or_else(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(tls::system_roots());
            roots
        });
        if roots.is_empty() {
            return Err(tls::no_roots());
        }

        let config = tls::builder(provider)?.with_root_certificates(roots).with_no_client_auth();
        Ok(self.tls.get_or_init(|| Arc::new(config).into()))
    }
}

fn failed(cause: impl StdError + Send + Sync + 'static) -> Error {
    let other = || Error::new(ErrorKind::Unavailable, "failed to connect");
    explain(&cause).unwrap_or_else(other).with_source(cause)
}

impl Service<Uri> for Connector {
    type Response = MaybeHttpsStream<Tcp>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let settings = Arc::clone(&self.0);
        Box::pin(async move {
            let mut opening = pin!(settings.connect(uri));
            let mut limit = pin!(sleep(settings.timeout));
            poll_fn(|cx| match opening.as_mut().poll(cx) {
                // A provider that is connecting has a timer of the same length, which can say what
                // it waited for. Each poll asks again, since hyper may move this to another task.
                Poll::Pending if is_connecting() => Poll::Pending,
                Poll::Pending => limit.as_mut().poll(cx).map(|()| Err(timed_out())),
                ready => ready.map_err(|error| error.with_effect(Effect::NotApplied)),
            })
            .await
        })
    }
}

impl fmt::Debug for Connector {
    /// Omits the proxies, which may have passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::time::Instant;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(8);

    /// Opens a connection through a proxy that accepts it and never responds.
    #[allow(deprecated, reason = "rustls prefers aws-lc, but our `tls` feature uses ring")]
    async fn connect_through_silent_proxy() -> Result<()> {
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxies = Matcher::builder().https(format!("http://{}", proxy.local_addr().unwrap()));
        let config = tls::builder(Arc::new(rustls::crypto::ring::default_provider()))?;
        let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let tls = OnceLock::from(TlsConnector::from(Arc::new(config)));

        let settings =
            Settings { roots: None, tls, proxies: proxies.build_strict().unwrap(), timeout: LIMIT };
        Connector(Arc::new(settings)).call(Uri::from_static("https://localhost")).await.map(drop)
    }

    /// In simulated time, a second timer of the same length would expire in the same instant.
    #[tokio::test(start_paused = true)]
    async fn timeout_while_connecting_names_the_proxy() {
        let settings = crate::Settings { connect_timeout: LIMIT, ..Default::default() };
        let error = settings.connecting(connect_through_silent_proxy()).await.unwrap_err();
        assert!(error.to_string().contains("for the proxy in `HTTPS_PROXY`"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn later_connection_has_its_own_timeout() {
        let start = Instant::now();
        let error = connect_through_silent_proxy().await.unwrap_err();
        assert!(error.to_string().starts_with("timed out connecting"), "{error}");
        assert_eq!(start.elapsed(), LIMIT);
    }
}
