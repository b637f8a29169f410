//! Parses a [`RedisConfig`] from a URL.

use std::time::Duration;

use lock_core::__private::without_settings;
use lock_core::Result;
use lock_core::backend::{ProviderUrl, UrlOptions};
use lock_core::connection::TlsMode;

use super::builder::RedisConfig;
use crate::error::misconfigured;

const SERVER_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// Options accepted in every URL.
pub(crate) const URL_OPTIONS: [&str; 5] =
    ["prefix", "server_checks", "eviction_check", "connect_timeout", "fencing_ttl"];

/// Options accepted only with TLS.
pub(crate) const TLS_OPTIONS: [&str; 3] = ["ca", "cert", "key"];

/// Options of other Redis clients, each paired with our name for it.
pub(crate) const OPTION_ALIASES: [(&str, &str); 3] =
    [("keyPrefix", "prefix"), ("protocol", "protocol"), ("family", "family")];

/// Options for topologies with a single master.
const REPLICAS_OPTIONS: [&str; 2] = ["replicas", "replicas_timeout"];

/// Default timeout for replica acknowledgements, which is ample for a nearby replica.
const REPLICAS_TIMEOUT: Duration = Duration::from_millis(100);

impl RedisConfig {
    /// Parses a configuration from a URL.
    ///
    /// | URL | meaning |
    /// |---|---|
    /// | `redis://[[user]:password@]host[:port][/database]` | a single server over TCP |
    /// | `redis+unix://[[user]:password@]/path/to/socket` | a Unix socket; select a database with `?db=1` |
    /// | `redis+sentinel://[[user]:password@]host[:port],…/service` | the master reported by these sentinels |
    /// | `redis+cluster://[[user]:password@]host[:port],…` | a cluster with these seed nodes |
    /// | `rediss://…`, `rediss+sentinel://…`, `rediss+cluster://…` | the same [over TLS](Self::over_tls) |
    ///
    /// | option | equivalent method |
    /// |---|---|
    /// | `prefix` | [`prefix`](Self::prefix) |
    /// | `server_checks` (`on` or `off`) | [`server_checks`](Self::server_checks) |
    /// | `eviction_check` (`on` or `off`) | [`eviction_check`](Self::eviction_check) |
    /// | `connect_timeout` (such as `500ms`) | [`connect_timeout`](Self::connect_timeout) |
    /// | `fencing_ttl` (such as `1h`) | [`fencing_ttl`](Self::fencing_ttl) |
    /// | `ca` (a path, with TLS) | [`ca`](Self::ca) |
    /// | `cert` and `key` (paths, with TLS) | [`client_certificate`](Self::client_certificate) |
    /// | `replicas` (a number), `replicas_timeout` (`100ms` by default) | [`replicas`](Self::replicas) |
    /// | `db` (not in a cluster) | [`database`](Self::database) |
    /// | `sentinel_user` | [`sentinel_user`](Self::sentinel_user) |
    /// | `sentinel_password` | [`sentinel_password`](Self::sentinel_password) |
    ///
    /// The [common connection options](ProviderUrl::connection_options) are also accepted. For
    /// example, `redis://…?ssl=true` is equivalent to `rediss://…`.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL is invalid, with a
    /// message that shows the expected form. If the topology does not support an option, the
    /// message lists the ones it does.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::backend::ProviderUrl;
    /// # use lock_redis::RedisConfig;
    /// # fn main() -> lock_core::Result<()> {
    /// let url = ProviderUrl::parse("redis://db-1/3?prefix=app:&connect_timeout=500ms")?;
    /// let config = RedisConfig::from_url(&url)?;
    ///
    /// let typo = ProviderUrl::parse("redis://db-1/?prefx=app:")?;
    /// assert!(RedisConfig::from_url(&typo).unwrap_err().is_misconfigured());
    /// # Ok(())
    /// # }
    /// ```
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let (scheme, topology) = url.scheme().split_once('+').unwrap_or((url.scheme(), ""));
        let tls = match (scheme, topology) {
            ("redis", "" | "unix" | "sentinel" | "cluster") => false,
            ("rediss", "" | "sentinel" | "cluster") => true,
            _ => {
                return misconfigured(format!(
                    "`{}` is not a scheme this provider supports; use `redis://` for a single \
                     server",
                    url.scheme()
                ));
            }
        };

