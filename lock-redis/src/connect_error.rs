//! Turns connection failures into errors that point to the likely misconfiguration.

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind};
use redis::{ErrorKind as RedisKind, RedisError};

use crate::error::{is_tls_alert, is_truncated, missing_command, translate};

/// What the connection was made to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    Server,
    #[cfg_attr(not(feature = "sentinel"), allow(dead_code))]
    Sentinels,
}

/// Translates an error from opening a connection. `over_tls` is `None` for a Unix socket.
pub(crate) fn explain(error: RedisError, peer: Peer, over_tls: Option<bool>) -> Error {
    let reject = |kind, message: String| Error::new(kind, message).with_effect(Effect::NotApplied);

    if over_tls == Some(true) && error.is_timeout() {
        // A plaintext server reads the TLS handshake as an incomplete command and waits for the
        // rest.
        let message = "the server did not respond; check that it accepts TLS on this port, or \
            raise `connect_timeout` if the link is slow";
        return reject(ErrorKind::Unavailable, message.into()).with_source(error);
    }

    if peer == Peer::Server && error.is_timeout() {
        return lock_core::connection::timed_out().with_source(error);
    }

    if has_hung_up(&error) {
        let scheme = match (peer, over_tls) {
            (Peer::Server, Some(false)) => Some("rediss"),
            (Peer::Sentinels, Some(false)) => Some("rediss+sentinel"),
            _ => None,
        };
        return hung_up(error, scheme);
    }

    if error.kind() == RedisKind::Parse && !is_truncated(&error) && !is_tls_alert(&error) {
        // Omit the source, which would only show the first bytes as numbers.
        return lock_core::connection::wrong_protocol("Redis").with_effect(Effect::NotApplied);
    }

    if peer == Peer::Sentinels { explain_sentinels(error) } else { translate(error) }
}

/// Whether the peer accepted the connection and then closed it without giving a reason.
pub(crate) fn has_hung_up(error: &RedisError) -> bool {
    // The driver also counts refusals, missing sockets and some TLS errors as dropped connections.
    error.is_connection_dropped()
        && lock_core::connection::explain(error).is_none()
        && translate(error.clone()).is_unavailable()
}

/// Translates a hang-up during the handshake. `tls_scheme` is the one to suggest, if the lack of
/// TLS may be the cause.
pub(crate) fn hung_up(error: RedisError, tls_scheme: Option<&str>) -> Error {
    let tls = tls_scheme.map(|scheme| format!("if it requires TLS, write `{scheme}://`; "));
    let message = format!(
        "the server closed the new connection; check whether it has reached `maxclients`; {}if it \
         is a proxy, check that its server is up, and that it supports `HELLO` and `INFO`, which \
         twemproxy does not",
        tls.unwrap_or_default()
    );
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied).with_source(error)
}

/// Translates an error from connecting to an address that another server has announced.
#[cfg(any(feature = "cluster", feature = "sentinel"))]
pub(crate) fn explain_announced(error: RedisError) -> Error {
    if has_hung_up(&error) { hung_up(error, None) } else { translate(error) }
}

/// Translates an error from opening a connection with the settings of an application's pool.
#[cfg(feature = "deadpool")]
pub(crate) fn explain_pooled(error: RedisError) -> Error {
    if has_hung_up(&error) { hung_up(error, Some("rediss")) } else { translate(error) }
}

/// Translates an error from connecting to a cluster. The driver keeps the nodes' errors only as
/// text.
#[cfg(feature = "cluster")]
pub(crate) fn explain_cluster(error: RedisError) -> Error {
    let text = error.to_string().to_lowercase();
    if text.contains("timed out") {
        let message = "the cluster nodes did not respond; if the URL enables TLS, check that they \
            accept it, or raise `connect_timeout` if the link is slow";
        let silent = Error::new(ErrorKind::Unavailable, message);
        return silent.with_effect(Effect::NotApplied).with_source(error);
    }

    let hang_ups = ["reset by peer", "broken pipe", "unexpected end of file"];
    if hang_ups.iter().any(|part| text.contains(part)) {
        return hung_up(error, Some("rediss+cluster"));
    }
    translate(error)
}

/// Attributes an error to the master at `address`, which is not in the configuration.
#[cfg(feature = "sentinel")]
pub(crate) fn at_master(address: &str, error: &Error) -> Error {
    let hop =
        format!("the sentinels announce the master as {address}, and connecting to it failed");
    crate::error::at(hop, error)
}

fn explain_sentinels(error: RedisError) -> Error {
    let translated = translate(error.clone());

    let (kind, message) = if missing_command(&error) == Some("SENTINEL") {
        let message = "this is a Redis server, not a sentinel; use the sentinel port, or connect \
            directly with `redis://`";
        (ErrorKind::Misconfigured, message.into())
    } else if translated.is_denied() {
        let message = format!(
            "{translated}; sentinels use separate credentials, set with `sentinel_user` and \
             `sentinel_password`"
        );
        (ErrorKind::Denied, message)
    } else if error.is_timeout() {
        let message = "the sentinels did not respond in time; raise `connect_timeout` if the link \
            is slow";
        (ErrorKind::Unavailable, message.into())
    } else if error.is_connection_refusal() {
        let message = "the sentinels refused the connection";
        (ErrorKind::Unavailable, message.into())
    } else {
        return translated;
    };

    Error::new(kind, message).with_effect(Effect::NotApplied).with_source(error)
}
