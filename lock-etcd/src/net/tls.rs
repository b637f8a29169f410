//! TLS for connections to etcd.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use lock_core::connection::{Certificates, no_crypto_provider};
use lock_core::{Error, Result};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Returns the connector for the current contents of the certificate files.
pub(super) fn connector(files: &Certificates) -> Result<TlsConnector> {
    files.connector(|files| {
        let mut config = config(files)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(TlsConnector::from(Arc::new(config)))
    })
}

pub(super) fn server_name(host: &str) -> Result<ServerName<'static>> {
    ServerName::try_from(host.to_owned()).map_err(|error| {
        Error::misconfigured("TLS needs a DNS name or an IP address as the host").with_source(error)
    })
}

fn config(files: &Certificates) -> Result<ClientConfig> {
    let provider = CryptoProvider::get_default().cloned();
    #[cfg(feature = "tls")]
    #[allow(deprecated, reason = "rustls prefers aws-lc, which `tls-no-provider` allows")]
    let provider = provider.or_else(|| Some(rustls::crypto::ring::default_provider().into()));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match files.ca() {
        Some(pem) => certificates("ca", pem)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    if roots.is_empty() {
        let message = "found no root certificate to verify the server with; set `ca` to a PEM file";
        return Err(Error::misconfigured(message));
    }
    let builder = ClientConfig::builder_with_provider(provider.ok_or_else(no_crypto_provider)?)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::misconfigured("unusable crypto provider").with_source(error))?
        .with_root_certificates(roots);
    let Some((chain, key)) = files.client() else { return Ok(builder.with_no_client_auth()) };
    // The parser's errors are dropped, because they can quote a line of the private key.
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|_| Error::misconfigured("`key` contains no unencrypted private key in PEM"))?;
    builder.with_client_auth_cert(certificates("cert", chain)?, key).map_err(|error| {
        let message = "`cert` must be an X.509 version 3 certificate that matches `key`";
        Error::misconfigured(message).with_source(error)
    })
}

fn certificates(option: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let all: Option<Vec<_>> = CertificateDer::pem_slice_iter(pem).map(Result::ok).collect();
    all.filter(|all| !all.is_empty())
        .ok_or_else(|| Error::misconfigured(format!("`{option}` contains no certificate in PEM")))
}

/// A socket that reports its closure only to readers.
///
/// In TLS 1.3, a server rejects a client certificate after the client has finished its handshake.
/// The first request could otherwise fail with "broken pipe" before the server's alert is read.
pub(super) struct Socket(pub(super) TcpStream);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        Pin::new(&mut self.0).poll_write(context, bytes).map(|written| match written {
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => Ok(bytes.len()),
            written => written,
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
