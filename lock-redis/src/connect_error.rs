//! Turns connection failures into errors that point to the likely misconfiguration.

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind};
use redis::{ErrorKind as RedisKind, RedisError};

use crate::error::{is_tls_alert, is_truncated, translate};

/// What the connection was made to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    Server,
    /// The driver contacts both the sentinels and their master, and does not say which one failed.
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

    // With sentinels, the driver applies short timeouts of its own, which no option raises.
    if peer == Peer::Server && error.is_timeout() {
        return lock_core::connection::timed_out().with_source(error);
    }

    if over_tls == Some(false) && error.is_connection_dropped() && !error.is_connection_refusal() {
        let scheme = match peer {
            Peer::Server => "rediss",
            Peer::Sentinels => "rediss+sentinel",
        };
        let message = format!(
            "the server closed the new connection; if it requires TLS, write `{scheme}://`"
        );
        return reject(ErrorKind::Unavailable, message).with_source(error);
    }

    if error.kind() == RedisKind::Parse && !is_truncated(&error) && !is_tls_alert(&error) {
        // Omit the source, which would only show the first bytes as numbers.
        return lock_core::connection::wrong_protocol("Redis").with_effect(Effect::NotApplied);
    }

    if peer == Peer::Sentinels { explain_sentinels(error) } else { translate(error) }
}

/// Translates an error from connecting to a cluster. The driver keeps the nodes' errors only as
/// text.
#[cfg(feature = "cluster")]
pub(crate) fn explain_cluster(error: RedisError) -> Error {
    let text = error.to_string();
    let message = if text.contains("timed out") {
        "the cluster nodes did not respond; if the URL enables TLS, check that they accept it, or \
         raise `connect_timeout` if the link is slow"
    } else if text.contains("reset by peer") {
        "the nodes closed the new connections; if they require TLS, write `rediss+cluster://`"
    } else {
        return translate(error);
    };
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied).with_source(error)
}

fn explain_sentinels(error: RedisError) -> Error {
    let translated = translate(error.clone());

    let (kind, message) = if error.kind() == RedisKind::MasterNameNotFoundBySentinel {
        // This also happens during a failover, so it is not necessarily a misconfiguration.
        let message = "the sentinels have no working master with this name; check the name, and \
            whether the master is down";
        (ErrorKind::Unavailable, message.into())
    } else if error.to_string().contains("not point to a sentinel") {
        let message = "this is a Redis server, not a sentinel; use the sentinel port, or connect \
            directly with `redis://`";
        (ErrorKind::Misconfigured, message.into())
    } else if translated.is_denied() {
        let message = format!(
            "{translated}; sentinels use separate credentials, set with `sentinel_user` and \
             `sentinel_password`"
        );
        (ErrorKind::Denied, message)
    } else if error.is_connection_refusal() {
        let message = "the sentinels or their master refused the connection";
        (ErrorKind::Unavailable, message.into())
    } else {
        return translated;
    };

    Error::new(kind, message).with_effect(translated.effect()).with_source(error)
}
