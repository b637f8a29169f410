//! A proxy that rejects some connections, as poolers and managed services do.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lock_harness::Proxy;
use lock_harness::proxy::Action;

const SSL_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";

/// A proxy that offers no TLS, and decides on each connection's startup message.
pub(crate) struct Doorman {
    pub(crate) port: u16,
    asked: Arc<AtomicBool>,
    _proxy: Proxy,
}

impl Doorman {
    /// Rejects every connection with this code and message.
    pub(crate) fn refuses_all(code: &str, message: &str) -> Self {
        let error = error_response(code, message);
        Self::start(None, move |_| Action::Reject(error.clone()))
    }

    /// Rejects connections with the parameter `options`, and forwards the others to a local port.
    pub(crate) fn refuses_options(server: u16, code: &str, message: &str) -> Self {
        let error = error_response(code, message);
        Self::start(Some(server), move |startup| {
            let has_options = startup.windows(9).any(|part| part == b"\0options\0");
            if has_options { Action::Reject(error.clone()) } else { Action::Forward }
        })
    }

    /// Accepts every login and then never responds, like a pooler without a free connection.
    pub(crate) fn lets_wait() -> Self {
        // `AuthenticationOk` and `ReadyForQuery`.
        Self::start(None, |_| Action::Reply(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I".to_vec()))
    }

    /// Returns whether a client has got past its startup message.
    pub(crate) fn is_asked(&self) -> bool {
        self.asked.load(Ordering::SeqCst)
    }

    fn start(
        server: Option<u16>,
        greet: impl Fn(&[u8]) -> Action + Clone + Send + 'static,
    ) -> Self {
        let asked = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&asked);
        let proxy = Proxy::with_filter(server, move |_| {
            let mut greet = Some(greet.clone());
            let asked = Arc::clone(&shared);
            move |_, bytes: &[u8]| {
                if bytes == SSL_REQUEST {
                    return Action::Reply(b"N".to_vec());
                }
                let Some(greet) = greet.take() else {
                    asked.store(true, Ordering::SeqCst);
                    return Action::Forward;
                };
                greet(bytes)
            }
        });
        Self { port: proxy.port, asked, _proxy: proxy }
    }
}

fn error_response(code: &str, message: &str) -> Vec<u8> {
    let fields = format!("SFATAL\0VFATAL\0C{code}\0M{message}\0\0");
    let length = u32::try_from(fields.len() + 4).unwrap().to_be_bytes();
    [&b"E"[..], &length, fields.as_bytes()].concat()
}
