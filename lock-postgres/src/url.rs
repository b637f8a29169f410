//! Reads a configuration from a URL.

use std::path::PathBuf;
use std::time::Duration;

use lock_core::Result;
use lock_core::backend::{ProviderUrl, UrlOptions};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};

use crate::config::PostgresConfig;
use crate::error::misconfigured;

const PORT: u16 = 5432;

/// The options of a URL.
const OPTIONS: [&str; 13] = [
    "schema",
    "migrate",
    "idle_ttl",
    "connections",
    "connect_timeout",
    "sslmode",
    "ca",
    "cert",
    "key",
    "listen",
    "socket",
    "application_name",
    "options",
];

/// What libpq, JDBC, Prisma, SQLAlchemy and consoles write, and what it is called here.
const OF_OTHERS: [(&str, &str); 17] = [
    ("host", "socket"),
    ("port", "port"),
    ("user", "user"),
    ("username", "user"),
    ("password", "password"),
    ("dbname", "dbname"),
    ("database", "dbname"),
    ("ssl", "sslmode"),
    ("sslrootcert", "ca"),
    ("sslcert", "cert"),
    ("sslkey", "key"),
    ("channel_binding", "channel_binding"),
    ("target_session_attrs", "target_session_attrs"),
    ("connection_limit", "connections"),
    // These say that the address is that of a pooler, which is found out anyway.
    ("pgbouncer", "pgbouncer"),
    ("supa", "supa"),
    ("gssencmode", "gssencmode"),
];

impl PostgresConfig {
    /// Reads a configuration from a URL.
    ///
    /// | URL | meaning |
    /// |---|---|
    /// | `postgres://[user[:password]@]host[:port][,…][/database]` | TCP; if there are several hosts, the primary |
    /// | `postgres://[user[:password]@]/[database]?socket=/run/postgresql` | Unix socket |
    ///
    /// | option | meaning |
    /// |---|---|
    /// | `schema` | [`schema`](Self::schema) |
    /// | `migrate` (`on` or `off`) | [`migrate`](Self::migrate) |
    /// | `idle_ttl` (such as `1h`) | [`idle_ttl`](Self::idle_ttl) |
    /// | `connections` (a number) | [`connections`](Self::connections) |
    /// | `connect_timeout` (such as `500ms`, or a number of seconds; `2s` by default) | how long opening a connection may take |
    /// | `sslmode` | `disable` (the default): no TLS. `require`, `verify-ca` or `verify-full`: TLS, and the certificate is always verified |
    /// | `ca` (a path) | the root certificates, instead of those of the system |
    /// | `cert` and `key` (paths) | the certificate of the client |
    /// | `listen` (`[user[:password]@]host[:port][/database]`, or several hosts with commas) | [`listen`](Self::listen); what is left out is as in the URL |
    /// | `application_name` (`lock-postgres` by default) | the name of the sessions in `pg_stat_activity` and in the server's log |
    /// | `options` | further settings of the sessions, such as `-c search_path=app` |
    ///
    /// The options of libpq with the names `host`, `port`, `user`, `password`, `dbname`,
    /// `sslrootcert`, `sslcert`, `sslkey`, `channel_binding` and `target_session_attrs` are
    /// accepted too, and so are `ssl=true`, `connection_limit` and `pgbouncer`. So most URLs of
    /// consoles and frameworks can be used as they are.
    ///
    /// # Errors
    ///
    /// [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL is invalid. The message
    /// says how to correct it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::backend::ProviderUrl;
    /// # use lock_postgres::PostgresConfig;
    /// # fn main() -> lock_core::Result<()> {
    /// let url = ProviderUrl::parse("postgres://app@db-1,db-2/app?migrate=on")?;
    /// let config = PostgresConfig::from_url(&url)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let given = url.options_or(&OPTIONS, &OF_OTHERS)?;
        let server = server(url, &given)?;
        let uses_tls = server.get_ssl_mode() == SslMode::Require;
        let listen = given.get("listen").map(|address| listener(address, &server, &given));
        let mut config = Self::new(server);
        if let Some(schema) = given.get("schema") {
            config = config.schema(schema);
        }
        if let Some(migrate) = given.switch("migrate")? {
            config = config.migrate(migrate);
        }
        if let Some(ttl) = given.duration("idle_ttl")? {
            config = config.idle_ttl(ttl);
        }
        if let Some(most) = given.number("connections")? {
            config = config.connections(most);
        }
        // libpq knows `system` as a name of the default.
        config.certificates.ca = given.get("ca").filter(|ca| *ca != "system").map(PathBuf::from);
        let client = given.pair("cert", "key")?;
        config.certificates.client =
            client.map(|(certificate, key)| (certificate.into(), key.into()));
        if !uses_tls && config.certificates.client.is_some() {
            return Err(misconfigured("`cert` and `key` are for TLS; add `sslmode=require`"));
        }
        if !uses_tls && config.certificates.ca.is_some() {
            tracing::warn!(
                "`ca` has no effect without `sslmode=require`: connections are not encrypted"
            );
        }
        if let Some(listen) = listen {
            config = config.listen(listen?);
        }
        config.check()?;
        Ok(config)
    }
}

