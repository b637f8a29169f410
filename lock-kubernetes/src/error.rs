//! Translates the errors of the client library and the API server.

use std::error::Error as _;

use http::StatusCode;
use kube::client::AuthError;
use kube::config::KubeconfigError;
use lock_core::backend::Effect;
use lock_core::connection::{explain, wrong_protocol};
use lock_core::{Error, ErrorKind};
use serde::Deserialize;
use serde_json::Value;

/// The proxy, as messages name it. Its URL may have a password.
pub(crate) const PROXY: &str = "the proxy in the kubeconfig's `proxy-url` or in `HTTPS_PROXY`";

/// The body of an unsuccessful response.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) details: Value,
    pub(crate) metadata: Value,
}

/// Translates an unsuccessful response to a request that needs `verb` on Leases.
pub(crate) fn response(code: StatusCode, body: &[u8], verb: &str, namespace: &str) -> Error {
    let Status { reason, message, .. } = serde_json::from_slice(body).unwrap_or_default();
    // An admission webhook may quote the object, and with it the record's owner tokens.
    let said = message.split(['{', '\n']).next().unwrap_or_default();
    let said: String = said.chars().take(400).collect();

    // The API server's own errors have a `Status` as their body.
    let sender = if message.is_empty() { "the API server or a proxy" } else { "the API server" };

    let (kind, message) = match code.as_u16() {
        301..=303 | 307 | 308 => (
            ErrorKind::Misconfigured,
            format!(
                "{sender} responded with {code}, and redirects are never followed; check the \
                 server's address in the kubeconfig, and any proxy"
            ),
        ),
        401 => (ErrorKind::Denied, "the API server rejected the credentials; renew them".into()),
        403 if said.contains("\"system:anonymous\"") => (
            ErrorKind::Denied,
            "the API server received no credentials; check the user of the kubeconfig's context"
                .into(),
        ),
        403 if is_from_rbac(&said) => (
            ErrorKind::Denied,
            format!(
                "{said}; check that the namespace `{namespace}` exists, and bind a Role there that \
                 allows `{verb}` on `leases` in the API group `coordination.k8s.io`"
            ),
        ),
        403 => (ErrorKind::Denied, format!("{sender} refused the request: {said}")),
        404 if said.starts_with("namespaces ") => (
            ErrorKind::Misconfigured,
            format!("the namespace `{namespace}` does not exist; create it, or choose another"),
        ),
        429 => (
            ErrorKind::Unavailable,
            "the API server is throttling this client; give it a higher priority with a FlowSchema"
                .into(),
        ),
        408 | 500.. => {
            let message = format!("{sender} failed with {code}: {said}");
            return Error::new(ErrorKind::Unavailable, message).with_effect(Effect::Unknown);
        }
        _ if reason.is_empty() => {
            return wrong_protocol("Kubernetes").with_effect(Effect::NotApplied);
        }
        _ => (ErrorKind::Misconfigured, format!("the API server rejected the request: {said}")),
    };

    Error::new(kind, message).with_effect(Effect::NotApplied)
}

/// Returns whether the message of a 403 response says that the user's Roles lack a permission.
pub(crate) fn is_from_rbac(message: &str) -> bool {
    message.contains("\" cannot ") && message.contains(" resource ")
}

/// Translates a request's failure to get a response.
pub(crate) fn transport(error: kube::Error) -> Error {
    if let Some(error) = plugin(&error) {
        return error;
    }

    // The client library does not expose the types of these errors.
    let says = |text| causes(&error).any(|cause| cause.to_string().contains(text));
    let translated = match explain(&error) {
        _ if says("proxy authorization") => {
            let message = "the proxy requires a valid user and password in its URL; only `kube` 5 \
                           decodes percent-escapes in them";
            Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
        }
        Some(tls) if tls.is_misconfigured() => Error::misconfigured(
            "the TLS handshake failed; check the server's address and certificate authority, and \
             any client certificate, in the kubeconfig",
        )
        .with_effect(Effect::NotApplied),
        _ if says("tunnel error") || says("SOCKS error") => {
            let message = format!("failed to connect through {PROXY}");
            Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
        }
        Some(explained) => explained,
        None if error.to_string().contains("(Connect)") => {
            Error::new(ErrorKind::Unavailable, "failed to connect to the API server")
                .with_effect(Effect::NotApplied)
        }
        None => Error::new(ErrorKind::Unavailable, "the connection to the API server was closed")
            .with_effect(Effect::Unknown)
            .with_disconnected(true),
    };
    translated.with_source(error)
}

pub(crate) fn building(error: kube::Error) -> Error {
    plugin(&error).unwrap_or_else(|| match error {
        // These quote the proxy's URL, which may have a password.
        kube::Error::ProxyProtocolDisabled { .. }
        | kube::Error::ProxyProtocolUnsupported { .. } => Error::misconfigured(
            "unsupported proxy in the kubeconfig's `proxy-url` or in `HTTPS_PROXY`; use an \
                 `http://` proxy, or exempt the server from `HTTPS_PROXY` with `NO_PROXY`",
        ),
        // The client library blames the key.
        error if format!("{error:?}").contains("UnsupportedCertVersion") => Error::misconfigured(
            "the kubeconfig's client certificate is X.509 version 1; reissue it with extensions, \
             or use a token",
        ),
        error => Error::misconfigured("failed to set up the Kubernetes client").with_source(error),
    })
}

/// Translates the client library's failure to get credentials. A plugin's environment and output
/// are left out, because both can hold secrets.
fn plugin(error: &kube::Error) -> Option<Error> {
    let message = match causes(error).find_map(|cause| cause.downcast_ref())? {
        AuthError::AuthExecRun { .. } => {
            "the kubeconfig's credential plugin failed; try it with `kubectl`".into()
        }
        AuthError::AuthExecParse(_) | AuthError::AuthExec(_) | AuthError::ParseTokenKey(_) => {
            "the kubeconfig's credential plugin returned no credentials; try it with `kubectl`"
                .into()
        }
        other => format!("failed to get Kubernetes credentials: {other}"),
    };
    Some(Error::new(ErrorKind::Denied, message).with_effect(Effect::NotApplied))
}

fn causes(error: &kube::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

pub(crate) fn kubeconfig(error: KubeconfigError) -> Error {
    Error::misconfigured(format!("unusable kubeconfig: {error}"))
}
