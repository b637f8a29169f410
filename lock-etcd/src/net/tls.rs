//! TLS for connections to etcd.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use lock_core::__tls as tls;
use lock_core::connection::{Certificates, no_crypto_provider};
use lock_core::{Error, Result};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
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
    let roots = tls::roots(files)?;
    let builder = tls::builder(tls::provider().ok_or_else(no_crypto_provider)?)?;
    tls::identify(builder.with_root_certificates(roots), files)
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
