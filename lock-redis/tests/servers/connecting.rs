//! Connection errors that operators run into, and the remedies that they name.

use std::fmt::Display;
use std::time::Duration;

use lock_core::registry::ProviderRegistry;
use lock_core::{Error, ErrorKind, LockClient};
use lock_harness::redis::{Cluster, PASSWORD, Sentinels, Server};
use lock_harness::{Tls, ca, certificate};
use lock_redis::{RedisConfig, RedisOptions, RedisProvider};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::support::{Connect as _, released, soon};

async fn open(url: impl Display) -> Result<LockClient, Error> {
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    registry.connect(&url.to_string()).await
}

/// Asserts that connecting fails with an error of this kind whose message contains `expected`.
async fn assert_fails(url: impl Display, kind: ErrorKind, expected: &str) {
    let url = url.to_string();
    let error = open(&url).await.err().unwrap_or_else(|| panic!("{url} was accepted"));
    assert_eq!(error.kind(), kind, "{url}: {error:#}");
    assert!(error.to_string().contains(expected), "{url}: {error}");
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_errors_name_the_remedy() {
    use ErrorKind::Misconfigured;
    let with_tls = Server::tls(Tls::ANY);
    let without = Server::start();
    let ca = ca().display().to_string();
    let secure = with_tls.port;
    let port = without.port;
    assert_fails(format!("rediss://localhost:{secure}"), Misconfigured, "set `ca`").await;
    let other_name = format!("rediss://127.0.0.1:{secure}?ca={ca}");
    assert_fails(other_name, Misconfigured, "another host name").await;
    let plain = format!("rediss://localhost:{port}?ca={ca}&connect_timeout=1s");
    assert_fails(plain, ErrorKind::Unavailable, "check that it accepts TLS").await;
    // The server sends an alert and closes the connection, but the alert is sometimes lost.
    let error = open(format!("redis://localhost:{secure}")).await.unwrap_err();
    assert!(error.to_string().contains("write `rediss://`"), "{error:#}");
}

///
#[tokio::test]
async fn errors_identify_tls_files_with_the_wrong_content() {
    let server = Server::tls(Tls::ANY);
    let ca = ca();
    let cert = certificate("server.crt");
    let key = certificate("server.key");
    let ca = ca.display();
    let cert = cert.display();
    let key = key.display();
    for (options, expected) in [
        (format!("ca={key}"), format!("the `ca` file `{key}` has no `CERTIFICATE` section")),
        (
            format!("ca={ca}&cert={key}&key={cert}"),
            format!("the `cert` file `{key}` has no `CERTIFICATE` section"),
        ),
        (format!("ca={ca}&cert={ca}&key={key}"), "does not belong to the certificate".to_owned()),
    ] {
        let url = format!("rediss://localhost:{}?{options}", server.port);
        assert_fails(url, ErrorKind::Misconfigured, &expected).await;
    }
}

///
#[tokio::test]
async fn untidy_tls_files_are_read() {
    let server = Server::tls(Tls::ANY);
    let files = ["ca.crt", "server.crt", "server.key"].map(lock_harness::untidy_certificate);
    let [ca, cert, key] = files.each_ref().map(|file| file.display());
    let url = format!("rediss://localhost:{}?ca={ca}&cert={cert}&key={key}", server.port);
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    registry.connect(&format!("{url}&connect_timeout=60s")).await.unwrap();
}

/// Redis requires one by default.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_can_require_a_client_certificate() {
    let mut arguments = Server::tls_arguments(Tls::ANY);
    let place = arguments.iter().position(|one| one == "--tls-auth-clients").unwrap();
    arguments[place + 1] = "yes".into();
    let server = Server::with_file("", &arguments);
    let url = format!("rediss://localhost:{}?ca={}", server.port, ca().display());
    assert_fails(&url, ErrorKind::Misconfigured, "set `cert` and `key`").await;
    let cert = certificate("server.crt");
    let key = certificate("server.key");
    let own = format!("{url}&cert={}&key={}", cert.display(), key.display());
    released(open(own).await.unwrap().lock("k").acquire().await.unwrap()).await;
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mixing_up_cluster_and_standalone_urls_is_explained() {
    let cluster = Cluster::start(60_000);
    let node = &cluster.servers[cluster.home("here")];
    let locks = LockClient::new(RedisProvider::connect(node.config()).await.unwrap());
    released(locks.lock("here").acquire().await.unwrap()).await;
    let elsewhere =
        (0..).map(|n| format!("k{n}")).find(|key| cluster.home(key) != cluster.home("here"));
    let error = soon(locks.lock(elsewhere.unwrap()).wait_forever().acquire()).await.unwrap_err();
    assert!(
        error.is_misconfigured() && error.to_string().contains("`redis+cluster://`"),
        "{error}"
    );

    let single = Server::start();
    let url = format!("redis+cluster://127.0.0.1:{}", single.port);
    assert_fails(url, ErrorKind::Misconfigured, "not in cluster mode").await;
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connecting_to_the_wrong_kind_of_server_is_explained() {
    use ErrorKind::{Denied, Misconfigured, Unavailable};
    let deployment = Sentinels::start(Duration::from_secs(60));
    let url = deployment.url();
    let sentinel = url.split(['/', ',', '?']).nth(2).unwrap();
    assert_fails(format!("redis://{sentinel}"), Misconfigured, "this is a sentinel").await;
    assert_fails(format!("redis+sentinel://{sentinel}/other"), Unavailable, "check the name").await;
    deployment.sentinels[0].ok(&["ACL", "SETUSER", "default", &format!(">{PASSWORD}")]);
    assert_fails(format!("redis+sentinel://{sentinel}/main"), Denied, "`sentinel_password`").await;

    let server = Server::start();
    server.command(&format!("CONFIG SET requirepass {PASSWORD}"));
    let address = format!("127.0.0.1:{}", server.port);
    let open = format!("redis+sentinel://:{PASSWORD}@{address}/main?sentinel_password={PASSWORD}");
    assert_fails(open, Misconfigured, "not a sentinel").await;

    let web = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = web.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut browser, _)) = web.accept().await {
            let _ = browser.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
            let _ = browser.read(&mut [0; 1024]).await;
        }
    });
    assert_fails(format!("redis://{address}"), Misconfigured, "does not speak the Redis protocol")
        .await;
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redlock_errors_identify_the_failing_node() {
    let good = Server::start();
    let evicts = Server::with(&["--maxmemory-policy", "allkeys-lru"]);
    let more = Server::start();
    let url = format!(
        "redlock://127.0.0.1:{},127.0.0.1:{},127.0.0.1:{}",
        good.port, evicts.port, more.port
    );
    assert_fails(&url, ErrorKind::Misconfigured, "node 2: the server's maxmemory-policy").await;
    drop((evicts, more));
    assert_fails(&url, ErrorKind::Unavailable, "; node 2: the server refused the connection").await;
}

