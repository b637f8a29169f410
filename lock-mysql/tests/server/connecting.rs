//! URLs, migration, TLS and server settings.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use lock_core::registry::ProviderRegistry;
use lock_core::{ErrorKind, LockClient, LockProvider as _};
use lock_harness::mysql::Server;
use lock_harness::{Shared, Tls, ca, certificate, directory};
use lock_mysql::mysql_async::OptsBuilder;
use lock_mysql::mysql_async::prelude::Queryable as _;
use lock_mysql::{MysqlConfig, MysqlProvider};
use lock_testkit::{FactorySubject, Rotation, factory_conformance};

use crate::rotation::{close_connections, create_user, set_password};
use crate::support::{Connect as _, claim, client, connect_error, grant, provider};

/// Returns a shared server that accepts both TLS and plain text.
pub(crate) fn server_with_optional_tls() -> Arc<Server> {
    static SERVER: Shared<Server> = Shared::new();
    SERVER.get(|| {
        let certificate_flag = format!("--ssl-cert={}", certificate("server.crt").display());
        let key_flag = format!("--ssl-key={}", certificate("server.key").display());
        Server::with(&[&certificate_flag, &key_flag])
    })
}

pub(crate) fn server_without_tls() -> Server {
    Server::with(&[if Server::common().is_mariadb() { "--skip-ssl" } else { "--tls-version=" }])
}

async fn rotation() -> Rotation {
    let server = server_with_optional_tls();
    let url = create_user(&server, "rotated");
    let other = Arc::clone(&server);
    Rotation::new(
        format!("{url}?migrate=on"),
        move |password| {
            set_password(&server, "rotated", &password);
            async {}
        },
        move || {
            let server = Arc::clone(&other);
            async move { close_connections(&server, "rotated").await }
        },
    )
}

factory_conformance!(urls, || async {
    let server = server_with_optional_tls();
    let port = server.port;
    FactorySubject::new(lock_mysql::factory(), format!("{}?migrate=on", server.url()))
        .at(|address| format!("mysql://app:s3cret@{address}/app?connect_timeout=500ms"))
        .secret("s3cret")
        .secret("hunter2")
        .wrong_password(format!("mysql://app:hunter2@127.0.0.1:{port}/app"))
        .several_hosts(format!("mysql://app:s3cret@127.0.0.1:{port},127.0.0.1:{port}/app"))
        .option("migrate", "on")
        .option("connections", "3")
        .option("connect_timeout", "5s")
        .option("prefix", "app:")
        .common_options()
        .tls(format!("mysql://app:s3cret@localhost:{port}/app?migrate=on"), ca())
        .rotation(rotation)
        .guarded_by(server)
        .pin_skips("")
});

#[tokio::test]
async fn lazy_provider_has_the_capabilities_of_a_connected_one() {
    let server = Server::common();
    let url = server.url();
    let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
    let connect =
        async |mode| registry.connect(&format!("{url}?migrate=on&connect={mode}")).await.unwrap();
    assert_eq!(connect("lazy").await.capabilities(), connect("eager").await.capabilities());
}

/// Covers W3.
#[tokio::test]
async fn unusable_server_is_rejected_with_advice() {
    let server = Server::start();
    let without_tables = MysqlConfig::new(server.opts());
    let (kind, message) = connect_error(without_tables.clone()).await;
    assert!(kind == ErrorKind::Misconfigured && message.contains("migrate=on"), "{message}");

    server.run("REVOKE CREATE ON app.* FROM app");
    let (kind, message) = connect_error(server.config()).await;
    assert!(kind == ErrorKind::Denied && message.contains("needs CREATE"), "{message}");

    server.run("GRANT CREATE ON app.* TO app");
    let locks = client(server.config()).await;
    let guard = locks.lock("k").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    server.run("SET GLOBAL read_only = ON");
    let (kind, message) = connect_error(server.config()).await;
    assert!(kind == ErrorKind::Unavailable && message.contains("primary"), "{message}");
    let error = locks.lock("other").try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("primary"), "{error}");
    server.run("SET GLOBAL read_only = OFF");
    guard.release().await.unwrap();
}

