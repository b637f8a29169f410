//! Actionable messages for TLS handshake failures.

use std::error::Error as StdError;

use super::{Error, ErrorKind};

const OTHER_HOST: &str =
    "the server's certificate is for another host name; connect by a name that is in it";

/// Fragments of `rustls` error messages, each with an explanation for operators. The first match
/// wins.
const EXPLANATIONS: [(&str, &str); 19] = [
    ("KeyMismatch", "the private key in `key` does not belong to the certificate in `cert`"),
    (
        "UnknownIssuer",
        "the server's certificate is signed by an unknown authority, or by itself; set `ca` to a PEM file \
         with the certificate of its authority",
    ),
    (
        "CaUsedAsEndEntity",
        "the server's certificate is self-signed as a CA; give the server one that is signed by a \
         CA and has its host name in `subjectAltName`, and set `ca` to the CA's certificate",
    ),
    (
        "UnsupportedCertVersion",
        "the server's certificate has the outdated version 1; make a new one, with its host name in \
         `subjectAltName`",
    ),
    (
        "not valid for any names",
        "the server's certificate has no host name in `subjectAltName`; make a new one that has it",
    ),
    ("not valid for name", OTHER_HOST),
    ("NotValidForName", OTHER_HOST),
    (
        "certificate expired",
        "the server's certificate has expired; renew it, or correct the clock of this machine",
    ),
    ("certificate: Expired", "the server's certificate has expired; renew it"),
    (
        "not valid yet",
        "the server's certificate is not valid yet; correct the clock of this machine",
    ),
    ("invalid peer certificate", "the server's certificate is not acceptable"),
    (
        "alert: CertificateRequired",
        "the server requires a client certificate; set `cert` and `key` to its PEM files",
    ),
    ("alert: CertificateExpired", "the client certificate in `cert` has expired; renew it"),
    // Older Go servers also send this if there is no client certificate.
    (
        "alert: BadCertificate",
        "the server does not accept the client certificate in `cert`, or requires one; set `cert` \
         and `key` to a certificate that it trusts",
    ),
    (
        "alert: UnknownCA",
        "the server does not know the authority of the client certificate in `cert`",
    ),
    // TLS 1.2 has no alert of its own for a missing client certificate.
    (
        "alert: HandshakeFailure",
        "the server rejected the TLS handshake; set `cert` and `key` if it requires a client \
         certificate, or else check that it offers an ECDHE cipher suite with AES-GCM or \
         ChaCha20, and has an RSA, P-256, P-384 or Ed25519 key",
    ),
    (
        "alert: ProtocolVersion",
        "the server supports only outdated versions of TLS; turn on version 1.2 or later there",
    ),
    (
        "received corrupt message",
        "the server does not use TLS on this port; connect to another port, or without TLS",
    ),
    (
        "server does not support TLS",
        "the server does not support TLS; turn it on there, or remove options such as `sslmode` and `ca`",
    ),
];

/// Turns a TLS failure reported by `rustls`, or by a driver built on it, into an actionable error.
/// Returns `None` for any other connection error.
///
/// The error is [`ErrorKind::Misconfigured`], because a retry would fail the same way. Its message
/// says what to change, referring to the settings as `ca`, `cert` and `key`.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::backend::explain_tls;
///
/// let cause = std::io::Error::other("invalid peer certificate: UnknownIssuer");
/// let error = explain_tls(&cause).expect("it is about TLS").with_source(cause);
/// assert!(error.is_misconfigured() && error.to_string().contains("set `ca`"));
/// assert!(explain_tls(&std::io::Error::other("connection reset")).is_none());
/// ```
pub fn explain_tls(cause: &(dyn StdError + 'static)) -> Option<Error> {
    let mut text = String::new();
    let mut next = Some(cause);
    while let Some(cause) = next {
        text += &format!("{cause}: ");
        next = cause.source();
    }
    let (_, explanation) = EXPLANATIONS.iter().find(|(part, _)| text.contains(part))?;
    Some(Error::new(ErrorKind::Misconfigured, *explanation))
}
