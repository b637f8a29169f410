//! Connections that are unresponsive, closed, refused or delayed. The next request reconnects, and
//! held locks are unaffected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Ttl};
use lock_core::{LockClient, LockKey, LockProvider, OwnerToken};
use lock_harness::Proxy;
use lock_harness::redis::Server;
use lock_redis::{RedisConfig, RedisOptions, RedisProvider};

use crate::support::Connect as _;

const TIMEOUT: Duration = Duration::from_secs(30);

fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Retries until an acquisition succeeds, and panics on timeout.
async fn recovers(locks: &LockClient) {
    let recovery = async {
        while let Err(error) = locks.lock("probe").no_wait().acquire().await.map(drop) {
            assert!(!error.is_contended() || error.remaining().is_some());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, recovery).await.expect("the client did not recover");
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_connection_is_replaced_without_losing_locks() {
    let server = Server::start();
    let proxy = Proxy::to(server.port);
    let port = proxy.port;
    let locks =
        LockClient::new(RedisProvider::connect(RedisConfig::tcp("127.0.0.1", port)).await.unwrap());
    let guard = locks.lock("held").ttl(s(15)).acquire().await.unwrap();
    proxy.blackhole();
    recovers(&locks).await;
    let _ = guard.renew_to(s(15)).await;
    let later = guard.held_until().unwrap().after(s(1));
    while guard.held_until().unwrap() < later {
        assert!(guard.is_held(), "renewals did not reconnect");
        let _ = guard.renew_to(s(20)).await;
    }
    assert!(proxy.accepted() <= 6, "every request opened a new connection");
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_recovers_from_a_full_server() {
    let server = Server::start();
    let locks = server.client().await;
    // This will be the only connection that the server allows.
    let mut only = redis::Client::open(server.url()).unwrap().get_connection().unwrap();
    let mut send = |line: &str| {
        let mut words = line.split(' ');
        let mut command = redis::cmd(words.next().unwrap());
        let reply: Result<redis::Value, _> =
            command.arg(words.collect::<Vec<_>>()).query(&mut only);
        reply.unwrap();
    };
    send("CONFIG SET maxclients 1");
    send("CLIENT KILL TYPE normal SKIPME yes");
    for _ in 0..5 {
        let full = locks.lock("k").no_wait().acquire().await.unwrap_err();
        assert!(full.is_unavailable(), "{full}");
    }
    send("CONFIG SET maxclients 1000");
    recovers(&locks).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_recovers_after_its_password_is_rejected() {
    let server = Server::start();
    server.command("ACL SETUSER locks on >pw ~* +@all");
    let config = server.config().user("locks").password("pw");
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
    server.command("ACL DELUSER locks");
    let error = loop {
        match locks.lock("k").no_wait().acquire().await {
            Err(error) if error.is_denied() => break error,
            Err(error) => assert!(error.is_unavailable(), "{error:?}"),
            Ok(_) => panic!("a deleted user acquired a lock"),
        }
    };
    assert!(error.to_string().contains("rejected the user name or password"), "{error}");
    server.command("ACL SETUSER locks on >pw ~* +@all");
    recovers(&locks).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_recovers_from_reconnecting_to_a_busy_server() {
    let server = Server::with(&["--busy-reply-threshold", "1"]);
    let locks = LockClient::new(RedisProvider::connect(server.config().database(3)).await.unwrap());
    server.command("CLIENT KILL TYPE normal");
    let client = redis::Client::open(server.url()).unwrap();
    let busy = std::thread::spawn(move || {
        let mut connection = client.get_connection().unwrap();
        let endless: Result<(), _> =
            redis::cmd("EVAL").arg("while true do end").arg(0).query(&mut connection);
        endless.unwrap_err()
    });
    while !server.command("GET warm").starts_with("-BUSY") {
        std::thread::yield_now();
    }
    for _ in 0..5 {
        assert!(locks.lock("k").no_wait().acquire().await.unwrap_err().is_unavailable());
    }
    while !server.command("SCRIPT KILL").starts_with("+OK") {}
    recovers(&locks).await;
    busy.join().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_closing_idle_connections_fails_no_request() {
    let server = Server::start();
    let locks = server.client().await;
    let guard = locks.lock("held").ttl(s(60)).acquire().await.unwrap();
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    server.command("CLIENT KILL TYPE normal");
    // When the driver notices, one task per connection exits.
    let noticed = async {
        while tasks() > before - 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, noticed).await.expect("the driver did not notice");
    locks.lock("free").try_acquire().await.expect("free").forget();
    guard.release().await.unwrap();
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_exhausted_before_the_first_renewal_does_not_affect_held_locks() {
    let server = Server::start();
    let config = deadpool_redis::Config::from_url(server.url());
    let pool = config.builder().unwrap().max_size(4).build().unwrap();
    let provider = RedisProvider::with_pool(pool.clone(), RedisOptions::new()).await.unwrap();
    let locks = LockClient::new(provider);
    let guard = locks.lock("k").ttl(s(3)).acquire().await.unwrap();
    let mut taken = Vec::new();
    for _ in 0..4 {
        taken.push(pool.get().await.unwrap());
    }
    let later = guard.held_until().unwrap().after(s(3));
    while guard.held_until().unwrap() < later {
        assert!(guard.is_held(), "a renewal waited for the pool");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A provider can still be created from an exhausted pool.
    let another = RedisProvider::with_pool(pool, RedisOptions::new());
    tokio::time::timeout(TIMEOUT, another).await.expect("creating the provider hung").unwrap();
    guard.release().await.unwrap();
}

/// Retries a request until it fails for a reason other than its connection, and returns the error.
async fn rejection<T>(mut request: impl AsyncFnMut() -> lock_core::Result<T>) -> lock_core::Error {
    let rejected = async {
        loop {
            match request().await {
                Err(error) if error.to_string().contains("connection") => {}
                Err(error) => break error,
                Ok(_) => panic!("the server was not checked"),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, rejected).await.expect("the request was never rejected")
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_new_connection_checks_that_locks_are_safe() {
    let server = Server::start();
    let config = deadpool_redis::Config::from_url(server.url());
    let pool = config.create_pool(None).unwrap();
    let pooled =
        LockClient::new(RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap());
    let guard = pooled.lock("held").acquire().await.unwrap();
    let locks = server.client().await;
    let config = server.config().server_checks(false);
    let unchecked = LockClient::new(RedisProvider::connect(config).await.unwrap());
    server.command("CONFIG SET maxmemory-policy volatile-ttl");
    server.command("CLIENT KILL TYPE normal");
    let acquiring = rejection(async || locks.lock("k").no_wait().acquire().await.map(drop)).await;
    let renewing = rejection(async || guard.renew_to(s(30)).await).await;
    for error in [acquiring, renewing] {
        assert!(error.is_misconfigured(), "{error}");
        assert!(error.to_string().contains("set it to `noeviction`"), "{error}");
    }
    // The rejected clients may still be reconnecting, so wait until the only `INFO` calls are the
    // ones that `calls` itself makes.
    let info_calls = loop {
        let before = server.calls("info");
        tokio::time::sleep(Duration::from_millis(300)).await;
        let now = server.calls("info");
        if now == before + 1 {
            break now;
        }
    };
    recovers(&unchecked).await;
    assert_eq!(server.calls("info"), info_calls + 1, "only the test should have called `INFO`");
    server.command("CONFIG SET maxmemory-policy noeviction");
    recovers(&locks).await;
    guard.renew_to(s(30)).await.unwrap();
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_unavailable_until_it_is_a_master_again() {
    let server = Server::start();
    let locks = LockClient::builder(server.provider().await).unavailable_after(TIMEOUT).build();
    let locks = locks.unwrap();
    let guard = locks.lock("k").ttl(s(60)).acquire().await.unwrap();
    // Without the role check, a writable replica would grant a key that is held on its master.
    server.command("CONFIG SET replica-read-only no");
    server.command("REPLICAOF 127.0.0.1 1");
    server.command("CLIENT KILL TYPE normal");
    let error = rejection(async || locks.lock("other").no_wait().acquire().await.map(drop)).await;
    assert!(error.is_unavailable() && error.to_string().contains("no longer a master"), "{error}");
    drop(guard); // released in the background
    let waiting = locks.lock("k").wait_at_most(TIMEOUT).acquire();
    let waiter = tokio::spawn(async move { waiting.await.map(drop) });
    let error = rejection(async || locks.lock("other").no_wait().acquire().await.map(drop)).await;
    assert!(error.is_unavailable(), "{error}");
    server.command("REPLICAOF NO ONE");
    waiter.await.unwrap().unwrap();
}

/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_fails_if_it_cannot_write_a_tombstone() {
    let server = Server::start();
    let provider = server.provider().await;
    let lock = || {
        let owner = OwnerToken::mint().unwrap();
        provider.lock(Claim::new(LockKey::new("k").unwrap(), owner, Ttl::MAX))
    };
    let _ = lock().release().await.unwrap(); // loads the script
    let late = lock();
    server.command("CONFIG SET maxmemory 1");
    let error = late.release().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    server.command("CONFIG SET maxmemory 0");
    let _ = late.release().await.unwrap();
    assert_eq!(late.try_acquire().await.unwrap(), Attempt::Undone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_the_fencing_counter_of_a_held_lock_is_harmless() {
    let server = Server::start();
    let locks = server.client().await;
    let guard = locks.lock("k").ttl(s(30)).acquire().await.unwrap();
    assert_eq!(server.send(&["DEL", "k\u{1f}fence{k}"]), ":1\r\n");
    guard.renew_to(s(30)).await.unwrap();
    let token = guard.fencing_token();
    guard.release().await.unwrap();
    assert!(locks.lock("k").acquire().await.unwrap().fencing_token() > token);
}

/// Covers G1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_renewal_does_not_lead_to_two_holders() {
    let server = Server::start();
    let proxy = Proxy::to(server.port);
    let port = proxy.port;
    let config = deadpool_redis::Config::from_url(format!("redis://127.0.0.1:{port}"));
    let pool = config.create_pool(None).unwrap();
    let provider = RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap();
    let locks = LockClient::new(provider);
    let guard = locks.lock("k").ttl(s(30)).no_renewal().acquire().await.unwrap();
    proxy.delay(s(4));
    // The short renewal is delayed by four seconds, while the long one uses a new connection.
    assert!(guard.renew_to(s(8)).await.is_err());
    while guard.is_held() && guard.renew_to(s(60)).await.is_err() {}
    let others = server.client().await;
    let ends = async {
        loop {
            let other = others.lock("k").try_acquire().await;
            if other.map_err(|error| assert!(error.is_contended(), "{error}")).is_ok() {
                assert!(!guard.is_held(), "two holders");
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, ends).await.expect("the short renewal never took effect");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_connection_is_replaced_despite_short_request_timeouts() {
    let server = Server::start();
    let proxy = Proxy::to(server.port);
    let port = proxy.port;
    let provider = RedisProvider::connect(RedisConfig::tcp("127.0.0.1", port)).await.unwrap();
    let short = Duration::from_millis(300);
    let locks = LockClient::builder(provider).request_timeout(short).build().unwrap();
    proxy.blackhole();
    recovers(&locks).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_connection_is_opened_under_steady_load() {
    let server = Server::start();
    let proxy = Proxy::to(server.port);
    let port = proxy.port;
    let provider = RedisProvider::connect(RedisConfig::tcp("127.0.0.1", port)).await.unwrap();
    let locks = LockClient::new(provider);
    proxy.mute(true);
    let failures = Arc::new(AtomicU64::new(0));
    let load = tokio::spawn({
        let locks = locks.clone();
        let failures = Arc::clone(&failures);
        async move {
            for n in 0..u64::MAX {
                let attempt = locks.lock(format!("load-{n}")).no_wait().acquire();
                let failures = Arc::clone(&failures);
                tokio::spawn(async move {
                    failures.fetch_add(u64::from(attempt.await.is_err()), Ordering::SeqCst)
                });
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    });
    let outage = async {
        while failures.load(Ordering::SeqCst) < 40 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, outage).await.expect("requests should fail during the outage");
    proxy.delay_connecting(Duration::from_millis(200));
    proxy.blackhole();
    proxy.mute(false);
    recovers(&locks).await;
    load.abort();
}
