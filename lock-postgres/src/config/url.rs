//! Reads a configuration from a URL and libpq's environment variables.

use std::net::IpAddr;
use std::path::PathBuf;

use lock_core::backend::{ProviderUrl, UrlOptions};
use lock_core::connection::{Credentials, TlsMode};
use lock_core::{Error, Result};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};

use crate::config::PostgresConfig;
use crate::config::tls::{Tls, is_socket};

const PORT: u16 = 5432;

/// The options that error messages list.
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

/// Options from libpq, sqlx, JDBC, Prisma and hosting consoles, with our name for each.
const ALIASES: [(&str, &str); 11] = [
    ("host", "socket"),
    ("hostaddr", "hostaddr"),
    ("port", "port"),
    ("dbname", "dbname"),
    ("database", "dbname"),
    ("options[]", "options[]"),
    ("channel_binding", "channel_binding"),
    ("target_session_attrs", "target_session_attrs"),
    // Ignored: poolers are detected automatically, and GSSAPI is not supported.
    ("pgbouncer", "pgbouncer"),
    ("supa", "supa"),
    ("gssencmode", "gssencmode"),
];

/// Looks up an environment variable.
type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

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
    /// | `connect_timeout` (such as `500ms`, or a number of seconds; `2s` by default) | the timeout for opening a connection |
    /// | `sslmode` | `disable` (the default): no TLS. `require`, `verify-ca` or `verify-full`: TLS with a verified certificate. `prefer`: TLS if available, verified only if `ca` is set |
    /// | `ca` (a path) | the root certificates to use instead of the system's |
    /// | `cert` and `key` (paths) | the client certificate |
    /// | `listen` (`[user[:password]@]host[:port][/database]`, or several hosts with commas) | [`listen`](Self::listen); omitted parts are taken from the URL |
    /// | `application_name` (`lock-postgres` by default) | the session name in `pg_stat_activity` and the server log |
    /// | `options` | additional session settings, such as `-c search_path=app` |
    ///
    /// The spellings of libpq and sqlx are accepted too, such as `host`, `hostaddr`, `port`,
    /// `user`, `password`, `dbname`, `sslrootcert`, `options[name]`, `channel_binding` and
    /// `target_session_attrs`, so most URLs from consoles and frameworks work unchanged.
    ///
    /// Settings that the URL omits are taken from `PGSSLMODE`, `PGSSLROOTCERT`, `PGSSLCERT`,
    /// `PGSSLKEY`, `PGPASSWORD`, `PGPASSFILE` and `~/.pgpass`. Variables that could select another
    /// server or database, such as `PGHOST` and `PGUSER`, are ignored.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL or `PGSSLMODE` is
    /// invalid.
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
        Self::parse(url, &|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn parse(url: &ProviderUrl, env: Env<'_>) -> Result<Self> {
        let given = url.connection_options(&OPTIONS, &ALIASES)?;
        let mut credentials = given.credentials(url)?;
        credentials.password = credentials.password.or_else(|| env("PGPASSWORD"));
        let mut server = Config::new();
        add_hosts(&mut server, url, &given)?;
        add_login(&mut server, credentials, given.beside("dbname", database(url))?);
        let mut mode = add_settings(&mut server, &given, env)?;
        let listen = given.get("listen").map(|address| listener(address, &server)).transpose()?;
        let mut config = Self::new(server);
        if let Some(mut listen) = listen {
            mode = mode.or(add_settings(&mut listen, &given, env)?);
            config = config.listen(listen);
        }
        config.tls = tls(mode, &given, env)?;
        config.credentials = url.credential_source().cloned();
        let default_file = match cfg!(windows) {
            true => env("APPDATA").map(|home| PathBuf::from(home).join("postgresql/pgpass.conf")),
            false => env("HOME").map(|home| PathBuf::from(home).join(".pgpass")),
        };
        config.password_files.extend(env("PGPASSFILE").map(PathBuf::from));
        config.password_files.extend(default_file);
        if let Some(schema) = given.get("schema") {
            config = config.schema(schema);
        }
        if let Some(migrate) = given.switch("migrate")? {
            config = config.migrate(migrate);
        }
        if let Some(ttl) = given.duration("idle_ttl")? {
            config = config.idle_ttl(ttl);
        }
        if let Some(max) = given.number("connections")? {
            config = config.connections(max);
        }
        config.check()?;
        Ok(config)
    }
}

