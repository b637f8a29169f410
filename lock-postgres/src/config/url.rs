//! Reads a configuration from a URL and libpq's environment variables.

use std::net::IpAddr;
use std::path::PathBuf;

use lock_core::backend::{ProviderUrl, UrlOptions};
use lock_core::connection::{Credentials, TlsFiles, TlsMode};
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
const ALIASES: [(&str, &str); 13] = [
    ("host", "socket"),
    ("hostaddr", "hostaddr"),
    ("port", "port"),
    ("dbname", "dbname"),
    ("database", "dbname"),
    ("options[]", "options[]"),
    ("channel_binding", "channel_binding"),
    ("channelBinding", "channel_binding"),
    ("target_session_attrs", "target_session_attrs"),
    // Ignored: poolers are detected automatically, requests have their own timeout, and GSSAPI is
    // not supported.
    ("pool_timeout", "pool_timeout"),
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
    /// | `sslmode` | `prefer` (the default with the `tls` feature): TLS if available, unverified. `require`, `verify-ca` or `verify-full`: TLS with a verified certificate. `disable`: no TLS |
    /// | `ca` (a path) | the root certificates to use instead of the system's, which rules out plain text. `system` without an `sslmode` means `sslmode=require` |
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
        if mode != Some(TlsMode::Require) && env("PGSSLROOTCERT").as_deref() == Some("system") {
            tracing::warn!(
                "`PGSSLROOTCERT=system` has no effect without `sslmode=require`: the server's \
                 certificate is not verified"
            );
        }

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
    let files = given.tls_files()?;
    let mut tls = Tls { has_own_files: !files.is_empty(), files, asked: mode, ..Tls::default() };
    if rules_out_tls(given)? {
        if tls.has_own_files {
            let option = if tls.files.ca.is_some() { "ca" } else { "cert" };
            tracing::warn!(
                "`{option}` has no effect without `sslmode=require`: connections are not encrypted"
            );
        }
        return Ok(tls);
    }

    if matches!(mode, None | Some(TlsMode::Disable)) {
        if tls.files.client.is_some() {
            return Err(Error::misconfigured(
                "`cert` and `key` require TLS; add `sslmode=require`",
            ));
        }
        // Nobody asked for TLS, so files that cannot be used deserve no warning.
        let file = |name| env(name).map(PathBuf::from).filter(|file| file.is_file());
        let mut ambient = TlsFiles::default();
        ambient.client = file("PGSSLCERT").zip(file("PGSSLKEY"));
        tls.files.client = ambient.read().ok().and(ambient.client);
        tls.has_optional_client = true;
        return Ok(tls);
    }

    let is_preferred = mode == Some(TlsMode::Prefer);
    if is_preferred && cfg!(not(feature = "tls-no-provider")) && !tls.has_own_files {
        tracing::warn!("`sslmode=prefer`: this build has no TLS; using plain text");
    }
    let spelled = given.get("sslmode").map(str::to_owned).or_else(|| env("PGSSLMODE"));
    let spelled = spelled.unwrap_or_default().to_lowercase().replace('_', "-");
    tls.checks_pinned_name = matches!(spelled.trim(), "verify-full" | "verify-identity");

    // As in sqlx, the variable adds a root, and has no effect on `prefer`. It may be meant for
    // another server, so it must not break a connection that works without it.
    if !is_preferred && given.get("ca").is_none() {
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
    let mut server = Config::new();
    let no_options = url.options(&[])?;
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
    add_server_options(server, given);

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

    // A Unix socket has no TLS, so there it takes an explicit `sslmode` to insist on it.
    let mode = given.tls_mode()?.filter(|_| given.get("sslmode").is_some() || !is_socket(server));
    let mode = match (mode, env("PGSSLMODE")) {
        // libpq also ignores the variable for a Unix socket.
        (None, Some(mode)) if !is_socket(server) => Some(TlsMode::parse("PGSSLMODE", &mode)?),
        (mode, _) => mode,
    };

    server.ssl_mode(match mode {
        Some(TlsMode::Require) => SslMode::Require,
        _ if rules_out_tls(given)? => SslMode::Disable,
        // `Tls::mode` decides, since the application may still turn TLS on.
        _ => SslMode::Prefer,
    });
    Ok(mode)
}

/// Returns whether the URL itself rules out TLS. `allow` does not if the URL names a certificate.
fn rules_out_tls(given: &UrlOptions) -> Result<bool> {
    let is_allow = given.get("sslmode").is_some_and(|mode| mode.eq_ignore_ascii_case("allow"));
    Ok(given.tls_mode()? == Some(TlsMode::Disable) && (!is_allow || given.tls_files()?.is_empty()))
}

/// Adds the server's own settings, given as `options=…` or `options[name]=value`.
fn add_server_options(server: &mut Config, given: &UrlOptions) {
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
}

/// Adds the hosts, or the directory of a Unix socket.
fn add_hosts(server: &mut Config, url: &ProviderUrl, given: &UrlOptions) -> Result<()> {
    let port = given.number("port")?;
    let address = given.get("hostaddr").map(str::parse::<IpAddr>).transpose();
    let address = address.map_err(|_| Error::misconfigured("`hostaddr` must be an IP address"))?;

    let has_other_port = |(_, own): &(_, Option<u16>)| own.zip(port).is_some_and(|(a, b)| a != b);
    if given.get("socket").is_none() && url.hosts().iter().any(has_other_port) {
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
mod tests;
