//! Bad input is rejected in bounded time, with a message that explains the problem.

use std::error::Error as _;
use std::time::{Duration, Instant};

use lock_core::registry::ProviderRegistry;
use lock_core::{Error, OwnerToken};
use lock_harness::redis::{PASSWORD, Server};
use lock_harness::{Tls, ca};
use lock_redis::{RedisConfig, RedisProvider};

use crate::support::Connect as _;

/// The maximum time to reject bad input.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn expect_error<T: std::fmt::Debug>(
    request: impl Future<Output = Result<T, Error>>,
) -> Error {
    let started = Instant::now();
    let error = request.await.unwrap_err();
    assert!(started.elapsed() < TIMEOUT, "{error} took {:?}", started.elapsed());
    let shown = format!("{error} {error:?} {:?}", error.source().map(ToString::to_string));
    assert!(!shown.contains(PASSWORD) && !shown.contains("hunter2"), "a secret in {shown}");
    error
}

async fn connect(url: &str) -> Error {
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    expect_error(registry.connect(url)).await
}

#[tokio::test]
async fn invalid_url_is_rejected_with_a_remedy() {
    for (url, expected) in [
        ("redis:localhost", "expected `scheme://host/path?option=value`"),
        ("redis://", "write `redis://host:port/database`"),
        ("redis://h:port", "the provider URL is malformed"),
        ("redis://h/one", "`one` is not a database number; expected an integer such as `0`"),
        ("redsi://h", "no provider for the scheme `redsi`; available: redis, redis+cluster"),
        ("redis://h?prefx=a", "unknown option `prefx`; available: prefix, server_checks"),
        ("redis://h?prefix=a&prefix=b", "the option `prefix` is given twice"),
        (
            "redis://h?server_checks=maybe",
            "invalid value for `server_checks`: expected `on` or `off`",
        ),
        ("redis://user:hunter2@h/#fragment", "write `#` in a password or prefix as `%23`"),
    ] {
        let error = connect(url).await;
        assert!(error.is_misconfigured(), "{url}: {error:?}");
        assert!(error.to_string().contains(expected), "{url}: {error}");
    }
}

#[tokio::test]
async fn dead_server_is_reported_with_its_address() {
    let (port, path) = {
        let server = Server::start();
        (server.port, server.socket())
    };
    let error = connect(&format!("redis://me:hunter2@127.0.0.1:{port}")).await;
    assert!(error.is_unavailable(), "{error:?}");
    let named = format!("connect to redis://127.0.0.1:{port}: the server refused the connection");
    assert!(error.to_string().starts_with(&named), "{error}");
    assert!(error.source().is_some());
    let error = connect(&format!("redis+unix://{}", path.display())).await;
    assert!(error.is_unavailable(), "{error:?}");
    assert!(error.to_string().contains("socket not found"), "{error}");
}

#[tokio::test]
async fn nonexistent_database_is_a_configuration_error() {
    let server = Server::start();
    let error = connect(&format!("{}/99", server.url())).await;
    assert!(error.is_misconfigured(), "{error:?}");
    assert!(error.to_string().contains("the database number is out of range"), "{error}");
}

#[tokio::test]
async fn unresponsive_host_is_unavailable_in_bounded_time() {
    let server = Server::start();
    server.freeze();
    let url = format!("{}?connect_timeout=300ms", server.url());
    let error = connect(&url).await;
    server.thaw();
    assert!(error.is_unavailable(), "{error:?}");
}

#[tokio::test]
async fn wrong_password_is_denied_without_being_revealed() {
    let server = Server::acl();
    let right = RedisConfig::tcp("127.0.0.1", server.port).user("locks").password(PASSWORD);
    RedisProvider::connect(right.prefix("app:")).await.unwrap();
    for url in [
        format!("redis://locks:hunter2@127.0.0.1:{}", server.port),
        format!("redis://nobody:{PASSWORD}@127.0.0.1:{}", server.port),
    ] {
        let error = connect(&url).await;
        assert!(error.is_denied(), "{error:?}");
        assert!(error.to_string().contains("rejected the user name or password"), "{error}");
    }
}

/// Covers W3, B-L19.
#[tokio::test]
async fn a_cluster_denies_a_wrong_password() {
    // This server is a single-node cluster, even though it has no slots.
    let server = Server::with(&["--cluster-enabled", "yes", "--cluster-port", "BUS"]);
    server.add_user("");
    for user in ["locks:hunter2", &format!("nobody:{PASSWORD}")] {
        let error = connect(&format!("redis+cluster://{user}@127.0.0.1:{}", server.port)).await;
        assert!(error.is_denied(), "{error:?}");
        assert!(error.to_string().contains("rejected the user name or password"), "{error}");
    }
}

