//! Rotations that the test kit does not cover: an application's pool, and certificate files.

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::connection::{CredentialSource, Credentials};
use lock_core::registry::ProviderRegistry;
use lock_core::{LockClient, LockProvider as _};
use lock_harness::mysql::Server;
use lock_harness::{Proxy, directory};
use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::prelude::Queryable as _;
use lock_mysql::mysql_async::{Opts, Pool};
use lock_testkit::internals::logins;

use crate::support::{Connect as _, claim, provider};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a user with the password `first`, and returns its URL.
pub(crate) fn create_user(server: &Server, user: &str) -> String {
    server.run(&format!("CREATE USER {user} IDENTIFIED BY 'first'; GRANT ALL ON app.* TO {user}"));
    format!("mysql://{user}:first@127.0.0.1:{}/app", server.port)
}

pub(crate) fn set_password(server: &Server, user: &str, password: &str) {
    server.run(&format!("ALTER USER {user} IDENTIFIED BY '{password}'"));
}

pub(crate) async fn close_connections(server: &Server, user: &str) {
    let mut root = server.root().await;
    let sessions = format!("SELECT id FROM information_schema.processlist WHERE user = '{user}'");
    for id in root.query::<u64, _>(sessions).await.unwrap() {
        // The session may have ended in the meantime.
        let _ = root.query_drop(format!("KILL {id}")).await;
    }
}

#[tokio::test]
async fn dedicated_connections_take_over_when_the_pools_password_is_rejected() {
    let server = Server::common();
    let url = format!("{}?prefer_socket=false", create_user(&server, "pooled"));
    let current = Arc::new(Mutex::new(Credentials::default()));
    let published = Arc::clone(&current);
    let source = CredentialSource::from_fn(move |_| {
        std::future::ready(Ok::<_, ()>(published.lock().unwrap().clone()))
    });
    // Without idle connections, the pool has to log in for every request.
    let pool = Pool::new(Opts::from_url(&format!("{url}&pool_min=0")).unwrap());
    let store = provider(MysqlConfig::pool(pool).credentials(source)).await;
    let locks = LockClient::builder(store.clone()).request_timeout(TIMEOUT).build().unwrap();
    let guard = locks.lock("pooled").ttl(TIMEOUT * 10).acquire().await.unwrap();

    set_password(&server, "pooled", "second");
    close_connections(&server, "pooled").await;
    let attempt = async || store.lock(claim("pooled/other")).try_acquire().await.unwrap_err();
    let mut error = attempt().await;
    // The first request finds a closed connection if a slow pool was already being bypassed.
    if error.is_disconnected() {
        error = attempt().await;
    }
    assert!(error.is_login_pending(), "{error}");

    *current.lock().unwrap() = Credentials::from_password("second");
    guard.renew().await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn lock_survives_a_new_certificate_authority() {
    let files = directory();
    let path = |name: &str| files.path().join(name).display().to_string();
    let issue = || {
        let request = "openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        // The server runs as another user.
        let script = format!(
            "{request} -x509 -subj /CN=CA -keyout ca.key -out ca.crt \
             && {request} -subj /CN=host -addext subjectAltName=IP:127.0.0.1 -keyout host.key \
             | openssl x509 -req -CA ca.crt -CAkey ca.key -copy_extensions copy -out host.crt \
             && chmod a+rx . ca.crt host.key host.crt"
        );
        let output = Command::new("sh").args(["-c", &script]).current_dir(&files).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    issue();
    // MySQL reloads a certificate only if it can verify it.
    let options = [("ca", "ca.crt"), ("cert", "host.crt"), ("key", "host.key")];
    let options = options.map(|(option, file)| format!("--ssl-{option}={}", path(file)));
    let server = Server::with(&options.each_ref().map(String::as_str));
    let url = format!("{}?migrate=on&sslmode=require&ca={}", server.url(), path("ca.crt"));
    let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
    let store = registry.provider(&url).await.unwrap();
    let locks = LockClient::builder(store).request_timeout(TIMEOUT).build().unwrap();
    let guard = locks.lock("k").ttl(TIMEOUT * 10).acquire().await.unwrap();

    issue();
    server.run(if server.is_mariadb() { "FLUSH SSL" } else { "ALTER INSTANCE RELOAD TLS" });
    close_connections(&server, "app").await;
    guard.renew().await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn locks_survive_a_retired_user_and_a_hanging_source() {
    let server = Server::start();
    provider(MysqlConfig::new(server.opts()).migrate(true)).await;
    create_user(&server, "successor");
    // Unlike privileges on a database, those on a table are checked for every statement.
    server.run(
        "CREATE USER retired IDENTIFIED BY 'first'; GRANT ALL ON app.lock_records TO retired; \
         GRANT ALL ON app.lock_resources TO retired",
    );
    let connect = async |source| {
        let proxy = Proxy::to(server.port);
        let address = Opts::from_url(&format!("mysql://127.0.0.1:{}/app", proxy.port)).unwrap();
        let store = provider(MysqlConfig::new(address).credentials(source)).await;
        (LockClient::new(store), move |on| proxy.refuse(on))
    };
    let users = ["retired", "successor"].map(|user| Credentials::new(user, "first"));
    logins::check(connect, users, async || drop(server.run("DROP USER retired"))).await;
}