/// Collects the certificate files.
fn tls(mode: Option<TlsMode>, given: &UrlOptions, env: Env<'_>) -> Result<Tls> {
    let mut tls = Tls { files: given.tls_files()?, ..Tls::default() };
    if mode.is_none() && tls.files.client.is_some() {
        return Err(Error::misconfigured("`cert` and `key` require TLS; add `sslmode=require`"));
    }
    if matches!(mode, None | Some(TlsMode::Disable)) {
        if !tls.files.is_empty() {
            let option = if tls.files.ca.is_some() { "ca" } else { "cert" };
            tracing::warn!(
                "`{option}` has no effect without `sslmode=require`: connections are not encrypted"
            );
        }
        return Ok(tls);
    }
    tls.is_preferred = mode == Some(TlsMode::Prefer);
    let spelled = given.get("sslmode").map(str::to_owned).or_else(|| env("PGSSLMODE"));
    let spelled = spelled.unwrap_or_default().to_lowercase().replace('_', "-");
    tls.checks_pinned_name = matches!(spelled.trim(), "verify-full" | "verify-identity");
    // As in sqlx, the variable adds a root, and has no effect on `prefer`. It may be meant for
    // another server, so it must not break a connection that works without it.
    if !tls.is_preferred && given.get("ca").is_none() {
        tls.files.ca = env("PGSSLROOTCERT").filter(|ca| ca != "system").and_then(if_readable);
        tls.keeps_system_roots = true;
    }
    let file = |name| env(name).and_then(if_readable);
    tls.files.client = tls.files.client.take().or_else(|| file("PGSSLCERT").zip(file("PGSSLKEY")));
    Ok(tls)
}

/// Skips a certificate file from the environment that cannot be read.
fn if_readable(file: String) -> Option<PathBuf> {
    if !file.contains("-----BEGIN")
        && let Err(error) = std::fs::File::open(&file)
    {
        tracing::warn!(file, %error, "ignoring a file named by a `PGSSL…` variable");
        return None;
    }
    Some(file.into())
}

/// Parses the `listen` address, taking the parts that it omits from `pool`.
fn listener(address: &str, pool: &Config) -> Result<Config> {
    let address = address.split_once("://").map_or(address, |(_, address)| address);
    let url = ProviderUrl::parse(&format!("postgres://{address}"))?;
    let (mut server, no_options) = (Config::new(), url.options(&[])?);
    add_hosts(&mut server, &url, &no_options)?;
    let mut own = no_options.credentials(&url)?;
    let inherited = pool.get_password().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    own.user = own.user.or(pool.get_user().map(str::to_owned));
    own.password = own.password.or(inherited);
    add_login(&mut server, own, database(&url).or(pool.get_dbname().map(str::to_owned)));
    Ok(server)
}

/// Returns the database in a URL's path.
fn database(url: &ProviderUrl) -> Option<String> {
    let path = url.path();
    let name = path.trim_matches('/');
    (!name.is_empty()).then(|| name.to_owned())
}

fn add_login(server: &mut Config, credentials: Credentials, database: Option<String>) {
    if let Some(user) = credentials.user {
        server.user(user);
    }
    if let Some(password) = credentials.password {
        server.password(password);
    }
    if let Some(database) = database {
        server.dbname(database);
    }
}