        // Which options are valid depends on the scheme.
        let mut known = URL_OPTIONS.to_vec();
        known.extend(tls.then_some(TLS_OPTIONS).into_iter().flatten());
        known.extend(match topology {
            "sentinel" => &["db", "sentinel_user", "sentinel_password"][..],
            "cluster" => &[],
            _ => &["db"],
        });
        known.extend((topology != "cluster").then_some(REPLICAS_OPTIONS).into_iter().flatten());
        let given = url.connection_options(&known, &OPTION_ALIASES)?;

        let config = match topology {
            "unix" => unix_socket(url)?,
            "sentinel" => sentinels(url, &given)?,
            "cluster" => cluster(url)?,
            _ => {
                let (host, port) = only_host(url)?;
                return Self::for_host(url, &given, tls, host, port);
            }
        };

        let config = config.database(database(given.get("db").unwrap_or_default())?);
        config.with_url_options(url, &given, tls)
    }

    /// Builds the configuration for one of the hosts in a URL.
    pub(crate) fn for_host(
        url: &ProviderUrl,
        given: &UrlOptions,
        tls: bool,
        host: &str,
        port: Option<u16>,
    ) -> Result<Self> {
        let config = Self::tcp(strip_brackets(host), port.unwrap_or(SERVER_PORT));
        let path = url.path();
        let number = match (path.trim_matches('/'), given.get("db")) {
            (path, None) => path,
            ("", Some(option)) => option,
            _ => {
                return misconfigured(
                    "the URL specifies its database twice; remove the `db` option",
                );
            }
        };
        config.database(database(number)?).with_url_options(url, given, tls)
    }

    /// Applies the URL's options and credentials.
    fn with_url_options(
        mut self,
        url: &ProviderUrl,
        given: &UrlOptions,
        tls: bool,
    ) -> Result<Self> {
        if uses_tls(given, tls)? {
            self = self.over_tls();
        } else if let Some(option) = TLS_OPTIONS.iter().find(|option| given.get(option).is_some()) {
            return misconfigured(format!(
                "`{option}` is for TLS, which this URL does not enable; write `rediss` instead of \
                 `redis`"
            ));
        }
        self.files = given.tls_files()?;

        if let Some(prefix) = given.get("prefix") {
            self = self.prefix(prefix);
        }
        if let Some(on) = given.switch("server_checks")? {
            self = self.server_checks(on);
        }
        if let Some(on) = given.switch("eviction_check")? {
            self = self.eviction_check(on);
        }
        if let Some(limit) = given.connect_timeout()? {
            self = self.connect_timeout(limit);
        }
        if let Some(time) = given.duration("fencing_ttl")? {
            self = self.fencing_ttl(time);
        }

        if let Some(count) = given.get("replicas") {
            let Ok(count) = count.parse() else {
                let count = if_a_word(count);
                return misconfigured(format!("`replicas` is `{count}`; expected a number"));
            };
            let limit = given.duration("replicas_timeout")?;
            self = self.replicas(count, limit.unwrap_or(REPLICAS_TIMEOUT));
        } else if given.get("replicas_timeout").is_some() {
            return misconfigured(
                "`replicas_timeout` has no effect without `replicas`; set `replicas` too, or \
                 remove it",
            );
        }

        if !matches!(given.get("protocol"), None | Some("3" | "resp3")) {
            return misconfigured("only RESP3 is supported; remove `protocol`");
        }

        self.login = given.credentials(url)?;
        self.source = url.credential_source().cloned();
        Ok(self)
    }
}

/// Returns whether the scheme or `sslmode` enables TLS.
fn uses_tls(given: &UrlOptions, by_scheme: bool) -> Result<bool> {
    match given.tls_mode()? {
        None => Ok(by_scheme),
        Some(TlsMode::Require) => Ok(true),
        Some(TlsMode::Disable) if !by_scheme => Ok(false),
        Some(TlsMode::Disable) => {
            misconfigured("the scheme enables TLS, but `sslmode` disables it; remove `sslmode`")
        }
        Some(TlsMode::Prefer) => {
            misconfigured("Redis cannot negotiate TLS; set `sslmode` to `require` or `disable`")
        }
    }
}

