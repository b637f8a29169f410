//! Wraps a TLS connector, to see a handshake begin and to end its session properly.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::unconstrained;
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};

#[derive(Clone)]
pub(super) struct Connector<'a, T> {
    inner: T,
    has_begun: Option<&'a AtomicBool>,
}

impl<'a, T: Clone> Connector<'a, T> {
    /// `has_begun` is set when the server agrees to TLS, which the driver does not report.
    pub(super) fn new(inner: &T, has_begun: Option<&'a AtomicBool>) -> Self {
        Self { inner: inner.clone(), has_begun }
    }
}

impl<'a, T: MakeTlsConnect<Socket>> MakeTlsConnect<Socket> for Connector<'a, T> {
    type Stream = Stream<T::Stream>;
    type TlsConnect = Connector<'a, T::TlsConnect>;
    type Error = T::Error;

    fn make_tls_connect(&mut self, domain: &str) -> Result<Self::TlsConnect, T::Error> {
        Ok(Connector { inner: self.inner.make_tls_connect(domain)?, has_begun: self.has_begun })
    }
}

impl<T: TlsConnect<Socket>> TlsConnect<Socket> for Connector<'_, T> {
    type Stream = Stream<T::Stream>;
    type Error = T::Error;
    type Future = Handshake<T>;

    fn connect(self, socket: Socket) -> Handshake<T> {
        if let Some(has_begun) = self.has_begun {
            has_begun.store(true, Ordering::Relaxed);
        }
        Handshake(Box::pin(self.inner.connect(socket)))
    }
}

pub(super) struct Handshake<T: TlsConnect<Socket>>(Pin<Box<T::Future>>);

impl<T: TlsConnect<Socket>> Future for Handshake<T> {
    type Output = Result<Stream<T::Stream>, T::Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context).map_ok(Stream)
    }
}

/// A TLS stream that sends `close_notify` when it is dropped.
///
/// The driver does so only if it is polled after its client has gone, and not when a pool aborts
/// its task or a runtime shuts down. The server would then log "Connection reset by peer".
pub(super) struct Stream<S: AsyncWrite + Unpin>(S);

impl<S: AsyncWrite + Unpin> Drop for Stream<S> {
    fn drop(&mut self) {
        // One poll is enough unless the socket's buffer is full.
        let closing = poll_fn(|context| Pin::new(&mut self.0).poll_shutdown(context));
        let _ = pin!(unconstrained(closing)).poll(&mut Context::from_waker(Waker::noop()));
    }
}

impl<S: TlsStream + Unpin> TlsStream for Stream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.0.channel_binding()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
