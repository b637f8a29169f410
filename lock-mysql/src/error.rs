//! What an error of the server or the driver means for a lock.

use std::borrow::Cow;

use lock_core::backend::{Effect, explain_tls};
use lock_core::{Error, ErrorKind};
use mysql_async::{DriverError, ServerError};

pub(crate) fn misconfigured(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Misconfigured, message)
}

/// The server has ended a statement because of others, and rolled it back.
pub(crate) fn is_conflict(error: &mysql_async::Error) -> bool {
    const DEADLOCK: u16 = 1213;
    const CHANGED_SINCE_READ: u16 = 1020;
    matches!(error, mysql_async::Error::Server(error) if matches!(error.code, DEADLOCK | CHANGED_SINCE_READ))
}

/// Returns whether the connection cannot be used again, or should not be.
pub(crate) fn is_worn_out(error: &mysql_async::Error) -> bool {
    match error {
        // After a planned failover, a new connection may find the new primary.
        mysql_async::Error::Server(error) => {
            is_of_a_connection(error.code) || is_read_only(error.code) || classify(error).is_none()
        }
        _ => true,
    }
}

/// Translates the error of a statement that was sent.
pub(crate) fn translate(error: mysql_async::Error) -> Error {
    let (translated, ended) = match &error {
        mysql_async::Error::Server(refused) => match classify(refused) {
            // The server has rolled the statement back.
            Some((kind, message)) => {
                return Error::new(kind, message)
                    .with_effect(Effect::NotApplied)
                    .with_source(error);
            }
            // A proxy may report with such a code that it has lost its server.
            None => {
                let message = "the server refused a statement, or a proxy has lost the server";
                (Error::new(ErrorKind::Unavailable, message), is_of_a_connection(refused.code))
            }
        },
        _ => (Error::new(ErrorKind::Unavailable, "the connection to the server failed"), true),
    };
    translated.with_effect(Effect::Unknown).with_disconnected(ended).with_source(error)
}

/// Translates an error of opening a connection. No statement was sent yet.
pub(crate) fn translate_connecting(error: mysql_async::Error) -> Error {
    use std::io::ErrorKind::{ConnectionRefused, NotFound};
    if let Some(explained) = explain_tls(&error) {
        return explained.with_effect(Effect::NotApplied).with_source(error);
    }
    let message = match &error {
        mysql_async::Error::Io(mysql_async::IoError::Io(io)) => match io.kind() {
            ConnectionRefused => {
                "the server refused the connection; check the host and the port, and whether the server is \
                 running"
            }
            NotFound => {
                "there is no socket at this path; check it, and whether the server is running"
            }
            _ if io.to_string().contains("lookup address") => {
                "the name of the host cannot be resolved; check it"
            }
            _ => "cannot connect to the server",
        },
        mysql_async::Error::Driver(
            DriverError::UnexpectedPacket { .. } | DriverError::PacketOutOfOrder,
        ) => {
            return misconfigured(
                "what answers there does not speak the protocol of MySQL; check the host and the port",
            )
            .with_source(error);
        }
        #[cfg(feature = "tls")]
        mysql_async::Error::Driver(DriverError::NoKeyFound) => {
            return misconfigured("the file in `key` has no private key in PEM").with_source(error);
        }
        mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            let message = "the server does not support TLS; turn it on there, or remove `sslmode`";
            return misconfigured(message).with_source(error);
        }
        mysql_async::Error::Driver(_) => "cannot connect to the server",
        _ => return translate(error).with_effect(Effect::NotApplied).with_disconnected(false),
    };
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied).with_source(error)
}

/// Returns whether the server has closed the connection as well, or a proxy has lost it.
fn is_of_a_connection(code: u16) -> bool {
    matches!(code, 1053 | 1152..=1161 | 1184 | 1927 | 2006 | 2013 | 2055 | 3169 | 4031)
}

fn is_read_only(code: u16) -> bool {
    matches!(code, 1290 | 1792 | 1836)
}

/// Classifies the errors after which nothing was written, by their codes, which MariaDB and MySQL
/// share.
fn classify(error: &ServerError) -> Option<(ErrorKind, &'static str)> {
    use ErrorKind::{Denied, Misconfigured, Unavailable};
    Some(match error.code {
        1045 | 1698 => (
            Denied,
            "the server refused the login; check the user name and the password, and whether the server requires TLS \
             (`sslmode=require`)",
        ),
        3159 => (Misconfigured, "the server requires TLS; add `sslmode=require`"),
        1044 => (
            Denied,
            "this user has no right to use the database, or it does not exist; check its name, and run `GRANT … ON database.*`",
        ),
        1142 | 1143 | 1227 => (
            Denied,
            "this user lacks a right; the locks need SELECT, INSERT, UPDATE and DELETE on their tables, and \
             `migrate=on` needs CREATE",
        ),
        1049 => (Misconfigured, "the server has no database of this name"),
        1046 => (Misconfigured, "the URL names no database: `mysql://app@db-1/app`"),
        1146 => (
            Misconfigured,
            "the tables of the locks are missing; connect once with `migrate=on`, or run `lock_mysql::SCHEMA`",
        ),
        1290 | 1792 | 1836 => (
            Unavailable,
            "the server does not accept writes: it is a replica, or in read-only mode; connect to the primary",
        ),
        1040 | 1203 | 1226 => (
            Unavailable,
            "the server accepts no more connections; see `max_connections`, and the limits of this user",
        ),
        1205 => {
            (Unavailable, "another transaction has kept the row of the key locked for too long")
        }
        1021 | 1114 => (Unavailable, "the disk of the server is full"),
        1054 | 1064 | 1265 | 1366 | 1406 => (
            Misconfigured,
            "a table of the locks has other columns; compare it with `lock_mysql::SCHEMA`",
        ),
        _ => return None,
    })
}