fn unix_socket(url: &ProviderUrl) -> Result<RedisConfig> {
    if !url.hosts().is_empty() {
        return misconfigured("a unix socket has no host; write `redis+unix:///path/to/socket`");
    }
    if matches!(url.path().as_str(), "" | "/") {
        return misconfigured("write the socket as `redis+unix:///path/to/socket`");
    }
    Ok(RedisConfig::unix(url.path()))
}

fn cluster(url: &ProviderUrl) -> Result<RedisConfig> {
    if url.hosts().is_empty() || !url.path().trim_matches('/').is_empty() {
        let form = "`redis+cluster://host1,host2`; cluster locks always use database 0";
        return misconfigured(format!("write the cluster as {form}"));
    }

    let nodes = url.hosts().iter();
    let nodes = nodes.map(|(host, port)| (strip_brackets(host), port.unwrap_or(SERVER_PORT)));
    Ok(RedisConfig::cluster(nodes))
}

fn sentinels(url: &ProviderUrl, given: &UrlOptions) -> Result<RedisConfig> {
    let service = url.path().trim_matches('/').to_owned();
    if url.hosts().is_empty() || service.is_empty() {
        return misconfigured(
            "write the sentinels as `redis+sentinel://host1,host2,host3/service`",
        );
    }
    if service.contains('/') {
        let service = without_settings(&service);
        return misconfigured(format!(
            "`{service}` is not a valid service name; select a database with `?db=1`"
        ));
    }

    let hosts = url.hosts().iter();
    let hosts = hosts.map(|(host, port)| (strip_brackets(host), port.unwrap_or(SENTINEL_PORT)));
    let mut config = RedisConfig::sentinel(service, hosts);

    if let Some(user) = given.get("sentinel_user") {
        config = config.sentinel_user(user);
    }
    if let Some(password) = given.get("sentinel_password") {
        config = config.sentinel_password(password);
    }
    Ok(config)
}

/// Strips the brackets from an IPv6 address, as the driver requires.
fn strip_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

fn only_host(url: &ProviderUrl) -> Result<(&str, Option<u16>)> {
    match url.hosts() {
        [(host, port)] => Ok((host, *port)),
        [] => misconfigured("the URL has no host; write `redis://host:port/database`"),
        _ => misconfigured(
            "the URL has several hosts; write `redlock://host1,host2,host3` for a quorum, \
             `redis+sentinel://host1,host2/service` for sentinels, `redis+cluster://host1,host2` \
             for a cluster",
        ),
    }
}

fn database(number: &str) -> Result<u32> {
    if number.is_empty() {
        return Ok(0);
    }
    number.parse().or_else(|_| {
        misconfigured(format!(
            "`{}` is not a database number; expected an integer such as `0`",
            if_a_word(number)
        ))
    })
}