/// Local time would be ambiguous, since an hour repeats when daylight saving time ends.
///
/// Covers T1.
#[tokio::test]
async fn leases_do_not_depend_on_time_zones() {
    let server = Server::common();
    let in_zone = |zone: &str| {
        let set = format!("SET time_zone = '{zone}'");
        MysqlConfig::new(OptsBuilder::from_opts(server.opts()).setup(vec![set])).migrate(true)
    };
    let east = LockClient::new(MysqlProvider::connect(in_zone("+13:00")).await.unwrap());
    let west = LockClient::new(MysqlProvider::connect(in_zone("-12:00")).await.unwrap());
    let guard = west.lock("zones").acquire().await.unwrap();
    assert!(east.lock("zones").try_acquire().await.unwrap_err().is_held_by_another());
    guard.release().await.unwrap();
    let next = east.lock("zones").acquire().await.unwrap();
    assert!(west.lock("zones").try_acquire().await.unwrap_err().is_held_by_another());
    next.release().await.unwrap();
}

/// Covers B-L36.
#[tokio::test]
async fn tls_verifies_the_server() {
    let file = |name: &str| certificate(name).display().to_string();
    let server = Server::tls(Tls::ANY);
    let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
    let connect = async |host: &str, options: &str| {
        let port = server.port;
        let url = format!("mysql://app:s3cret@{host}:{port}/app?migrate=on{options}");
        registry.connect(&url).await.map_err(|error| error.to_string())
    };
    let ca = file("ca.crt");
    let locks = connect("localhost", &format!("&ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}")).await;
    locks.unwrap().lock("k").acquire().await.unwrap().release().await.unwrap();
    let client = format!("&cert={}&key={}", file("server.crt"), file("server.key"));
    connect("localhost", &format!("&sslmode=require&ca={ca}{client}")).await.unwrap();
    for (host, options, expected) in [
        ("127.0.0.1", format!("&sslmode=require&ca={ca}"), "for another host name"),
        ("localhost", "&sslmode=require".to_owned(), "set `ca`"),
        ("localhost", "&sslmode=require&ca=/no/such.pem".to_owned(), "cannot be read"),
        ("localhost", "&sslmode=disable".to_owned(), "requires TLS"),
    ] {
        let error = connect(host, &options).await.unwrap_err();
        assert!(error.contains(expected), "{options}: {error}");
    }
}

#[tokio::test]
async fn prefer_uses_plain_text_only_if_the_server_offers_no_tls() {
    let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
    let connect = async |server: &Server, options: &str| {
        let url = server.url().replace("127.0.0.1", "localhost");
        registry.connect(&format!("{url}?migrate=on&{options}")).await
    };
    let offering = server_with_optional_tls();
    connect(&offering, &format!("sslmode=prefer&ca={}", ca().display())).await.unwrap();
    let other_ca = lock_harness::certificate("self.crt");
    for options in ["sslmode=require", &format!("sslmode=prefer&ca={}", other_ca.display())] {
        let error = connect(&offering, options).await.unwrap_err();
        assert!(error.to_string().contains("set `ca`"), "{options}: {error}");
    }
    offering.run("CREATE USER encrypted REQUIRE SSL; GRANT ALL ON app.* TO encrypted");
    let url = format!("mysql://encrypted@127.0.0.1:{}/app?sslmode=prefer", offering.port);
    registry.connect(&url).await.unwrap();

    let plain = server_without_tls();
    connect(&plain, "sslmode=prefer").await.unwrap();
    let error = connect(&plain, "sslmode=require").await.unwrap_err();
    assert!(error.to_string().contains("does not support TLS"), "{error}");
}

/// Runs the command from the error message, to show that the advice works.
///
/// Covers W3.
#[tokio::test]
async fn error_explains_how_to_replace_a_certificate_without_a_host_name() {
    let files = directory();
    let path = |name: &str| files.path().join(name).display().to_string();
    let serve_with = |command: &str| {
        // The server runs as another user.
        let script = format!("{command} && chmod a+rx . host-key.pem host-cert.pem");
        let output = Command::new("sh").args(["-c", &script]).current_dir(&files).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let certificate = path("host-cert.pem");
        let key = path("host-key.pem");
        Server::with(&[&format!("--ssl-cert={certificate}"), &format!("--ssl-key={key}")])
    };
    let connect = async |server: Server| {
        let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
        let url = server.url().replace("127.0.0.1", "localhost");
        let options = format!("migrate=on&ssl-mode=VERIFY_CA&ssl-ca={}", path("ca.pem"));
        registry.connect(&format!("{url}?{options}")).await
    };
    // Like MySQL's own CA, this one has no key identifier, which some OpenSSL commands require.
    let like_mysql = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=CA \
        -addext subjectKeyIdentifier=none -addext authorityKeyIdentifier=none \
        -keyout ca-key.pem -out ca.pem \
        && openssl req -newkey rsa:2048 -nodes -subj /CN=Server -addext basicConstraints=CA:FALSE \
        -keyout host-key.pem \
        | openssl x509 -req -CA ca.pem -CAkey ca-key.pem -copy_extensions copy -out host-cert.pem";
    let error = connect(serve_with(like_mysql)).await.unwrap_err();
    assert!(error.is_misconfigured(), "{error}");
    let message = error.to_string();
    let command = message.split('`').find(|part| part.starts_with("openssl")).expect(&message);
    connect(serve_with(&command.replace("HOST", "localhost"))).await.unwrap();
}

