//! URL parsing.

use lock_core::backend::{ProviderUrl, UrlOptions};
use lock_core::{Error, Result};
use mysql_async::{Opts, OptsBuilder};

use crate::config::MysqlConfig;
use crate::tls::Tls;

const DEFAULT_PORT: u16 = 3306;

const OPTIONS: [&str; 10] = [
    "migrate",
    "queue",
    "connections",
    "connect_timeout",
    "socket",
    "sslmode",
    "ca",
    "cert",
    "key",
    "cleartext_password",
];

/// Option names that only clients of MySQL use, mapped to ours.
const ALIASES: [(&str, &str); 9] = [
    ("allowCleartextPasswords", "cleartext_password"),
    ("enable-cleartext-plugin", "cleartext_password"),
    ("enable_cleartext_plugin", "cleartext_password"),
    // Accepted and ignored, because the lock tables have no text or date columns.
    ("charset", "charset"),
    ("encoding", "charset"),
    ("collation", "collation"),
    ("parseTime", "parseTime"),
    ("timezone", "timezone"),
    ("time-zone", "timezone"),
];

impl MysqlConfig {
    /// Parses a URL of the form `mysql://[user[:password]@]host[:port]/database`.
    ///
    /// | option | default | meaning |
    /// |---|---|---|
    /// | `migrate` | `off` | see [`migrate`](Self::migrate) |
    /// | `queue` | `on` | see [`queue`](Self::queue) |
    /// | `connections` | `10` | see [`connections`](Self::connections) |
    /// | `connect_timeout` | `5s` | see [`connect_timeout`](Self::connect_timeout) |
    /// | `socket` | none | the path of a Unix socket, instead of a host |
    /// | `sslmode` | `prefer`, with the `tls` feature | `prefer` encrypts if it can, `require` insists and verifies the certificate, and `disable` uses plain text |
    /// | `ca` | the system's and Mozilla's roots | a PEM file with the root certificates to trust |
    /// | `cert` and `key` | none | PEM files with a client certificate and its key |
    /// | `cleartext_password` | `off` | see [`cleartext_password`](Self::cleartext_password) |
    ///
    /// Most URLs written for other clients work unchanged, including options such as
    /// `ssl-mode=VERIFY_IDENTITY`, `ssl-ca` and `charset`.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL is invalid.
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let options = url.connection_options(&OPTIONS, &ALIASES)?;
        let (host, port) = address(url, &options)?;
        let path = url.path();
        let database = path.trim_start_matches('/');
        if database.is_empty() || database.contains('/') {
            return Err(Error::misconfigured(
                "the URL has no database; expected `mysql://app@db-1/app`",
            ));
        }

        let credentials = options.credentials(url)?;
        let server: Opts = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .user(credentials.user)
            .pass(credentials.password)
            .db_name(Some(database))
            .prefer_socket(false)
            .socket(options.get("socket"))
            .into();

        let mut config = Self::new(server.clone());
        config.credentials = url.credential_source().cloned();
        config.tls = Tls::from_options(&options)?;
        config.cleartext = match options.get("cleartext_password") {
            // Other clients' spellings of the option take these values.
            Some("true" | "1") => true,
            Some("false" | "0") | None => false,
            Some(_) => options.switch("cleartext_password")? == Some(true),
        };
        config.check_cleartext(&server)?;

        if let Some(migrate) = options.switch("migrate")? {
            config = config.migrate(migrate);
        }
        if let Some(queue) = options.switch("queue")? {
            config = config.queue(queue);
        }
        if let Some(max) = options.number("connections")? {
            if max == 0 {
                return Err(Error::misconfigured(
                    "invalid value for `connections`: expected at least `1`",
                ));
            }
            config = config.connections(max);
        }
        if let Some(timeout) = options.connect_timeout()? {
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
        // As in sqlx, the socket replaces a single host, which is often just a placeholder.
        ([] | [_], Some(_)) => Ok(("localhost", DEFAULT_PORT)),
        ([], None) => {
            Err(Error::misconfigured("the URL has no host; expected `mysql://app@db-1/app`"))
        }
        _ => Err(Error::misconfigured("the URL has several hosts; specify only the primary")),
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
            "mysql://app:pw@db-1/app?ssl-mode=PREFERRED&timezone=%2B00:00",
            "mysql://app:pw@db-1/app?tls=true&allowCleartextPasswords=true",
            "jdbc:mariadb://db-1/app?user=app&password=pw",
            "mysql://app@placeholder:3306/app?socket=/s",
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
            ("mysql://app@db-1,db-2/app", "only the primary"),
            ("mysql://db-1/app?connections=0", "at least `1`"),
            ("mysql://db-1/app?queue=yes", "expected `on` or `off`"),
            ("mysql://db-1/app?connections=x", "must be a number"),
            ("mysql://db-1/app?sslmode=skip-verify", "expected `disable`, `prefer` or `require`"),
            ("mysql://db-1/app?cleartext_password=on", "only over TLS"),
            ("mysql://db-1/app?cleartext_password=on&sslmode=prefer", "only over TLS"),
            ("mysql:///app?cleartext_password=on&socket=/s", "only over TLS"),
            ("mysql://db-1/app?sslmode=require&cert=/c", "must be set together"),
            ("mysql://db-1/app?ca=/ca.pem", "add `sslmode=require`"),
        ] {
            let error = parse(url).unwrap_err();
            assert!(error.contains(expected), "{url}: {error}");
        }
    }
}