/// Builds the driver's configuration from the URL.
fn server(url: &ProviderUrl, given: &UrlOptions) -> Result<Config> {
    match given.get("target_session_attrs") {
        None | Some("any" | "read-write" | "primary") => {}
        Some(_) => {
            return Err(misconfigured(
                "the option `target_session_attrs` must be `read-write`, because only the primary grants \
                 locks",
            ));
        }
    }
    let mut server = Config::new();
    add_hosts(&mut server, url, given)?;
    let password = given.beside("password", url.password())?.map(String::into_bytes);
    let user = given.beside("user", url.username())?;
    identify(&mut server, user, password, given.beside("dbname", database(url))?);
    add_settings(&mut server, given)?;
    Ok(server)
}

/// Builds the configuration of the listening connection. What its address leaves out is as for the
/// others.
fn listener(address: &str, others: &Config, given: &UrlOptions) -> Result<Config> {
    let address = address.split_once("://").map_or(address, |(_, address)| address);
    let url = ProviderUrl::parse(&format!("postgres://{address}"))?;
    let mut server = Config::new();
    add_hosts(&mut server, &url, &url.options(&[])?)?;
    let text = |text: Option<&str>| text.map(str::to_owned);
    let password = url.password().map(String::into_bytes);
    identify(
        &mut server,
        url.username().or_else(|| text(others.get_user())),
        password.or_else(|| others.get_password().map(<[u8]>::to_vec)),
        database(&url).or_else(|| text(others.get_dbname())),
    );
    add_settings(&mut server, given)?;
    Ok(server)
}

/// Returns the database that the path of a URL names.
fn database(url: &ProviderUrl) -> Option<String> {
    let path = url.path();
    let name = path.trim_matches('/');
    (!name.is_empty()).then(|| name.to_owned())
}

fn identify(
    server: &mut Config,
    user: Option<String>,
    password: Option<Vec<u8>>,
    database: Option<String>,
) {
    if let Some(user) = user {
        server.user(user);
    }
    if let Some(password) = password {
        server.password(password);
    }
    if let Some(database) = database {
        server.dbname(database);
    }
}

/// Adds the settings that every connection has.
fn add_settings(server: &mut Config, given: &UrlOptions) -> Result<()> {
    if let Some(limit) = connect_timeout(given)? {
        server.connect_timeout(limit);
    }
    if let Some(name) = given.get("application_name") {
        server.application_name(name);
    }
    if let Some(options) = given.get("options") {
        server.options(options);
    }
    server.ssl_mode(match given.get("sslmode") {
        None | Some("disable" | "false" | "0") => SslMode::Disable,
        Some("require" | "verify-ca" | "verify-full" | "true" | "1") => SslMode::Require,
        Some(_) => {
            return Err(misconfigured(
                "the option `sslmode` must be `disable` or `require`; no mode falls back to plain text, as \
                 `prefer` does elsewhere",
            ));
        }
    });
    server.channel_binding(match given.get("channel_binding") {
        None | Some("prefer") => ChannelBinding::Prefer,
        Some("disable") => ChannelBinding::Disable,
        Some("require") => ChannelBinding::Require,
        Some(_) => {
            return Err(misconfigured(
                "the option `channel_binding` must be `disable`, `prefer` or `require`",
            ));
        }
    });
    Ok(())
}

/// Adds the hosts, or the folder of a socket.
fn add_hosts(server: &mut Config, url: &ProviderUrl, given: &UrlOptions) -> Result<()> {
    let port = given.number("port")?;
    let hosts = url.hosts();
    // Some consoles write `localhost` in front of a socket, because their clients need a host.
    let is_placeholder = matches!(hosts, [(host, None)] if host == "localhost");
    match given.get("socket") {
        Some(folder) if folder.starts_with('/') && (hosts.is_empty() || is_placeholder) => {
            if cfg!(not(unix)) {
                return Err(misconfigured(
                    "Unix sockets are not supported on this platform; write \
                     `postgres://host/database`",
                ));
            }
            // On Unix, the driver treats a host that starts with `/` as a socket directory.
            server.host(folder).port(port.unwrap_or(PORT));
        }
        Some(names) if !names.starts_with('/') && hosts.is_empty() => {
            for name in names.split(',') {
                server.host(name).port(port.unwrap_or(PORT));
            }
        }
        None if !hosts.is_empty() => {
            for (host, own) in hosts {
                server.host(host.trim_matches(['[', ']'])).port(own.or(port).unwrap_or(PORT));
            }
        }
        _ => {
            return Err(misconfigured(
                "write `postgres://host/database`, or `postgres:///database?socket=/folder` for a \
                 unix socket",
            ));
        }
    }
    Ok(())
}