#[tokio::test]
async fn migrate_changes_nothing_if_the_tables_exist() {
    let server = Server::start();
    provider(server.config()).await;
    // The compact format cannot index the long names of resources.
    server.run("DROP TABLE app.lock_resources; SET GLOBAL innodb_default_row_format = compact");
    provider(server.config()).await;
    assert_eq!(server.run("SHOW TABLES FROM app"), "lock_records\nlock_resources");

    server.run("REVOKE CREATE ON app.* FROM app");
    let mut backup = server.root().await;
    backup.query_drop("FLUSH TABLES WITH READ LOCK").await.unwrap();
    provider(server.config()).await;
}

/// Each provider gets its own runtime, so that no background sweep outlives it.
///
/// Covers G5.
#[test]
fn connecting_deletes_idle_records() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let server = Server::start();
    runtime().block_on(async {
        let store = provider(server.config()).await;
        let _ = grant(&store, "idle").await.release().await.unwrap();
        grant(&store, "held").await;
    });
    // Moves every time in the record, including its fencing token, back to 1970.
    server.run(
        "UPDATE app.lock_records SET idle_from = 0, \
         record = REGEXP_REPLACE(CONVERT(record USING utf8mb4), ':[0-9]{13,16}(?=[,}])', ':1') \
         WHERE name = 'idle'",
    );
    runtime().block_on(async { drop(provider(server.config()).await) });
    assert_eq!(server.run("SELECT name FROM app.lock_records"), "held");
}

/// Covers E1, I2.
#[tokio::test]
async fn locks_work_with_unusual_session_defaults() {
    let server = Server::start();
    server.run("SET GLOBAL autocommit = 0, GLOBAL sql_safe_updates = 1");
    let modes: &[_] =
        if server.is_mariadb() { &["EMPTY_STRING_IS_NULL", "ORACLE"] } else { &["ANSI"] };
    for mode in modes {
        server.run(&format!("SET GLOBAL sql_mode = '{mode},NO_BACKSLASH_ESCAPES'"));
        for config in server.configs() {
            let holder = provider(config).await;
            let observer = provider(server.config()).await;
            let lock = grant(&holder, "it's \\ ? @lock_writable").await;
            let page = observer.as_list().unwrap().list("", None).await.unwrap();
            assert_eq!(page.held.len(), 1, "{mode}");
            let _ = lock.release().await.unwrap();
        }
    }
}

/// Returns the problems that `lockctl doctor` would report.
async fn problems(provider: &MysqlProvider) -> Vec<String> {
    let findings = provider.as_examine().unwrap().examine().await.unwrap();
    findings.into_iter().filter(|one| one.advice.is_some()).map(|one| one.what).collect()
}

/// Covers W3.
#[tokio::test]
async fn examine_reports_settings_that_endanger_locks() {
    let [primary, replica] = Server::replicated(&[]);
    primary.run("GRANT PROCESS ON *.* TO app");
    let store = provider(primary.config()).await;
    replica.catch_up_with(&primary);
    let flush = "`innodb_flush_log_at_trx_commit` is 0";
    assert_eq!(problems(&store).await, [flush, "replication is asynchronous"]);

    let server = Server::with(&["--log-bin=binlog", "--innodb-flush-log-at-trx-commit=1"]);
    let store = provider(server.config()).await;
    assert_eq!(problems(&store).await, ["`sync_binlog` is 0"]);
    server.run("SET GLOBAL sync_binlog = 1");
    assert_eq!(problems(&store).await, [""; 0]);
    server.run("ALTER TABLE app.lock_records ENGINE = MyISAM");
    assert_eq!(problems(&store).await, ["the table `lock_records` uses the MyISAM engine"]);
}

/// Covers W3.
#[tokio::test]
async fn statement_logging_with_read_committed_is_a_misconfiguration() {
    let server = Server::with(&["--log-bin=binlog", "--binlog-format=STATEMENT"]);
    server.run("SET GLOBAL TRANSACTION ISOLATION LEVEL READ COMMITTED");
    let store = provider(server.config()).await;
    let error = store.lock(claim("k")).try_acquire().await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("binlog_format"), "{error}");
    assert!(problems(&store).await.iter().any(|problem| problem.contains("binlog_format")));
}