/// The request fails immediately, however the server version words the error.
///
/// Covers W3.
#[tokio::test]
async fn permission_missing_inside_a_script_is_denied() {
    let server = Server::acl();
    server.command("ACL SETUSER locks -time");
    let config = server.config().user("locks").password(PASSWORD).prefix("app:");
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
    let error = soon(locks.lock("k").wait_forever().acquire()).await.unwrap_err();
    assert!(error.is_denied(), "{error:#}");

    server.command("ACL SETUSER locks +time -info");
    let url = format!("redis://locks:{PASSWORD}@127.0.0.1:{}?prefix=app:", server.port);
    assert_fails(&url, ErrorKind::Denied, "add `server_checks=off`").await;
    open(format!("{url}&server_checks=off")).await.unwrap();

    server.command("ACL SETUSER locks +info");
    let other = LockClient::new(
        RedisProvider::connect(server.config().user("locks").password(PASSWORD)).await.unwrap(),
    );
    let error = soon(other.lock("k").wait_forever().acquire()).await.unwrap_err();
    assert!(error.is_denied() && error.to_string().contains("permit `~<prefix>*`"), "{error:#}");
}

/// Covers W3.
#[tokio::test]
async fn errors_identify_a_renamed_command() {
    let server = Server::with(&["--rename-command", "INFO", "", "--rename-command", "EVALSHA", ""]);
    let url = format!("redis://127.0.0.1:{}", server.port);
    assert_fails(&url, ErrorKind::Misconfigured, "the server checks need the command `INFO`").await;
    let locks = open(format!("{url}?server_checks=off")).await.unwrap();
    let error = soon(locks.lock("k").wait_forever().acquire()).await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("`EVALSHA`"), "{error:#}");
}

