//! Translates PostgreSQL errors: their kind, and whether the statement took effect.

use std::borrow::Cow;

use deadpool_postgres::PoolError;
use lock_core::backend::{Effect, explain_tls};
use lock_core::{Error, ErrorKind};
use tokio_postgres::error::{DbError, Severity, SqlState};

/// The SQLSTATE of a request that arrived after its deadline.
const LATE: &str = "LK001";

/// Returns an error about invalid settings.
pub(crate) fn misconfigured(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Misconfigured, message)
}

/// Reports whether only the statement failed, so that the connection can be reused.
pub(crate) fn is_of_a_statement(error: &tokio_postgres::Error) -> bool {
    error.as_db_error().is_some_and(|error| {
        error.parsed_severity() == Some(Severity::Error)
            // The server has become a standby. The next connection may find the new primary.
            && *error.code() != SqlState::READ_ONLY_SQL_TRANSACTION
            // A pooler has lost its connection to the server.
            && !error.code().code().starts_with("08")
    })
}

/// Reports whether the server refused a request because it arrived after its deadline.
pub(crate) fn is_late(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|code| code.code() == LATE)
}

/// Returns whether a statement was rolled back because it reached its `lock_timeout`.
pub(crate) fn is_lock_timeout(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE)
}

/// Like [`is_lock_timeout`], for a translated error.
pub(crate) fn has_waited_for_a_row(error: &Error) -> bool {
    server_error(error).is_some_and(|error| *error.code() == SqlState::LOCK_NOT_AVAILABLE)
}

/// Returns the server's report behind a translated error, if there is one.
pub(crate) fn server_error(error: &Error) -> Option<&DbError> {
    std::error::Error::source(error)?.downcast_ref::<tokio_postgres::Error>()?.as_db_error()
}

const READ_ONLY: &str = "the server does not accept writes: it is a standby, or in read-only mode, \
    for instance because its disk is full; if the address is that of a pooler, it must send \
    everything to the primary";

/// Returns the error for a response that was discarded because it came from a read-only server.
pub(crate) fn read_only() -> Error {
    let error = Error::new(ErrorKind::Unavailable, READ_ONLY);
    error.with_effect(Effect::NotApplied).with_disconnected(true)
}

/// Translates the error of a statement that was sent.
pub(crate) fn translate(error: tokio_postgres::Error) -> Error {
    let translated = match error.as_db_error() {
        Some(refused) => {
            let (kind, message) = classify(refused);
            Error::new(kind, message)
        }
        None if format!("{error:?}").contains("CaUsedAsEndEntity") => misconfigured(
            "the server's certificate has signed itself; set `ca` to the PEM file with that certificate",
        ),
        None => explain_tls(&error).unwrap_or_else(|| {
            // The driver identifies these kinds of errors only by their texts.
            if ["invalid configuration", "authentication error"].contains(&&*error.to_string()) {
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                if cause.as_deref() == Some("password missing") {
                    return misconfigured("the server requires a password, and none was given");
                }
                return misconfigured(format!("cannot connect: {}", cause.unwrap_or_default()));
            }
            Error::new(ErrorKind::Unavailable, "the connection to the server failed")
        }),
    };
    // The server rolls back a statement that fails. All other errors have ended the connection.
    let disconnected = !is_of_a_statement(&error);
    let effect = if disconnected { Effect::Unknown } else { Effect::NotApplied };
    translated.with_effect(effect).with_disconnected(disconnected).with_source(error)
}

/// Translates an error of opening a connection. No statement was sent yet.
pub(crate) fn translate_connecting(error: tokio_postgres::Error) -> Error {
    use std::io::ErrorKind::{ConnectionRefused, NotFound, PermissionDenied};
    let cause = std::error::Error::source(&error);
    let cause = cause.and_then(|cause| cause.downcast_ref::<std::io::Error>());
    if error.as_db_error().is_none() && speaks_another_protocol(&error) {
        return misconfigured(
            "what answers there does not speak the protocol of PostgreSQL; check the host and the port",
        )
        .with_effect(Effect::NotApplied);
    }
    let message = match cause.map(|cause| (cause.kind(), cause.to_string())) {
        Some((ConnectionRefused, _)) => {
            "the server refused the connection; check the host and the port, and whether the server is \
             running"
        }
        Some((NotFound, _)) => {
            "there is no socket in this folder; check it, the port, and the server"
        }
        Some((PermissionDenied, text)) if text.contains("does not allow writes") => {
            "none of the servers accepts writes, so none is the primary at present"
        }
        Some((_, text)) if text.contains("lookup address") => {
            "the name of the host cannot be resolved; check it"
        }
        _ => return translate(error).with_effect(Effect::NotApplied).with_disconnected(false),
    };
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied).with_source(error)
}

/// The driver identifies these kinds of errors only by their texts.
fn speaks_another_protocol(error: &tokio_postgres::Error) -> bool {
    let text = format!("{error:?}");
    ["unknown message tag", "bytes remaining", "invalid message length"]
        .iter()
        .any(|part| text.contains(part))
}

pub(crate) fn translate_pool(error: PoolError) -> Error {
    match error {
        PoolError::Backend(error) => translate_connecting(error),
        PoolError::Timeout(_) => too_slow(),
        error => Error::new(ErrorKind::Unavailable, "the pool cannot provide a connection")
            .with_effect(Effect::NotApplied)
            .with_source(error),
    }
}

/// Returns an error about a connection that took too long to open.
pub(crate) fn too_slow() -> Error {
    Error::new(
        ErrorKind::Unavailable,
        "opening a connection to the server took too long; the host cannot be reached or is overloaded, or a \
         pooler waits for its server",
    )
    .with_effect(Effect::NotApplied)
}

const LOGIN: &str =
    "the server refused the login; check the user name, the password and `pg_hba.conf`";