/// Adds the settings that all connections share, and returns the TLS mode if one was chosen.
fn add_settings(server: &mut Config, given: &UrlOptions, env: Env<'_>) -> Result<Option<TlsMode>> {
    if !matches!(given.get("target_session_attrs"), None | Some("any" | "read-write" | "primary")) {
        return Err(Error::misconfigured(
            "`target_session_attrs` must be `read-write`, because only the primary grants locks",
        ));
    }
    if let Some(timeout) = given.connect_timeout()? {
        server.connect_timeout(timeout);
    }
    if let Some(name) = given.get("application_name") {
        server.application_name(name);
    }
    // sqlx 0.8 leaves it to the user to escape spaces, and 0.9 does it itself. Both forms work.
    let settings = given.bracketed("options").map(|(name, value)| {
        format!("-c {name}={}", value.replace("\\ ", " ").replace(' ', "\\ "))
    });
    // Form encoders write spaces as `+`, which is otherwise literal in our URLs.
    let decoded = |text: &str| match text.starts_with("-c+") {
        true => text.replace('+', " "),
        false => text.to_owned(),
    };
    let options: Vec<_> = given.get("options").map(decoded).into_iter().chain(settings).collect();
    if !options.is_empty() {
        server.options(options.join(" "));
    }
    server.channel_binding(match given.get("channel_binding") {
        None | Some("prefer") => ChannelBinding::Prefer,
        Some("disable") => ChannelBinding::Disable,
        Some("require") => ChannelBinding::Require,
        Some(_) => {
            return Err(Error::misconfigured(
                "invalid value for `channel_binding`: expected `disable`, `prefer` or `require`",
            ));
        }
    });
    let mode = match (given.tls_mode()?, env("PGSSLMODE")) {
        // libpq also ignores the variable for a Unix socket.
        (None, Some(mode)) if !is_socket(server) => {
            // The variable must not turn off TLS that the application turns on in code.
            Some(TlsMode::parse("PGSSLMODE", &mode)?).filter(|mode| *mode != TlsMode::Disable)
        }
        (mode, _) => mode,
    };
    server.ssl_mode(match mode {
        Some(TlsMode::Disable) => SslMode::Disable,
        Some(TlsMode::Require) => SslMode::Require,
        // `Tls::mode` tells these two apart.
        Some(TlsMode::Prefer) | None => SslMode::Prefer,
    });
    Ok(mode)
}