/// Hides anything but a short word, since a password may have been pasted after a number.
fn if_a_word(text: &str) -> &str {
    if text.len() <= 8 && text.bytes().all(|byte| byte.is_ascii_lowercase()) { text } else { "…" }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn read(url: &str) -> Result<RedisConfig> {
        RedisConfig::from_url(&ProviderUrl::parse(url).unwrap())
    }

    #[test]
    fn parses_every_topology() {
        let shown = |url| format!("{:?}", read(url).unwrap().topology);
        assert_eq!(shown("redis://h"), r#"Tcp { host: "h", port: 6379 }"#);
        assert_eq!(shown("redis://[::1]:7/3"), r#"Tcp { host: "::1", port: 7 }"#);
        let config = read("rediss://h?ca=/etc/ca.pem").unwrap();
        assert!(config.over_tls && config.files.ca == Some("/etc/ca.pem".into()));
        let sentinels = shown("redis+sentinel://a,[::1]:7/main?sentinel_password=hunter2");
        assert!(sentinels.contains(r#"service: "main", hosts: [("a", 26379), ("::1", 7)]"#));
        assert_eq!(shown("redis+unix:///run/r.sock"), r#"Unix { path: "/run/r.sock" }"#);
        assert_eq!(read("redis+unix:///run/r.sock?db=4").unwrap().database, 4);
        assert_eq!(read("redis://h?db=3").unwrap().database, 3);
        let config = read("redis://:p%40ss@h/3?prefix=a%3A&connect_timeout=250ms").unwrap();
        assert_eq!(config.database, 3);
        assert_eq!(config.login.password.as_deref(), Some("p@ss"));
        assert_eq!(config.options.prefix, "a:");
        assert_eq!(config.options.connect_timeout, Duration::from_millis(250));
    }

    #[test]
    fn invalid_url_errors_show_the_expected_form() {
        let why = |url| read(url).unwrap_err().to_string();
        assert!(why("redis:///0").contains("write `redis://host:port/database`"));
        assert!(why("redis://a,b").contains("several hosts"));
        assert!(why("redis://h/zero").contains("`zero` is not a database"));
        assert!(why("redis+sentinel://h").contains("`redis+sentinel://host1,host2,host3/service`"));
        assert!(
            why("redis+sentinel:///s").contains("`redis+sentinel://host1,host2,host3/service`")
        );
        assert!(why("redis+sentinel://h/s/3").contains("`s/3` is not a valid service name"));
        assert!(why("redis+what://h").contains("`redis+what` is not a scheme"));
        assert!(why("redis+unix://h/x").contains("a unix socket has no host; write `redis+unix:/"));
        assert!(why("redis+unix://").contains("redis+unix:///path/to/socket"));
        assert!(why("redis://h/1?db=2").contains("its database twice"));

        assert!(why("rediss://h?cert=x").contains("must be set together"));
        assert!(why("rediss://h?ssl_cert_reqs=none").contains("always verified"));
        assert!(why("redis://a:b@h?password=c").contains("sets `password` twice"));
        assert!(why("redis://h?ca=x").contains("`ca` is for TLS"));
        assert!(why("redis://h?server_checks=no").contains("expected `on` or `off`"));
        assert!(why("redis://h?connect_timeout=x").contains("must be a duration such as"));
        assert!(why("rediss://h?sslmode=disable").contains("remove `sslmode`"));
        assert!(why("redis://h?sslmode=prefer").contains("cannot negotiate TLS"));
    }

    /// URLs as printed by cloud consoles, frameworks and other clients.
    #[test]
    fn accepts_urls_of_other_clients() {
        let config = read("rediss://default:pw@eu1-x.upstash.io:6379").unwrap();
        assert!(config.over_tls && config.login.password.as_deref() == Some("pw"));
        let config = read("rediss://:pw@x.cache.amazonaws.com:6379/0?ssl_cert_reqs=CERT_REQUIRED");
        assert_eq!(config.unwrap().login.user, None);
        let config = read("redis+unix://app@/run/r.sock?db=2&password=pw").unwrap();
        assert_eq!((config.login.user.as_deref(), config.database), (Some("app"), 2));
        let config = read("rediss://h?ssl_ca_certs=/ca&ssl_certfile=/c&ssl_keyfile=/k").unwrap();
        assert_eq!(config.files.client, Some(("/c".into(), "/k".into())));
        let config = read("redis://default:pw@redis.railway.internal:6379?family=0").unwrap();
        assert!(!config.over_tls);
        assert_eq!(read("redis://h/0?keyPrefix=app:").unwrap().options.prefix, "app:");
    }

    #[test]
    fn debug_redacts_passwords() {
        for url in ["redis://me:hunter2@h", "redis+sentinel://h/s?sentinel_password=hunter2"] {
            assert!(!format!("{:?}", read(url).unwrap()).contains("hunter2"));
        }
    }

    /// Without the `tls` feature, the address is rejected later instead of being downgraded.
    ///
    /// Covers R-31.
    #[test]
    fn tls_url_never_falls_back_to_plaintext() {
        let address = read("rediss://h").unwrap().fixed_address().unwrap();
        assert_matches!(address, redis::ConnectionAddr::TcpTls { insecure: false, .. });
    }
}
