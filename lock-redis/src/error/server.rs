//! Classifies the error replies of a server by their code and text.

use lock_core::ErrorKind;
use lock_core::backend::Effect;
use redis::{ErrorKind as RedisKind, RedisError, ServerErrorKind};

const IS_REPLICA: &str = "the server is a read-only replica; connect to the master";
const NO_PERMISSION: &str = "the server's ACL denies this command to this user";
pub(super) const NO_RESP3: &str = "the server does not support RESP3; use Redis 6 or later, and \
    enable RESP3 if the service has a setting for it";

/// Classifies an error response from the server.
pub(super) fn classify_server(
    error: &RedisError,
    kind: ServerErrorKind,
) -> (ErrorKind, Effect, &'static str) {
    use Effect::{NotApplied, Unknown};
    use ErrorKind::{Denied, Misconfigured, Unavailable};

    // The driver has no kind for these errors, so they are recognized by their text.
    let detail = error.detail().unwrap_or_default();
    if detail == "DB index is out of range" {
        return (Misconfigured, NotApplied, "the database number is out of range for this server");
    }
    if detail.contains("cluster support disabled") {
        return (
            Misconfigured,
            NotApplied,
            "the server is not in cluster mode; use `redis://` for a standalone server",
        );
    }
    if missing_command(error) == Some("HELLO") {
        return (Misconfigured, NotApplied, NO_RESP3);
    }
    if is_blocked(detail) {
        return (
            Misconfigured,
            Unknown,
            "a command used by the lock scripts is not available on the server; quorum nodes also \
             need `INFO` and `LASTSAVE` unless you set `settle=off`",
        );
    }

    if is_denied_in_script(detail) {
        // The commands that the script ran before this one keep their effect.
        let command = "the server's ACL denies this user a command used by the lock scripts; see \
            `ACL LOG` for its name";
        return (Denied, Unknown, denied(detail, command));
    }
    if let Some(inner) = script_error(detail) {
        return classify_code(inner.split(' ').next().unwrap_or_default());
    }
    if kind == ServerErrorKind::NoPerm || detail.contains("has no permissions to run") {
        return (Denied, NotApplied, denied(detail, NO_PERMISSION));
    }

    match kind {
        ServerErrorKind::BusyLoading => (Unavailable, NotApplied, "the server is loading its data"),
        ServerErrorKind::ReadOnly => (Unavailable, NotApplied, IS_REPLICA),
        ServerErrorKind::MasterDown => {
            (Unavailable, NotApplied, "the server is a replica that has lost its master")
        }
        ServerErrorKind::ClusterDown => (Unavailable, NotApplied, "the cluster is down"),
        ServerErrorKind::Moved | ServerErrorKind::Ask | ServerErrorKind::TryAgain => {
            (Unavailable, NotApplied, "the key is being moved to another cluster node")
        }
        ServerErrorKind::NoScript => {
            (Unavailable, NotApplied, "the server did not find the script after a reload")
        }
        ServerErrorKind::CrossSlot => {
            (Misconfigured, NotApplied, "the keys of one lock are in different cluster slots")
        }
        _ => classify_code(error.code().unwrap_or_default()),
    }
}

/// Classifies a server error by its code (the first word), for errors the driver has no kind for.
pub(super) fn classify_code(code: &str) -> (ErrorKind, Effect, &'static str) {
    use Effect::{NotApplied, Unknown};
    use ErrorKind::{Denied, Foreign, Unavailable};

    match code {
        "NOPROTO" => (ErrorKind::Misconfigured, NotApplied, NO_RESP3),
        "READONLY" => (Unavailable, NotApplied, IS_REPLICA),
        "NOAUTH" => (Denied, NotApplied, "the server requires a password"),
        "WRONGPASS" => (Denied, NotApplied, "the server rejected the user name or password"),
        "NOPERM" => (Denied, NotApplied, NO_PERMISSION),
        "OOM" => (Unavailable, NotApplied, "the server is out of memory"),
        "BUSY" => (Unavailable, NotApplied, "the server is busy with a script"),
        "MISCONF" => {
            (Unavailable, NotApplied, "the server cannot persist its data and is rejecting writes")
        }
        "NOREPLICAS" => {
            (Unavailable, NotApplied, "the server has too few replicas to accept a write")
        }
        "WRONGTYPE" => (Foreign, NotApplied, "the key holds data of another type"),
        _ => (Unavailable, Unknown, "the server returned an error"),
    }
}

/// Returns the name of the command if the server does not know it, perhaps because it was renamed.
pub(crate) fn missing_command(error: &RedisError) -> Option<&str> {
    let detail = error.detail()?;
    let is_one = detail.to_lowercase().starts_with("unknown command");
    detail.split(['\'', '`']).nth(1).filter(|_| is_one)
}

/// Returns a specific message if the ACL denied access to a channel or key, or else the fallback.
fn denied(detail: &str, fallback: &'static str) -> &'static str {
    let detail = detail.to_lowercase();
    match detail.contains("access") {
        true if detail.contains("channel") => {
            "the server's ACL denies this user access to the lock channels; permit `&<prefix>*`"
        }
        true if detail.contains("key") => {
            "the server's ACL denies this user access to the lock keys; permit `~<prefix>*`, and \
             configure the same `prefix`"
        }
        _ => fallback,
    }
}

fn is_denied_in_script(detail: &str) -> bool {
    // Redis 7.0 uses the first wording, and later versions the second.
    detail.contains("The user executing the script can't")
        || detail.contains("ACL failure in script")
}

/// Extracts the error of a command run by a script, which Redis 6 nests inside another error.
fn script_error(detail: &str) -> Option<&str> {
    Some(detail.strip_prefix("Error running script")?.rsplit_once(": -")?.1)
}

/// Whether the server rejected a write because it is a replica.
pub(crate) fn is_read_only(error: &RedisError) -> bool {
    error.kind() == RedisKind::Server(ServerErrorKind::ReadOnly)
        || error.detail().and_then(script_error).is_some_and(|text| text.starts_with("READONLY"))
}

/// Whether a command is unknown to the server or not allowed in scripts.
fn is_blocked(detail: &str) -> bool {
    let detail = detail.to_lowercase();
    ["unknown command", "unknown redis command", "command is not allowed from script"]
        .iter()
        .any(|part| detail.contains(part))
}
