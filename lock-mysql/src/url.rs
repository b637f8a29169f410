//! Reads a configuration from a URL.

use lock_core::Result;
use lock_core::backend::{ProviderUrl, UrlOptions};
use mysql_async::OptsBuilder;

use crate::config::MysqlConfig;
use crate::error::misconfigured;
use crate::tls;

const PORT: u16 = 3306;

/// The options of a URL.
const OPTIONS: [&str; 8] =
    ["migrate", "connections", "connect_timeout", "socket", "sslmode", "ca", "cert", "key"];

/// What the clients of MySQL, Rails, Django and SQLAlchemy write, and what it is called here.
const OF_OTHERS: [(&str, &str); 20] = [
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
    // These say how an application reads its texts and times. The locks have none.
    ("charset", "charset"),
    ("encoding", "charset"),
    ("collation", "collation"),
    ("parseTime", "parseTime"),
];

impl MysqlConfig {
    /// Reads a configuration from a URL: `mysql://[user[:password]@]host[:port]/database`.
    ///
    /// | option | default | meaning |
    /// |---|---|---|
    /// | `migrate` | `off` | see [`migrate`](Self::migrate) |
    /// | `connections` | `10` | see [`connections`](Self::connections) |
    /// | `connect_timeout` | `5s` | see [`connect_timeout`](Self::connect_timeout) |
    /// | `socket` | none | the path of a Unix socket, instead of a host |
    /// | `sslmode` | `disable` | `disable`: no TLS. `require`: TLS, and the certificate is always verified |
    /// | `ca` | the roots of Mozilla | a PEM file with the root certificates |
    /// | `cert` and `key` | none | PEM files with the certificate of the client |
    ///
    /// Most URLs of other clients can be used as they are, such as those with `ssl-mode=VERIFY_CA`,
    /// `ssl-ca` and `charset`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Misconfigured`](lock_core::ErrorKind::Misconfigured), with what would be right.
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let given = url.options_or(&OPTIONS, &OF_OTHERS)?;
        let (host, port) = address(url, &given)?;
        let path = url.path();
        let database = path.trim_start_matches('/');
        if database.is_empty() || database.contains('/') {
            return Err(misconfigured("the URL names no database: `mysql://app@db-1/app`"));
        }
        let server = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .user(given.beside("user", url.username())?)
            .pass(given.beside("password", url.password())?)
            .db_name(Some(database))
            .prefer_socket(false)
            .socket(given.get("socket"));
        let mut config = Self::new(tls::add(server, &given)?);
        if let Some(migrate) = given.switch("migrate")? {
            config = config.migrate(migrate);
        }
        if let Some(most) = given.number("connections")? {
            if most == 0 {
                return Err(misconfigured("`connections` is `0`, but it has to be at least `1`"));
            }
            config = config.connections(most);
        }
        if let Some(limit) = given.duration("connect_timeout")? {
            config = config.connect_timeout(limit);
        }
        Ok(config)
    }
}

/// Returns the host and the port.
fn address<'a>(url: &'a ProviderUrl, given: &UrlOptions) -> Result<(&'a str, u16)> {
    match (url.hosts(), given.get("socket")) {
        // The driver wants the address of IPv6 itself.
        ([(host, port)], None) => Ok((host.trim_matches(['[', ']']), port.unwrap_or(PORT))),
        ([], Some(_)) => Ok(("localhost", PORT)),
        // Some clients need a host in front of a socket.
        ([(host, None)], Some(_)) if host == "localhost" => Ok((host, PORT)),
        ([], None) => Err(misconfigured("the URL names no host: `mysql://app@db-1/app`")),
        ([_], Some(_)) => Err(misconfigured(
            "the URL has a host and a `socket`; choose one: `mysql://app@/app?socket=…`",
        )),
        _ => Err(misconfigured("the URL names several hosts; name one, the primary")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str) -> std::result::Result<MysqlConfig, String> {
        let url = ProviderUrl::parse(url).unwrap();
        MysqlConfig::from_url(&url).map_err(|error| error.to_string())
    }

    #[test]
    fn bl36_urls_of_other_clients_are_read() {
        for url in [
            "mysql2://app:pw@db-1/app?encoding=utf8mb4&pool=5",
            "mysql+pymysql://app:pw@localhost/app?charset=utf8mb4&unix_socket=/run/mysqld/mysqld.sock",
            "mysql://app:pw@db-1/app?ssl-mode=DISABLED",
            "jdbc:mariadb://db-1/app?user=app&password=pw",
            "mariadb://app@localhost/app?socket=/run/mysqld/mysqld.sock",
        ] {
            assert!(read(url).is_ok(), "{url}: {:?}", read(url));
        }
    }

    #[test]
    fn bl36_wrong_urls_say_what_would_be_right() {
        for (url, says) in [
            ("mysql://app@/app", "names no host"),
            ("mysql://app@db-1", "names no database"),
            ("mysql://app@db-1/app?socket=/s", "choose one"),
            ("mysql://app@db-1,db-2/app", "name one, the primary"),
            ("mysql://db-1/app?connections=0", "at least `1`"),
            ("mysql://db-1/app?connections=x", "must be a number"),
            ("mysql://db-1/app?sslmode=PREFERRED", "must be `disable` or `require`"),
            ("mysql://db-1/app?sslmode=require&cert=/c", "belong together"),
            ("mysql://db-1/app?ca=/ca.pem", "add `sslmode=require`"),
        ] {
            let refused = read(url).unwrap_err();
            assert!(refused.contains(says), "{url}: {refused}");
        }
    }
}
