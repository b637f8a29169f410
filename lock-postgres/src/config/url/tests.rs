//! Tests of the URL format and of the environment variables.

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
    let default = if cfg!(feature = "tls-no-provider") { Prefer } else { Disable };
    for (url, vars, expected) in [
        ("postgres://h", "", default),
        ("postgres://h", "PGSSLMODE=disable", Disable),
        ("postgres://h?ca=/ca", "PGSSLMODE=disable", Require),
        ("postgres://h", "PGSSLMODE=verify-full", Require),
        ("postgres://h", "PGSSLMODE=prefer", default),
        ("postgres://h", "PGSSLMODE=allow PGSSLCERT=/c PGSSLKEY=/k", Disable),
        ("postgres://h?sslmode=disable", "PGSSLMODE=require", Disable),
        ("postgres://h?sslrootcert=system", "PGSSLMODE=prefer", Require),
        ("postgres://h?sslrootcert=system&sslmode=prefer", "", default),
        ("postgres://h", "PGSSLROOTCERT=system", default),
        #[cfg(unix)]
        ("postgres://%2Frun%2Fpg/db?sslrootcert=system", "", Disable),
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
    assert_eq!((config.tls.files.ca, config.tls.keeps_system_roots), (Some("/url".into()), false));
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
    for (options, expected) in [("-c+a%3D1+-c+b%3D2", "-c a=1 -c b=2"), ("-c%20a=+1", "-c a=+1")] {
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
        assert_eq!((server.get_ports(), server.get_user()), (&[5433][..], Some("app")), "{url}");
    }
}

#[test]
fn listen_can_name_another_user_and_database() {
    let listen = |option: &str| {
        let (_, config) =
            read(&format!("postgres://a.ref:pw@pooler:6543/tx?listen={option}")).unwrap();
        let server = config.listen.unwrap();
        let password = String::from_utf8(server.get_password().unwrap().to_vec()).unwrap();
        let user = server.get_user().unwrap();
        let database = server.get_dbname().unwrap();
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
        ("postgres://h?ssl=true&sslmode=disable", "twice, as `ssl` and as `sslmode`; replace"),
        ("postgres://h?pgbouncer=true?sslmode=require", "write `&` between options"),
    ] {
        let error = read(url).err().unwrap_or_else(|| panic!("{url} is accepted"));
        assert!(error.is_misconfigured() && error.to_string().contains(says), "{error}");
    }
}
