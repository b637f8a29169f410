//! The errors that opening a connection can end with, worded the same way for every store.

use std::error::Error as StdError;
use std::io;

use crate::error::{Effect, Error, ErrorKind, explain_tls};

/// Classifies a driver's connect error. Returns `None` if the cause is specific to the store.
///
/// | cause | kind |
/// |---|---|
/// | a failed TLS handshake (see [`explain_tls`]) | [`Misconfigured`](ErrorKind::Misconfigured) |
/// | an unknown host name, a refused connection or a missing socket | [`Unavailable`](ErrorKind::Unavailable) |
///
/// The effect is [`NotApplied`](Effect::NotApplied). The caller attaches `cause` as the source.
///
/// # Examples
///
/// ```
/// use lock_core::connection::explain;
/// use std::io;
///
/// let cause = io::Error::from(io::ErrorKind::ConnectionRefused);
/// let error = explain(&cause).expect("a common cause").with_source(cause);
/// assert!(error.is_unavailable() && error.to_string().contains("check the host and port"));
/// ```
pub fn explain(cause: &(dyn StdError + 'static)) -> Option<Error> {
    let mut chain = std::iter::successors(Some(cause), |&cause| cause.source());
    explain_tls(cause).or_else(|| chain.find_map(explain_network).map(unavailable))
}

fn explain_network(cause: &(dyn StdError + 'static)) -> Option<&'static str> {
    // Some drivers keep only an I/O error's text, and a failed lookup has no kind of its own.
    let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
    let text = cause.to_string().to_lowercase();
    if text.contains("lookup address") || text.contains("no such host") {
        Some("the host name cannot be resolved; check it for typos")
    } else if kind == Some(io::ErrorKind::ConnectionRefused) || text.contains("connection refused")
    {
        Some(
            "the server refused the connection; check the host and port, and that the server is \
             running",
        )
    } else if kind == Some(io::ErrorKind::NotFound) || text.contains("no such file or directory") {
        Some("socket not found; check the path, and that the server is running")
    } else {
        None
    }
}

/// Returns the error for a connection that did not open within the connect timeout.
///
/// The message suggests raising the `connect_timeout` option.
pub fn timed_out() -> Error {
    unavailable(
        "timed out connecting; the server is overloaded or unreachable, or the link is slow and \
         needs a larger `connect_timeout`",
    )
}

/// Returns the error for a peer that does not speak the protocol of `store`, such as `"MySQL"`.
pub fn wrong_protocol(store: &str) -> Error {
    Error::misconfigured(format!(
        "the server does not speak the {store} protocol; check the host and port"
    ))
}

/// Returns the error for a TLS connection in a build of the crate `package` without TLS.
pub fn tls_not_enabled(package: &str) -> Error {
    Error::misconfigured(format!(
        "TLS requires the `tls` feature of `leasehold` or `{package}`, or `tls-no-provider`"
    ))
}

/// Returns the error for a TLS connection in a process without a rustls crypto provider.
pub fn no_crypto_provider() -> Error {
    Error::misconfigured(
        "no rustls crypto provider is installed; call `CryptoProvider::install_default` before \
         connecting, or enable the `tls` feature instead of `tls-no-provider`",
    )
}

pub(super) fn unavailable(message: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_causes_anywhere_in_the_chain() {
        use ErrorKind::{Misconfigured, Unavailable};
        for (cause, kind, says) in [
            (io::ErrorKind::ConnectionRefused.into(), Unavailable, "refused the connection"),
            (io::Error::other("Connection refused (os error 111)"), Unavailable, "refused the"),
            (io::ErrorKind::NotFound.into(), Unavailable, "socket not found"),
            (io::Error::other("failed to lookup address information"), Unavailable, "resolved"),
            (io::Error::other("invalid peer certificate: UnknownIssuer"), Misconfigured, "`ca`"),
        ] {
            let wrapped = Error::new(Unavailable, "driver error").with_source(cause);
            let error = explain(&wrapped).unwrap();
            assert_eq!((error.kind(), error.effect()), (kind, Effect::NotApplied), "{error}");
            assert!(error.to_string().contains(says), "{error}");
        }
        assert!(explain(&io::Error::from(io::ErrorKind::ConnectionReset)).is_none());
    }
}
