//! Notes whether a server has agreed to TLS, which the driver does not report.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::Socket;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};

/// A TLS connector that sets `has_begun` when it starts a handshake.
#[derive(Clone)]
pub(super) struct Observed<'a, T> {
    pub(super) inner: T,
    pub(super) has_begun: &'a AtomicBool,
}

impl<'a, T: MakeTlsConnect<Socket>> MakeTlsConnect<Socket> for Observed<'a, T> {
    type Stream = T::Stream;
    type TlsConnect = Observed<'a, T::TlsConnect>;
    type Error = T::Error;

    fn make_tls_connect(&mut self, domain: &str) -> Result<Self::TlsConnect, T::Error> {
        Ok(Observed { inner: self.inner.make_tls_connect(domain)?, has_begun: self.has_begun })
    }
}

impl<T: TlsConnect<Socket>> TlsConnect<Socket> for Observed<'_, T> {
    type Stream = T::Stream;
    type Error = T::Error;
    type Future = T::Future;

    fn connect(self, stream: Socket) -> T::Future {
        self.has_begun.store(true, Ordering::Relaxed);
        self.inner.connect(stream)
    }
}
