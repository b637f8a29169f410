//! URL parsing.

use lock_core::Result;
use lock_core::backend::{ProviderUrl, UrlOptions};
use mysql_async::OptsBuilder;

use crate::config::MysqlConfig;
use crate::error::misconfigured;
use crate::tls;

const DEFAULT_PORT: u16 = 3306;

const OPTIONS: [&str; 8] =
    ["migrate", "connections", "connect_timeout", "socket", "sslmode", "ca", "cert", "key"];

/// Option names used by MySQL's clients, Rails, Django and SQLAlchemy, mapped to ours.
const ALIASES: [(&str, &str); 20] = [
    ("user", "user"),
    ("username", "user"),
    ("password", "password"),
    ("ssl-mode", "sslmode"),
    ("ssl_mode", "sslmode"),
    ("sslMode", "sslmode"),
    ("tls", "sslmode"),
    ("ssl-ca", "ca"),
    ("ssl_ca", "ca"),
    ("sslca", "ca"),
    ("ssl-cert", "cert"),
    ("ssl_cert", "cert"),
    ("ssl-key", "key"),
    ("ssl_key", "key"),
    ("unix_socket", "socket"),
    ("pool", "connections"),
    // Accepted and ignored, because the lock tables have no text or date columns.
    ("charset", "charset"),
    ("encoding", "charset"),
    ("collation", "collation"),
    ("parseTime", "parseTime"),
];

impl MysqlConfig {
    /// Parses a URL of the form `mysql://[user[:password]@]host[:port]/database`.
    ///
    /// | option | default | meaning |
    /// |---|---|---|
    /// | `migrate` | `off` | see [`migrate`](Self::migrate) |
    /// | `connections` | `10` | see [`connections`](Self::connections) |
    /// | `connect_timeout` | `5s` | see [`connect_timeout`](Self::connect_timeout) |
    /// | `socket` | none | the path of a Unix socket, instead of a host |
    /// | `sslmode` | `disable` | `require` enables TLS, and always verifies the certificate |
    /// | `ca` | Mozilla's roots | a PEM file with the root certificates to trust |
    /// | `cert` and `key` | none | PEM files with a client certificate and its key |
    ///
    /// Most URLs written for other clients work unchanged, including options such as
    /// `ssl-mode=VERIFY_IDENTITY`, `ssl-ca` and `charset`.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL is invalid.
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let options = url.options_or(&OPTIONS, &ALIASES)?;
        let (host, port) = address(url, &options)?;
        let path = url.path();
        let database = path.trim_start_matches('/');
        if database.is_empty() || database.contains('/') {
            return Err(misconfigured("the URL has no database; expected `mysql://app@db-1/app`"));
        }
        let server = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .user(options.beside("user", url.username())?)
            .pass(options.beside("password", url.password())?)
            .db_name(Some(database))
            .prefer_socket(false)
            .socket(options.get("socket"));
        let mut config = Self::new(tls::configure(server, &options)?);
        if let Some(migrate) = options.switch("migrate")? {
            config = config.migrate(migrate);
        }
        if let Some(max) = options.number("connections")? {
            if max == 0 {
                return Err(misconfigured(
                    "invalid value for `connections`: expected at least `1`",
                ));
            }
            config = config.connections(max);
        }
        if let Some(timeout) = options.duration("connect_timeout")? {
            config = config.connect_timeout(timeout);
        }
        Ok(config)
    }
}

/// Returns the host and the port.
fn address<'a>(url: &'a ProviderUrl, options: &UrlOptions) -> Result<(&'a str, u16)> {
    match (url.hosts(), options.get("socket")) {
        // The driver expects IPv6 addresses without brackets.
        ([(host, port)], None) => Ok((host.trim_matches(['[', ']']), port.unwrap_or(DEFAULT_PORT))),
        ([], Some(_)) => Ok(("localhost", DEFAULT_PORT)),
        // Some clients require a host even when they use a socket.
        ([(host, None)], Some(_)) if host == "localhost" => Ok((host, DEFAULT_PORT)),
        ([], None) => Err(misconfigured("the URL has no host; expected `mysql://app@db-1/app`")),
        ([_], Some(_)) => Err(misconfigured(
            "the URL has both a host and a `socket`; choose one, as in `mysql://app@/app?socket=…`",
        )),
        _ => Err(misconfigured("the URL has several hosts; specify only the primary")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> std::result::Result<MysqlConfig, String> {
        let url = ProviderUrl::parse(url).unwrap();
        MysqlConfig::from_url(&url).map_err(|error| error.to_string())
    }

    /// Covers B-L36.
    #[test]
    fn accepts_urls_written_for_other_clients() {
        for url in [
            "mysql2://app:pw@db-1/app?encoding=utf8mb4&pool=5",
            "mysql+pymysql://app:pw@localhost/app?charset=utf8mb4&unix_socket=/run/mysqld/mysqld.sock",
            "mysql://app:pw@db-1/app?ssl-mode=DISABLED",
            "jdbc:mariadb://db-1/app?user=app&password=pw",
            "mariadb://app@localhost/app?socket=/run/mysqld/mysqld.sock",
        ] {
            assert!(parse(url).is_ok(), "{url}: {:?}", parse(url));
        }
    }

    /// Covers B-L36.
    #[test]
    fn errors_explain_how_to_fix_the_url() {
        for (url, expected) in [
            ("mysql://app@/app", "has no host"),
            ("mysql://app@db-1", "has no database"),
            ("mysql://app@db-1/app?socket=/s", "choose one"),
            ("mysql://app@db-1,db-2/app", "only the primary"),
            ("mysql://db-1/app?connections=0", "at least `1`"),
            ("mysql://db-1/app?connections=x", "must be a number"),
            ("mysql://db-1/app?sslmode=PREFERRED", "expected `disable` or `require`"),
            ("mysql://db-1/app?sslmode=require&cert=/c", "must be set together"),
            ("mysql://db-1/app?ca=/ca.pem", "add `sslmode=require`"),
        ] {
            let error = parse(url).unwrap_err();
            assert!(error.contains(expected), "{url}: {error}");
        }
    }
}