#[tokio::test]
async fn huge_node_timeout_does_not_panic() {
    let server = Server::start();
    let url = format!("redlock://127.0.0.1:{}?node_timeout={}s", server.port, u64::MAX);
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    let locks = registry.connect(&url).await.unwrap();
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn missing_permission_is_denied_immediately() {
    let server = Server::acl();
    // The user's key pattern does not cover this prefix.
    let config = server.config().user("locks").password(PASSWORD).prefix("elsewhere:");
    let locks = lock_core::LockClient::new(RedisProvider::connect(config).await.unwrap());
    let error = expect_error(locks.lock("k").wait_forever().acquire()).await;
    assert!(error.is_denied(), "{error:?}");
    assert!(error.to_string().starts_with("acquire `k` on redis: the server's ACL denies"));
}

///
#[tokio::test]
async fn tls_is_verified_and_never_falls_back() {
    let server = Server::tls(Tls::ANY);
    let port = server.port;
    // On a loaded machine, a handshake can outlast the default timeout.
    let tls = |host: &str| RedisConfig::tls(host, port).connect_timeout(TIMEOUT);
    RedisProvider::connect(tls("localhost").ca(ca())).await.unwrap();
    // An untrusted CA, then a host name that does not match the certificate.
    for config in [tls("localhost"), tls("127.0.0.1").ca(ca())] {
        let error = expect_error(RedisProvider::connect(config)).await;
        assert!(error.is_misconfigured() || error.is_unavailable(), "{error:?}");
        assert!(error.source().unwrap().to_string().contains("certificate"), "{error:?}");
    }
    // TLS to a plaintext port, then plaintext to a TLS port.
    let plain = Server::start();
    expect_error(RedisProvider::connect(RedisConfig::tls("localhost", plain.port).ca(ca()))).await;
    expect_error(RedisProvider::connect(RedisConfig::tcp("127.0.0.1", port))).await;
    let missing = RedisConfig::tls("localhost", port).ca("/does/not/exist.pem");
    let error = expect_error(RedisProvider::connect(missing)).await;
    assert!(
        error.to_string().contains("the `ca` file `/does/not/exist.pem` cannot be read"),
        "{error}"
    );
}

/// The error names the remedy.
///
///
#[tokio::test]
async fn evicting_or_read_only_server_is_rejected() {
    let server = Server::with(&["--maxmemory-policy", "volatile-ttl"]);
    let error = connect(&server.url()).await;
    assert!(error.is_misconfigured(), "{error:?}");
    assert!(error.to_string().contains("set it to `noeviction`"), "{error}");
    RedisProvider::connect(server.config().server_checks(false)).await.unwrap();

    let master = Server::start();
    let replica = Server::with(&["--replicaof", &format!("127.0.0.1 {}", master.port)]);
    let error = connect(&replica.url()).await;
    assert!(error.to_string().contains("connect to its master"), "{error}");
    // Even without the checks, a replica grants no locks.
    let config = replica.config().server_checks(false);
    let locks = lock_core::LockClient::new(RedisProvider::connect(config).await.unwrap());
    let error = expect_error(locks.lock("k").try_acquire()).await;
    assert!(error.is_unavailable(), "{error:?}");
}

#[tokio::test]
async fn invalid_keys_and_ttls_are_rejected_without_a_request() {
    let server = Server::start();
    let locks = server.client().await;
    server.command("CONFIG RESETSTAT");
    let huge = "k".repeat(1 << 20);
    for (key, ttl, expected) in [
        ("", Duration::from_secs(1), "acquire on redis: the lock key is empty"),
        (&*huge, Duration::from_secs(1), "the lock key has 1048576 bytes; the limit is 1024"),
        ("a\nb", Duration::from_secs(1), "the control character '\\n' at byte 1"),
        ("k", Duration::ZERO, "acquire `k` on redis: the TTL is zero; it must be at least 1ms"),
        ("k", Duration::MAX, "the maximum is 365 days"),
        ("k", Duration::from_millis(1), "shorter than the safety margins; use at least 3ms"),
    ] {
        let error = expect_error(locks.lock(key).ttl(ttl).acquire()).await;
        assert!(error.is_invalid(), "{error:?}");
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(server.calls("evalsha"), 0);
}

/// Covers X1, R-34.
#[tokio::test]
async fn other_data_at_the_key_is_reported_and_never_touched() {
    let server = Server::start();
    let locks = server.client().await;
    server.command("LPUSH list a");
    server.command("HSET hash field value");
    for key in ["list", "hash"] {
        let error = expect_error(locks.lock(key).wait_forever().acquire()).await;
        assert!(error.is_foreign(), "{error:?}");
        assert!(error.to_string().contains("another type that never expires, so it is not a lock"));
        assert!(locks.inspect(key).await.unwrap_err().is_foreign());
    }
    assert_eq!(server.command("LRANGE list 0 -1"), "*1\r\n$1\r\na\r\n");
    assert_eq!(server.command("HGET hash field"), "$5\r\nvalue\r\n");
    // Data with an expiry will go away, so the client waits for it as for a lock.
    server.command("PEXPIRE list 300");
    locks.lock("list").acquire().await.unwrap().release().await.unwrap();
}

/// Covers X1.
#[tokio::test]
async fn a_string_without_expiry_is_a_foreign_lock() {
    let server = Server::start();
    let locks = server.client().await;
    let half = Duration::from_millis(500);
    server.command("SET k somebody"); // as redis-py does by default
    let found = "another library has taken the lock, without an expiry";
    let contended = locks.lock("k").no_wait().acquire().await.unwrap_err();
    assert!(contended.is_contended() && contended.to_string().contains(found), "{contended}");
    let timed_out = locks.lock("k").wait_at_most(half).acquire().await.unwrap_err();
    assert!(timed_out.is_timed_out() && timed_out.to_string().contains(found), "{timed_out}");
    assert_eq!((contended.remaining(), timed_out.remaining()), (None, None));
    assert!(locks.lock("k").try_acquire().await.is_err_and(|e| e.is_contended()));
    assert_eq!(server.command("GET k"), "$8\r\nsomebody\r\n", "the foreign lock was modified");
    let waiting = tokio::spawn(locks.lock("k").wait_forever().acquire());
    let attempts = || server.calls("evalsha");
    let before = attempts();
    while attempts() < before + 3 {
        assert!(!waiting.is_finished(), "the waiter should wait while the lock is held");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    server.command("DEL k");
    let guard = tokio::time::timeout(Duration::from_secs(20), waiting).await;
    guard.expect("timed out").unwrap().unwrap().release().await.unwrap();
}

/// Covers I1.
#[tokio::test]
async fn foreign_holder_is_reported_without_a_fencing_token() {
    let server = Server::start();
    let locks = server.client().await;
    let guard = locks.lock("k").metadata("note").acquire().await.unwrap();
    let ours = locks.inspect("k").await.unwrap().holder().cloned().expect("a holder");
    assert!(!ours.is_foreign() && ours.fencing() == guard.fencing_token());
    assert_eq!(ours.metadata().as_bytes(), b"note");
    guard.release().await.unwrap(); // the fencing counter remains
    // The values of bsm/redislock and redsync start like an owner token; redis-py's do not.
    let owner = OwnerToken::mint().unwrap();
    for value in [owner.expose().to_owned(), format!("{}==", owner.expose()), "5e1f".repeat(8)] {
        server.send(&["SET", "k", &value, "PX", "60000"]);
        let holder = locks.inspect("k").await.unwrap().holder().cloned().expect("a holder");
        assert!(holder.is_foreign() && holder.fencing().is_none(), "{holder:?}");
        assert!(holder.metadata().is_empty() && holder.remaining().is_some(), "{holder:?}");
    }
    server.command("PERSIST k");
    let endless = locks.inspect("k").await.unwrap().holder().cloned().expect("a holder");
    assert!(endless.is_foreign() && endless.remaining().is_none());
    // Redisson's lock is a hash.
    server.command("DEL k");
    server.command("HSET k client 1");
    server.command("PEXPIRE k 20000");
    let holder = locks.inspect("k").await.unwrap().holder().cloned().expect("a holder");
    let left = holder.remaining().expect("the hash has an expiry");
    assert!(holder.is_foreign() && left > Duration::from_secs(10), "{holder:?}");
    let contended = locks.lock("k").no_wait().acquire().await.unwrap_err();
    assert!(contended.remaining().expect("the hash has an expiry") <= left);
}

/// Covers F1, B-F5, R-35.
#[tokio::test]
async fn a_damaged_counter_yields_no_lock_and_no_token() {
    let server = Server::start();
    let locks = server.client().await;
    let fence = "k\u{1f}fence{k}";
    for value in ["text", "-5", "0", "1.5", "1e9", "9007199254740992", "", "007"] {
        server.send(&["SET", fence, value]);
        let error = expect_error(locks.lock("k").acquire()).await;
        assert!(error.to_string().contains("fencing counter is unusable"), "{value}: {error}");
        assert_eq!(server.command("EXISTS k"), ":0\r\n", "a lock was granted without a token");
    }
    server.send(&["SET", fence, "9007199254740991"]);
    let error = expect_error(locks.lock("k").acquire()).await;
    assert!(error.to_string().contains("its numbers are used up"), "{error}");
    server.send(&["DEL", fence]);
    server.send(&["LPUSH", fence, "a"]);
    let error = expect_error(locks.lock("k").acquire()).await;
    assert!(error.to_string().contains("it is not a string"), "{error}");
    assert_eq!(server.send(&["LLEN", fence]), ":1\r\n", "foreign data was modified");
    server.send(&["DEL", fence]);
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
}
