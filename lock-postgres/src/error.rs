//! Translates PostgreSQL errors: their kind, and whether the statement took effect.

use std::borrow::Cow;
use std::error::Error as _;
use std::io;

use deadpool::managed::PoolError;
use lock_core::__private::Topic;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, connection};
use tokio_postgres::error::{DbError, Severity, SqlState};

/// Returns whether only the statement failed, so that the connection can be reused.
fn is_statement_error(error: &DbError) -> bool {
    error.parsed_severity() == Some(Severity::Error)
        // The server has become a standby. The next connection may find the new primary.
        && *error.code() != SqlState::READ_ONLY_SQL_TRANSACTION
        // A pooler has lost its connection to the server.
        && !error.code().code().starts_with("08")
}

/// Returns the server's report behind a translated error, if there is one.
pub(crate) fn server_error(error: &Error) -> Option<&DbError> {
    error.source()?.downcast_ref::<tokio_postgres::Error>()?.as_db_error()
}

/// Returns whether a connection was rejected because the server or the role has too many.
pub(crate) fn is_full(error: &Error) -> bool {
    server_error(error).is_some_and(|error| *error.code() == SqlState::TOO_MANY_CONNECTIONS)
}

const READ_ONLY: &str = "the server does not accept writes: it is a standby or in read-only mode, \
    perhaps because its disk is full; a pooler must send every statement to the primary";

/// Returns the error for a response that was discarded because it came from a read-only server.
pub(crate) fn read_only() -> Error {
    let error = unavailable(READ_ONLY);
    error.with_effect(Effect::NotApplied).with_disconnected(true)
}

fn unavailable(message: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, message)
}

/// Translates the error of a statement that was sent.
pub(crate) fn translate(error: tokio_postgres::Error) -> Error {
    let (kind, message) = error.as_db_error().map_or_else(
        || (ErrorKind::Unavailable, "the connection to the server failed".into()),
        classify,
    );
    // The server rolls back a statement that fails. Any other error has ended the connection.
    let disconnected = !error.as_db_error().is_some_and(is_statement_error);
    let effect = if disconnected { Effect::Unknown } else { Effect::NotApplied };

    let mut translated = Error::new(kind, message).with_effect(effect);
    // The schema, or one of its tables, functions or columns, does not exist.
    if matches!(error.code().map(SqlState::code), Some("3F000" | "42P01" | "42883" | "42703")) {
        translated = translated.with_topic(Topic::NeedsMigration);
    }
    translated.with_disconnected(disconnected).with_source(error)
}

/// Translates an error from opening a connection, before any statement was sent.
pub(crate) fn translate_connecting(error: tokio_postgres::Error) -> Error {
    let translated = match explain(&error) {
        Some(explained) => explained.with_source(error),
        None => translate(error),
    };
    translated.with_effect(Effect::NotApplied).with_disconnected(false)
}

pub(crate) const HUNG_UP: &str = "the connection was closed during the handshake; check that the \
    port is PostgreSQL's, that any proxy in between can reach the server, and whether TLS is \
    required (`sslmode=require`)";