/// Some managed services block `LASTSAVE`.
///
/// Covers W3.
#[tokio::test]
async fn quorum_without_lastsave_is_rejected() {
    let nodes = [(); 3].map(|()| Server::with(&["--rename-command", "LASTSAVE", ""]));
    let hosts = nodes.each_ref().map(|node| format!("127.0.0.1:{}", node.port)).join(",");
    assert_fails(format!("redlock://{hosts}"), ErrorKind::Misconfigured, "`settle=off`").await;
    let locks = open(format!("redlock://{hosts}?settle=off")).await.unwrap();
    released(locks.lock("k").acquire().await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lazy_provider_can_be_created_while_the_server_is_down() {
    let mut server = Server::start();
    server.take_down();
    let port = server.port;
    for url in [format!("redis://127.0.0.1:{port}"), format!("redlock://127.0.0.1:{port}")] {
        assert!(open(&url).await.unwrap_err().is_unavailable());
        let locks = open(format!("{url}?connect=lazy")).await.unwrap();
        assert!(locks.lock("k").try_acquire().await.unwrap_err().is_unavailable());
        server.start_again();
        released(soon(locks.lock("k").wait_forever().acquire()).await.unwrap()).await;
        let connected = open(&url).await.unwrap();
        assert_eq!(locks.capabilities(), connected.capabilities());
        assert_eq!(locks.info().may_resend(), connected.info().may_resend());
        server.take_down();
    }
}

/// With fewer permissions, the pool would open a connection for every request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_reuses_connections_with_the_documented_permissions() {
    let server = Server::start();
    server.add_user("+ping +unwatch");
    let url = format!("redis://locks:{PASSWORD}@127.0.0.1:{}", server.port);
    let pool = deadpool_redis::Config::from_url(&url).create_pool(None).unwrap();
    let options = RedisOptions::new().prefix("app:");
    let locks = LockClient::new(RedisProvider::with_pool(pool, options).await.unwrap());
    for _ in 0..20 {
        released(locks.lock("k").acquire().await.unwrap()).await;
    }
    let stats = server.command("INFO stats");
    let opened = stats.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
    let opened: u32 = opened.unwrap().trim().parse().unwrap();
    assert!(opened < 10, "{opened} connections for 20 locks");
}

/// Covers F1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_stuck_key_frees_it_and_tokens_still_increase() {
    let server = Server::start();
    let locks = server.client().await;
    let others = server.client().await;
    for key in ["exclusive", "reader", "permit"] {
        let lock = match key {
            "exclusive" => locks.lock(key),
            "reader" => locks.lock(key).shared(),
            _ => locks.semaphore(key, 1),
        };
        let stuck = lock.ttl(Duration::from_secs(600)).acquire().await.unwrap();
        let waiter = tokio::spawn(others.lock(key).wait_forever().acquire());
        while locks.inspect(key).await.unwrap().waiting() != Some(1) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        server.command(&format!("DEL {key}"));
        let next = soon(waiter).await.unwrap().unwrap();
        assert!(next.fencing_token() > stuck.fencing_token());
        assert!(stuck.release().await.unwrap_err().is_lost());
        released(next).await;
    }
}

#[tokio::test]
async fn scheme_aliases_are_accepted() {
    let server = Server::start();
    for url in [
        format!("valkey://127.0.0.1:{}", server.port),
        format!("unix://{}?db=2", server.socket().display()),
        format!("redis-socket://{}", server.socket().display()),
        format!("\"redis://127.0.0.1:{}?db=3\"\n", server.port),
    ] {
        released(open(url).await.unwrap().lock("k").acquire().await.unwrap()).await;
    }
}

#[test]
fn connecting_without_a_runtime_is_an_error() {
    let connecting = RedisProvider::connect(RedisConfig::tcp("127.0.0.1", 1));
    let mut connecting = std::pin::pin!(connecting);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let std::task::Poll::Ready(Err(error)) = connecting.as_mut().poll(&mut context) else {
        panic!("expected an immediate error");
    };
    assert!(error.is_misconfigured() && error.to_string().contains("no tokio runtime"), "{error}");
}