const NO_DATABASE: &str = "the server has no database of this name";

/// Errors that poolers and managed services report with codes of another meaning, by a part of
/// their text in lower case.
const BY_TEXT: [(&str, ErrorKind, &str); 12] = [
    ("host \"[local]\"", ErrorKind::Denied, LOGIN),
    (
        "no encryption",
        ErrorKind::Misconfigured,
        "`pg_hba.conf` has no line for this user, database and address without TLS; add `sslmode=require` if \
         the server has TLS, otherwise add such a line",
    ),
    (
        "valid client certificate",
        ErrorKind::Misconfigured,
        "the server requires a client certificate; set `cert` and `key` to its PEM files",
    ),
    ("ssl off", ErrorKind::Misconfigured, NEEDS_TLS),
    ("ssl connection is required", ErrorKind::Misconfigured, NEEDS_TLS),
    ("requires tls", ErrorKind::Misconfigured, NEEDS_TLS),
    ("sslmode=require", ErrorKind::Misconfigured, NEEDS_TLS),
    ("authentication failed", ErrorKind::Denied, LOGIN),
    ("no such user", ErrorKind::Denied, LOGIN),
    ("no such database", ErrorKind::Misconfigured, NO_DATABASE),
    (
        "tenant or user",
        ErrorKind::Denied,
        "the pooler does not know the user; the name may need the project, as in `postgres.project`",
    ),
    (
        "endpoint id is not specified",
        ErrorKind::Misconfigured,
        "the service needs the host name that TLS sends; add `sslmode=require`",
    ),
];
const NEEDS_TLS: &str = "the server requires TLS; add `sslmode=require`";

/// Says which privilege is missing.
fn needed(error: &DbError) -> &'static str {
    let text = error.message();
    if error.detail().is_some_and(|detail| detail.contains("CONNECT")) {
        "run `GRANT CONNECT ON DATABASE … TO …`"
    } else if text.contains("for database") {
        "`migrate=on` needs `GRANT CREATE ON DATABASE … TO …`, because the schema is missing"
    } else if text.contains("for function") {
        "as the owner of the schema, run `GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA … TO …`"
    } else {
        "users need USAGE on the schema of the locks and all rights on its tables; `migrate=on` needs the owner \
         of the schema"
    }
}

/// Classifies the errors that the server reports, by their
/// [codes](https://www.postgresql.org/docs/current/errcodes-appendix.html).
///
/// [`Unavailable`](ErrorKind::Unavailable) is only what a later attempt can mend.
fn classify(error: &DbError) -> (ErrorKind, Cow<'static, str>) {
    use ErrorKind::{Corrupt, Denied, Invalid, Misconfigured, Unavailable, Unsupported};
    let (code, text) = (error.code().code(), error.message());
    let class = code.get(..2).unwrap_or_default();
    // Keys and notes are in errors of statements, so these texts mean something only at the login.
    if matches!(class, "08" | "28" | "XX")
        && let text = text.to_lowercase()
        && let Some((_, kind, message)) = BY_TEXT.iter().find(|(part, ..)| text.contains(part))
    {
        return (*kind, (*message).into());
    }
    let (kind, message) = match code {
        "42501" => return (Denied, format!("{text}; {}", needed(error)).into()),
        "3D000" => (Misconfigured, NO_DATABASE),
        "26000" | "42P05" => (
            Misconfigured,
            "the connection now goes through a pooler; connect a new provider, which will detect \
             the pooler",
        ),
        "25006" => (Unavailable, READ_ONLY),
        "22021" | "22P05" => (
            Invalid,
            "the database cannot store a character of the key or of the metadata; use a database with the \
             encoding UTF8",
        ),
        "53100" => (Unavailable, "the disk of the server is full"),
        "53300" => (
            Unavailable,
            "the server accepts no more connections; see `max_connections`, and the `CONNECTION LIMIT` of the \
             role and the database",
        ),
        "57P03" if error.detail().is_some_and(|detail| detail.contains("ot standby")) => (
            Misconfigured,
            "this is a standby, which accepts no connections; connect to the primary",
        ),
        "08P01" | "57014" if text.contains("query_wait_timeout") => (
            Unavailable,
            "the pooler had no free connection to the server; raise its `pool_size`, or find out who occupies \
             them",
        ),
        "42P07" | "42710" | "42723" => (
            Misconfigured,
            "the schema contains tables or functions of another application; name another one with `schema`",
        ),
        "42704" | "42939" => {
            return (
                Misconfigured,
                format!("the server refused a setting or a name: {text}").into(),
            );
        }
        "57P01" | "57P02" | "57P05" => (Unavailable, "the server has ended the session"),
        "57P03" => (Unavailable, "the server is starting, or shutting down"),
        "XX001" | "XX002" => (Corrupt, "the server has found damaged data"),
        LATE => (Unavailable, "the request arrived at the server after its deadline"),
        _ => match class {
            "28" => (Denied, LOGIN),
            "3F" | "42" => (
                Misconfigured,
                "the schema of the locks is missing in this database, or was changed; if it is \
                 missing, connect to the database once with `migrate=on`, or run the SQL that \
                 `schema_sql` returns",
            ),
            "40" => (Unavailable, "the transaction conflicted with another one; retry it"),
            "08" | "25" | "53" | "55" | "57" | "58" | "XX" => {
                return (
                    Unavailable,
                    format!("the server could not run the statement: {text}").into(),
                );
            }
            "0A" => return (Unsupported, format!("the server lacks a feature: {text}").into()),
            "22" | "54" => return (Invalid, format!("the server refused a value: {text}").into()),
            _ => {
                return (Misconfigured, format!("the server refused the statement: {text}").into());
            }
        },
    };
    (kind, message.into())
}