/// Returns whether the peer has closed the connection.
pub(crate) fn is_hang_up(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Explains the driver's own connect errors, which it distinguishes only by their text.
fn explain(error: &tokio_postgres::Error) -> Option<Error> {
    if error.as_db_error().is_some() {
        return None;
    }
    if error.is_closed() || error.source().and_then(|it| it.downcast_ref()).is_some_and(is_hang_up)
    {
        return Some(unavailable(HUNG_UP));
    }

    let cause = error.source()?.to_string();
    let details = format!("{error:?}");
    let garbled = ["unknown message tag", "bytes remaining", "invalid message length"];

    Some(if garbled.iter().any(|part| details.contains(part)) {
        connection::wrong_protocol("PostgreSQL")
    } else if details.contains("CaUsedAsEndEntity") {
        Error::misconfigured("the server's certificate is self-signed; set `ca` to its PEM file")
    } else if cause.contains("does not allow writes") {
        unavailable("none of the servers accepts writes, so there is currently no primary")
    } else if cause == "connection timed out" {
        connection::timed_out()
    } else if cause == "password missing" {
        Error::misconfigured("the server requires a password, and none was given")
    } else if ["invalid configuration", "authentication error"].contains(&&*error.to_string()) {
        Error::misconfigured(format!("cannot connect: {cause}"))
    } else {
        return connection::explain(error);
    })
}

/// Returns whether a connection that began with TLS failed in a way that plain text may avoid.
///
/// A rejected password is no such failure, because plain text would expose it.
pub(crate) fn may_be_due_to_tls(error: &tokio_postgres::Error) -> bool {
    is_excluded(error)
        || error.to_string() == "error performing TLS handshake"
        || error.source().is_some_and(|cause| cause.to_string() == "password missing")
}

/// Returns whether a connection failed without a report from the server. With TLS 1.3, that is how
/// a rejected client certificate shows.
pub(crate) fn is_cut_off(error: &tokio_postgres::Error) -> bool {
    error.is_closed() || error.to_string() == "error communicating with the server"
}

/// Returns whether the rules in `pg_hba.conf` have rejected a connection before any password.
pub(crate) fn is_excluded(error: &tokio_postgres::Error) -> bool {
    // The server's messages may be translated, and its code is also used for failed logins.
    error.as_db_error().is_some_and(|error| {
        error.routine() == Some("ClientAuthentication") || error.message() == "login rejected"
    })
}

/// Returns whether connecting failed because a server was down, or was a standby.
pub(crate) fn is_unreachable(error: &tokio_postgres::Error) -> bool {
    error.to_string() == "error connecting to server"
}

/// Translates a pool's error, using `backend` if a connection failed to open.
pub(crate) fn translate_pool<E>(error: PoolError<E>, backend: fn(E) -> Error) -> Error {
    let message = match error {
        PoolError::Backend(error) => return backend(error),
        PoolError::Timeout(_) => {
            "timed out waiting for a connection; the pool is exhausted or cannot reach the server"
        }
        PoolError::Closed => "the pool is closed; release all locks before closing it",
        PoolError::NoRuntimeSpecified => "the pool has timeouts but no runtime; set its `runtime`",
        PoolError::PostCreateHook(_) => "the pool's `post_create` hook failed",
    };
    unavailable(message).with_effect(Effect::NotApplied)
}

const LOGIN: &str =
    "the server rejected the login; check the user name, the password and `pg_hba.conf`";
const NO_DATABASE: &str = "the server has no database of this name";

/// Errors that poolers and managed services report with misleading codes, identified by a lowercase
/// fragment of their message.
const BY_TEXT: [(&str, ErrorKind, &str); 12] = [
    ("host \"[local]\"", ErrorKind::Denied, LOGIN),
    (
        "no encryption",
        ErrorKind::Misconfigured,
        "`pg_hba.conf` has no unencrypted entry for this user, database and address; add \
         `sslmode=require` if the server supports TLS, or else add an entry",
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

/// Explains how to grant the missing privilege.
fn remedy(error: &DbError) -> &'static str {
    let text = error.message();
    if error.detail().is_some_and(|detail| detail.contains("CONNECT")) {
        "run `GRANT CONNECT ON DATABASE … TO …`"
    } else if text.contains("for database") {
        "`migrate=on` needs `GRANT CREATE ON DATABASE … TO …`, because the schema is missing"
    } else if text.contains("for function") {
        "as the functions' owner, run `GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA … TO …`"
    } else {
        "users need USAGE on the lock schema and all privileges on its tables, and `migrate=on` \
         also needs CREATE on the schema"
    }
}

/// Classifies the errors that the server reports, by their
/// [codes](https://www.postgresql.org/docs/current/errcodes-appendix.html).
///
/// [`Unavailable`](ErrorKind::Unavailable) is reserved for errors that a retry may resolve.
fn classify(error: &DbError) -> (ErrorKind, Cow<'static, str>) {
    use ErrorKind::{Corrupt, Denied, Invalid, Misconfigured, Unavailable};

    let code = error.code().code();
    let text = error.message();
    let class = code.get(..2).unwrap_or_default();

    // A statement's error can quote a key or note, so the text is matched only for login errors.
    if matches!(class, "08" | "28" | "XX")
        && let text = text.to_lowercase()
        && let Some((_, kind, message)) = BY_TEXT.iter().find(|(part, ..)| text.contains(part))
    {
        return (*kind, (*message).into());
    }

    let (kind, message) = match code {
        "42501" => return (Denied, format!("{text}; {}", remedy(error)).into()),
        "3D000" => (Misconfigured, NO_DATABASE),
        "26000" | "42P05" => (
            Misconfigured,
            "the connection now goes through a pooler; connect a new provider, which will detect \
             the pooler",
        ),
        "25006" => (Unavailable, READ_ONLY),
        "22021" | "22P05" => (
            Invalid,
            "the database cannot store a character in the key or metadata; use a database with the \
             encoding UTF8",
        ),
        "53100" => (Unavailable, "the server's disk is full"),
        "53300" => (
            Unavailable,
            "the server has too many connections; check `max_connections`, and the role's and \
             database's `CONNECTION LIMIT`",
        ),
        "57P03" if error.detail().is_some_and(|detail| detail.contains("ot standby")) => (
            Misconfigured,
            "this is a standby, which accepts no connections; connect to the primary",
        ),
        "08P01" | "57014" if text.contains("query_wait_timeout") => (
            Unavailable,
            "the pooler has no free server connection; raise its `pool_size`, or find out what is \
             holding its connections",
        ),
        "42P07" | "42710" | "42723" => (
            Misconfigured,
            "the schema contains tables or functions of another application; set `schema` to a \
             different name",
        ),
        "42704" | "42939" => {
            return (
                Misconfigured,
                format!("the server rejected a setting or name: {text}").into(),
            );
        }
        "57P01" | "57P02" | "57P05" => (Unavailable, "the server has ended the session"),
        "57P03" => (Unavailable, "the server is starting or shutting down"),
        "XX001" | "XX002" => (Corrupt, "the server has detected corrupt data"),
        "LK001" => (Unavailable, "the request arrived at the server after its deadline"),
        _ => return classify_by_class(class, text),
    };
    (kind, message.into())
}

/// Classifies an error by its class, which is the first two characters of its code.
fn classify_by_class(class: &str, text: &str) -> (ErrorKind, Cow<'static, str>) {
    use ErrorKind::{Denied, Invalid, Misconfigured, Unavailable, Unsupported};

    match class {
        "28" => (Denied, LOGIN.into()),
        "3F" | "42" => (
            Misconfigured,
            "the lock schema is missing from this database or has been altered; to create it, \
             connect once with `migrate=on` or run the SQL from `schema_sql`"
                .into(),
        ),
        "40" => (Unavailable, "the transaction conflicted with another one; retry it".into()),
        "08" | "25" | "53" | "55" | "57" | "58" | "XX" => {
            (Unavailable, format!("the server could not run the statement: {text}").into())
        }
        "0A" => (Unsupported, format!("the server lacks a feature: {text}").into()),
        "22" | "54" => (Invalid, format!("the server rejected a value: {text}").into()),
        _ => (Misconfigured, format!("the server rejected the statement: {text}").into()),
    }
}