/// Reads the time limit. A number without a unit means seconds, as in libpq.
fn connect_timeout(given: &UrlOptions) -> Result<Option<Duration>> {
    let seconds = given.get("connect_timeout").and_then(|text| text.parse().ok());
    let limit = match seconds {
        Some(seconds) => Some(Duration::from_secs(seconds)),
        None => given.duration("connect_timeout")?,
    };
    if limit.is_some_and(|limit| limit.is_zero()) {
        return Err(misconfigured("`connect_timeout` is zero; give connections some time to open"));
    }
    Ok(limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Source;

    fn read(url: &str) -> Result<(Config, PostgresConfig)> {
        let config = PostgresConfig::from_url(&ProviderUrl::parse(url)?)?;
        let Source::Server(server) = &config.source else { unreachable!("a URL has no pool") };
        Ok(((**server).clone(), config))
    }

    /// What consoles, frameworks and other clients print.
    #[test]
    fn urls_of_others_are_accepted() {
        for url in [
            "postgresql://neondb_owner:pw@ep-x-pooler.eu.aws.neon.tech/neondb?sslmode=require&channel_binding=require",
            "postgres://postgres.ref:pw@aws-0-eu.pooler.supabase.com:6543/postgres?sslmode=require&supa=base-pooler.x&pgbouncer=true",
            "postgresql://app:pw@db-1:5432/app?connection_limit=5&connect_timeout=10",
            "postgresql://app:pw@db-1/app?sslmode=verify-full&sslrootcert=system",
            "postgres://app:pw@db-1/app?ssl=true",
            "jdbc:postgresql://db-1:5432/app?user=app&password=pw&ssl=true",
            "postgresql:///app?host=db-1&port=5432&user=app&password=pw&target_session_attrs=read-write",
            "postgres://app:pw@db-1/app/?gssencmode=disable",
        ] {
            let (server, _) = read(url).unwrap_or_else(|error| panic!("{url}: {error}"));
            assert_eq!(server.get_hosts().len(), 1, "{url}");
            assert_eq!(server.get_password(), Some(&b"pw"[..]), "{url}");
            let database = server.get_dbname().unwrap();
            assert!(["app", "neondb", "postgres"].contains(&database), "{url}: {database}");
        }
        let (_, config) = read("postgres://db-1?connection_limit=5&sslrootcert=/ca.pem").unwrap();
        assert_eq!((config.connections, config.certificates.ca), (5, Some("/ca.pem".into())));
    }

    #[test]
    #[cfg(unix)]
    fn a_socket_has_a_user_a_password_and_a_port() {
        use tokio_postgres::config::Host;

        for url in [
            "postgres://app:pw@/db?socket=/run/pg&port=5433",
            "postgres://app:pw@/db?host=/run/pg&port=5433",
            "postgres://app:pw@localhost/db?host=/run/pg&port=5433",
            "postgresql://app:pw@%2Frun%2Fpg:5433/db",
        ] {
            let (server, _) = read(url).unwrap_or_else(|error| panic!("{url}: {error}"));
            assert_eq!(server.get_hosts(), [Host::Unix("/run/pg".into())], "{url}");
            assert_eq!(
                (server.get_ports(), server.get_user()),
                (&[5433][..], Some("app")),
                "{url}"
            );
        }
    }

    #[test]
    fn the_address_to_listen_on_can_name_another_user_and_database() {
        let listen = |option: &str| {
            let (_, config) =
                read(&format!("postgres://a.ref:pw@pooler:6543/tx?listen={option}")).unwrap();
            let server = config.listen.unwrap();
            let password = String::from_utf8(server.get_password().unwrap().to_vec()).unwrap();
            let (user, database) = (server.get_user().unwrap(), server.get_dbname().unwrap());
            format!("{user} {password} {:?} {database}", server.get_ports())
        };
        assert_eq!(listen("db-1"), "a.ref pw [5432] tx");
        assert_eq!(listen("db-1:7/app"), "a.ref pw [7] app");
        assert_eq!(listen("b:other%40db-1/app"), "b other [5432] app");
    }

    #[test]
    fn a_wrong_option_is_refused_with_what_would_be_right() {
        for (url, says) in [
            ("postgres://h?sslmode=prefer", "must be `disable` or `require`"),
            ("postgres://h?cert=/c.pem", "`cert` and `key` must be set together"),
            ("postgres://a@h?user=b", "sets `user` twice"),
            ("postgres://h?target_session_attrs=standby", "must be `read-write`"),
            ("postgres://h?connect_timeout=0", "`connect_timeout` is zero"),
            ("postgres://h?connections=many", "must be a number"),
            ("postgres://h?prefx=a", "available: schema, migrate"),
            ("postgres:///app", "?socket=/folder"),
            ("postgres://h?ssl=true&sslmode=require", "`sslmode` is given twice"),
        ] {
            let refused = read(url).err().unwrap_or_else(|| panic!("{url} is accepted"));
            assert!(refused.is_misconfigured() && refused.to_string().contains(says), "{refused}");
        }
    }
}