/// Adds the hosts, or the directory of a Unix socket.
fn add_hosts(server: &mut Config, url: &ProviderUrl, given: &UrlOptions) -> Result<()> {
    let port = given.number("port")?;
    let address = given.get("hostaddr").map(str::parse::<IpAddr>).transpose();
    let address = address.map_err(|_| Error::misconfigured("`hostaddr` must be an IP address"))?;
    let overrides = |(_, own): &(_, Option<u16>)| own.zip(port).is_some_and(|(a, b)| a != b);
    if given.get("socket").is_none() && url.hosts().iter().any(overrides) {
        tracing::warn!("the URL has two ports; using the one after the host, unlike sqlx");
    }
    // As in sqlx, the option replaces a single host, which is often just a placeholder.
    let hosts: Vec<(String, _)> = match (given.get("socket"), url.hosts()) {
        (None, []) => address.iter().map(|address| (address.to_string(), port)).collect(),
        (None, hosts) => hosts.iter().map(|(host, own)| (host.clone(), own.or(port))).collect(),
        (Some(names), hosts @ ([] | [_])) => {
            let port = port.or(hosts.first().and_then(|(_, own)| *own));
            match names.starts_with('/') {
                true => vec![(names.into(), port)],
                false => names.split(',').map(|name| (name.into(), port)).collect(),
            }
        }
        (Some(_), _) => Vec::new(),
    };
    if hosts.is_empty() {
        return Err(Error::misconfigured(
            "expected `postgres://host/database`, or `postgres:///database?socket=/directory` for \
             a Unix socket",
        ));
    }
    for (host, port) in hosts {
        if cfg!(not(unix)) && host.starts_with('/') {
            return Err(Error::misconfigured(
                "Unix sockets are not supported on this platform; use `postgres://host/database`",
            ));
        }
        // On Unix, the driver treats a host that starts with `/` as a socket directory.
        server.host(host.trim_matches(['[', ']'])).port(port.unwrap_or(PORT));
    }
    if let Some(address) = address {
        server.hostaddr(address);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Source;

    fn read(url: &str) -> Result<(Config, PostgresConfig)> {
        read_with(url, "")
    }

    /// `vars` has the form `NAME=value NAME=value`.
    fn read_with(url: &str, vars: &str) -> Result<(Config, PostgresConfig)> {
        let env = |name: &str| {
            vars.split(' ').find_map(|var| Some(var.strip_prefix(name)?.strip_prefix('=')?.into()))
        };
        let config = PostgresConfig::parse(&ProviderUrl::parse(url)?, &env)?;
        let Source::Server(server) = &config.source else { unreachable!("a URL has no pool") };
        Ok(((**server).clone(), config))
    }

    #[test]
    fn pgsslmode_applies_when_the_url_is_silent() {
        use TlsMode::{Disable, Prefer, Require};
        for (url, vars, expected) in [
            ("postgres://h", "", Disable),
            ("postgres://h", "PGSSLMODE=verify-full", Require),
            ("postgres://h", "PGSSLMODE=prefer", Prefer),
            ("postgres://h", "PGSSLMODE=allow PGSSLCERT=/c PGSSLKEY=/k", Disable),
            ("postgres://h?sslmode=disable", "PGSSLMODE=require", Disable),
            ("postgres://h?sslmode=require", "PGSSLMODE=nonsense", Require),
            #[cfg(unix)]
            ("postgres:///db?host=/run/pg", "PGSSLMODE=require", Disable),
        ] {
            let (server, config) = read_with(url, vars).unwrap();
            assert_eq!(config.tls.mode(&server), expected, "{url} with {vars}");
        }
        let (_, config) = read_with("postgres://h?listen=i", "PGSSLMODE=require").unwrap();
        assert_eq!(config.tls.mode(config.listen.as_ref().unwrap()), Require);
        let error = read_with("postgres://h", "PGSSLMODE=verify-ful").unwrap_err();
        assert!(error.to_string().contains("`PGSSLMODE`"), "{error}");
    }

    #[test]
    fn environment_supplies_secrets_but_never_the_address() {
        let vars = "PGPASSWORD=env PGSSLROOTCERT=README.md PGSSLCERT=Cargo.toml PGSSLKEY=src/lib.rs \
                    PGPASSFILE=/file PGHOST=other PGPORT=1 PGDATABASE=other PGUSER=other";
        let (server, config) = read_with("postgres://h?sslmode=require", vars).unwrap();
        assert_eq!(server.get_password(), Some(&b"env"[..]));
        assert_eq!((server.get_user(), server.get_dbname()), (None, None));
        assert_eq!((server.get_hosts().len(), server.get_ports()), (1, &[5432][..]));
        assert_eq!(config.password_files, [PathBuf::from("/file")]);
        assert_eq!(
            (config.tls.files.ca, config.tls.keeps_system_roots),
            (Some("README.md".into()), true)
        );
        assert_eq!(config.tls.files.client, Some(("Cargo.toml".into(), "src/lib.rs".into())));

        let (server, config) = read_with("postgres://a:url@h?ssl=true&ca=/url", vars).unwrap();
        assert_eq!(server.get_password(), Some(&b"url"[..]));
        assert_eq!(
            (config.tls.files.ca, config.tls.keeps_system_roots),
            (Some("/url".into()), false)
        );
    }

    #[test]
    fn stale_variables_break_no_url() {
        let vars = "PGSSLROOTCERT=/missing PGSSLCERT=/missing PGSSLKEY=/missing";
        assert!(read_with("postgres://h?sslmode=require", vars).unwrap().1.tls.files.is_empty());
        let (server, _) = read_with("postgres://h", "PGSSLMODE=disable").unwrap();
        assert_eq!(server.get_ssl_mode(), SslMode::Prefer, "`tls_config` can still turn TLS on");
    }

    #[test]
    fn form_encoded_options_are_decoded() {
        for (options, expected) in
            [("-c+a%3D1+-c+b%3D2", "-c a=1 -c b=2"), ("-c%20a=+1", "-c a=+1")]
        {
            let (server, _) = read(&format!("postgres://h?options={options}")).unwrap();
            assert_eq!(server.get_options(), Some(expected));
        }
    }

    #[test]
    fn bracketed_options_become_session_settings() {
        let url = "postgres://h?options=-c%20a=1&options[b]=x%20y&options%5Bc%5D=x%5C%20y";
        assert_eq!(read(url).unwrap().0.get_options(), Some(r"-c a=1 -c b=x\ y -c c=x\ y"));
    }

    #[test]
    fn accepts_urls_from_consoles_and_other_clients() {
        for url in [
            "postgresql://neondb_owner:pw@ep-x-pooler.eu.aws.neon.tech/neondb?sslmode=require&channel_binding=require",
            "postgres://postgres.ref:pw@aws-0-eu.pooler.supabase.com:6543/postgres?sslmode=require&supa=base-pooler.x&pgbouncer=true",
            "postgresql://app:pw@db-1:5432/app?connection_limit=5&connect_timeout=10",
            "postgresql://app:pw@db-1/app?sslmode=verify-full&sslrootcert=system",
            "postgres://app:pw@db-1/app?ssl=true",
            "jdbc:postgresql://db-1:5432/app?user=app&password=pw&ssl=true",
            "postgresql:///app?host=db-1&port=5432&user=app&password=pw&target_session_attrs=read-write",
            "postgres://app:pw@placeholder/app?host=db-1&statement-cache-capacity=0",
            "postgres:///app?hostaddr=127.0.0.1&user=app&password=pw&ssl-mode=allow",
            "postgres://app:pw@db-1/app/?gssencmode=disable",
        ] {
            let (server, _) = read(url).unwrap_or_else(|error| panic!("{url}: {error}"));
            assert_eq!(server.get_hosts().len(), 1, "{url}");
            assert_eq!(server.get_password(), Some(&b"pw"[..]), "{url}");
            let database = server.get_dbname().unwrap();
            assert!(["app", "neondb", "postgres"].contains(&database), "{url}: {database}");
        }
        let (_, config) = read("postgres://db-1?connection_limit=5&sslrootcert=/ca.pem").unwrap();
        assert_eq!((config.connections, config.tls.files.ca), (5, Some("/ca.pem".into())));
    }

    #[test]
    #[cfg(unix)]
    fn socket_urls_keep_the_user_and_port() {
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
    fn listen_can_name_another_user_and_database() {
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
    fn invalid_options_are_rejected_with_advice() {
        for (url, says) in [
            ("postgres://h?sslmode=maybe", "`disable`, `prefer` or `require`"),
            ("postgres://h?hostaddr=db-1", "must be an IP address"),
            ("postgres://h?cert=/c.pem", "`cert` and `key` must be set together"),
            ("postgres://a@h?user=b", "sets `user` twice"),
            ("postgres://h?target_session_attrs=standby", "must be `read-write`"),
            ("postgres://h?connect_timeout=0", "`connect_timeout` is zero"),
            ("postgres://h?connections=many", "must be a number"),
            ("postgres://h?prefx=a", "available: schema, migrate"),
            ("postgres:///app", "?socket=/directory"),
            ("postgres://h?ssl=true&sslmode=require", "`sslmode` is given twice"),
        ] {
            let error = read(url).err().unwrap_or_else(|| panic!("{url} is accepted"));
            assert!(error.is_misconfigured() && error.to_string().contains(says), "{error}");
        }
    }
}
