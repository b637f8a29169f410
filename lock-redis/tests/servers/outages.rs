//! Servers that restart, lose data, freeze, or refuse or drop connections while locks are held.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::LockClient;
use lock_core::loss::Loss;
use lock_harness::redis::{PASSWORD, Server};
use lock_harness::wait_until;
use lock_redis::RedisProvider;

use crate::support::{Connect as _, released, soon};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Acquires `key`, waiting for the server to recover.
async fn acquire_again(locks: &LockClient, key: &str) -> lock_core::LockGuard {
    let lock = locks.lock(key).wait_at_most(TIMEOUT);
    soon(lock.acquire()).await.unwrap()
}

///
#[tokio::test]
async fn a_restart_with_saved_data_keeps_lock_and_counter() {
    let mut server = Server::with(&["--appendonly", "yes"]);
    let locks = server.client().await;
    let guard = locks.lock("k").ttl(Duration::from_secs(60)).acquire().await.unwrap();
    let first = guard.fencing_token();
    server.start_again();
    // The first command hits the broken connection, and a later renewal succeeds.
    while guard.renew_to(Duration::from_secs(60)).await.is_err() {
        assert!(guard.is_held(), "a restart within the TTL lost the lock");
        tokio::task::yield_now().await;
    }
    let others = locks.lock("k").wait_at_most(Duration::from_millis(500)).acquire().await;
    assert!(others.unwrap_err().is_timed_out(), "the lock is still there");
    guard.release().await.unwrap();
    assert!(acquire_again(&locks, "k").await.fencing_token() > first);
}

/// Fencing tokens still increase.
///
/// Covers G2, F1, R-5.
#[tokio::test]
async fn restart_without_data_is_a_loss() {
    let mut server = Server::start();
    let locks =
        LockClient::builder(server.provider().await).unavailable_after(TIMEOUT).build().unwrap();
    let acquire = locks.lock("k").ttl(Duration::from_secs(20));
    let guard = acquire.renew_every(Duration::from_millis(50)).acquire().await.unwrap();
    server.start_again();
    let loss = soon(guard.lost()).await;
    assert_matches!(loss, Some(Loss::NotYours));
    let next = acquire_again(&locks, "k").await;
    assert!(next.fencing_token() > guard.fencing_token());
    drop(guard);
    next.release().await.unwrap();
}

/// Fencing tokens still increase.
///
/// Covers G2, F1, R-6.
#[tokio::test]
async fn flush_is_detected_by_the_next_renewal() {
    let server = Server::start();
    let locks = server.client().await;
    let acquire = locks.lock("k").ttl(Duration::from_secs(20));
    let guard = acquire.renew_every(Duration::from_millis(50)).acquire().await.unwrap();
    server.command("FLUSHALL");
    assert_matches!(soon(guard.lost()).await, Some(Loss::NotYours));
    let next = locks.lock("k").try_acquire().await.expect("free");
    assert!(next.fencing_token() > guard.fencing_token());
}

/// Covers B-L32, R-7.
#[tokio::test]
async fn flushed_scripts_are_reloaded_and_run_once() {
    let server = Server::start();
    let locks = server.client().await;
    let mut last = None;
    for _ in 0..20 {
        server.command("SCRIPT FLUSH SYNC");
        let guard = locks.lock("k").acquire().await.unwrap();
        assert!(guard.fencing_token() > last);
        last = guard.fencing_token();
        server.command("SCRIPT FLUSH SYNC");
        guard.renew_to(Duration::from_secs(5)).await.unwrap();
        server.command("SCRIPT FLUSH SYNC");
        assert!(!locks.inspect("k").await.unwrap().is_free());
        server.command("SCRIPT FLUSH SYNC");
        guard.release().await.unwrap();
    }
}

/// Covers G6, R-7.
#[tokio::test]
async fn concurrent_calls_upload_a_missing_script_once() {
    let server = Server::start();
    let locks = server.client().await;
    let mut calls = tokio::task::JoinSet::new();
    server.ok(&["CONFIG", "RESETSTAT"]);
    for number in 0..100 {
        let locks = locks.clone();
        calls.spawn(async move { locks.inspect(format!("k{number}")).await.unwrap() });
    }
    calls.join_all().await;
    let statistics = server.command("INFO commandstats");
    assert!(statistics.contains("cmdstat_eval:calls=1,"), "{statistics}");
}

/// Covers U1, R-13.
#[tokio::test]
async fn a_frozen_server_leaves_no_key_locked() {
    let server = Server::start();
    let provider = server.provider().await;
    let short = Duration::from_millis(200);
    let locks = LockClient::builder(provider).request_timeout(short).build().unwrap();
    for round in 0..10 {
        let key = format!("k{round}");
        server.freeze();
        // The request sits in the server's socket buffer, and the undo uses the other connection.
        let error = soon(locks.lock(&key).ttl(Duration::from_secs(60)).try_acquire()).await;
        assert!(error.unwrap_err().is_unavailable());
        server.thaw();
        // Whichever the server reads first, the key is freed long before its TTL.
        let guard = acquire_again(&locks, &key).await;
        guard.release().await.unwrap();
    }
}

///
#[tokio::test]
async fn killed_connections_are_replaced_and_no_lock_is_lost() {
    let server = Server::start();
    let locks = server.client().await;
    let acquire = locks.lock("k").ttl(Duration::from_secs(20));
    let guard = acquire.renew_every(Duration::from_millis(20)).acquire().await.unwrap();
    for round in 0..20 {
        server.command("CLIENT KILL TYPE normal");
        let other = acquire_again(&locks, &format!("other-{round}")).await;
        assert!(guard.is_held());
        // If the renewal connection was killed too, the release fails and returns the guard.
        let mut releasing = other.release_or_keep().await;
        while let Err(failed) = releasing {
            assert!(failed.error().is_unavailable(), "{failed}");
            releasing = failed.into_guard().unwrap().release_or_keep().await;
        }
    }
    released(guard).await;
}

/// New locks are rejected.
///
///
#[tokio::test]
async fn server_out_of_memory_still_renews_and_releases() {
    let server = Server::start();
    let locks = LockClient::builder(server.provider().await)
        .unavailable_after(Duration::from_millis(100))
        .build()
        .unwrap();
    let guard = locks.lock("k").acquire().await.unwrap();
    server.command("CONFIG SET maxmemory 1");
    let error = soon(locks.lock("other").acquire()).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains("the server is out of memory"), "{error}");
    assert_eq!(server.command("EXISTS other"), ":0\r\n", "the acquisition partly took effect");
    guard.renew_to(Duration::from_secs(10)).await.unwrap();
    guard.release().await.unwrap();
    server.command("CONFIG SET maxmemory 0");
    locks.lock("other").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn server_out_of_memory_does_not_call_a_ticket_used() {
    let server = Server::start();
    let locks = LockClient::new(server.provider().await);
    let ticket = locks.lock("k").acquire().await.unwrap().pass_on().await.unwrap();
    server.command("CONFIG SET maxmemory 1");
    let error = soon(locks.redeem(&ticket)).await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("out of memory"), "{error}");
    assert_eq!(server.command("EXISTS k"), ":0\r\n");
}

///
#[tokio::test]
async fn a_connection_to_a_demoted_master_is_replaced() {
    let server = Server::start();
    let master = Server::start();
    let locks = server.client().await;
    server.command(&format!("REPLICAOF 127.0.0.1 {}", master.port));
    let connections = || {
        let info = server.command("INFO stats");
        let line = info.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
        line.unwrap().parse::<u64>().unwrap()
    };
    let before = connections();
    // The server rejects the first request, and each new connection then detects the replica.
    for _ in 0..3 {
        let error = soon(locks.lock("k").try_acquire()).await.unwrap_err();
        let expected = "no longer a master";
        assert!(error.is_unavailable() && error.to_string().contains(expected), "{error}");
    }
    // `INFO` accounts for one connection, and each later attempt opens another.
    assert!(connections() - before >= 3, "the connection to a replica was kept");
    server.command("REPLICAOF NO ONE");
    acquire_again(&locks, "k").await.release().await.unwrap();
}

///
#[tokio::test]
async fn client_waits_for_a_busy_server() {
    let server = Server::with(&["--busy-reply-threshold", "1"]);
    let locks = server.client().await;
    let guard = locks.lock("warm").acquire().await.unwrap();
    let sleeping = std::thread::spawn({
        let socket = server.socket();
        move || {
            // This script runs until it is killed.
            let mut stream = std::os::unix::net::UnixStream::connect(socket).unwrap();
            std::io::Write::write_all(&mut stream, b"EVAL \"while true do end\" 0\r\n").unwrap();
            std::io::Read::read_exact(&mut stream, &mut [0]).unwrap();
        }
    });
    while !server.command("GET warm").starts_with("-BUSY") {
        std::thread::yield_now();
    }
    let waiting = tokio::spawn(async move { acquire_again(&locks, "k").await });
    tokio::task::yield_now().await;
    while !server.command("SCRIPT KILL").starts_with("+OK") {}
    waiting.await.unwrap().release().await.unwrap();
    guard.release().await.unwrap();
    sleeping.join().unwrap();
}

/// The denied renewals do not cause a retry storm.
///
/// Covers G2, R-30.
#[tokio::test]
async fn permission_revoked_while_holding_is_reported_in_time() {
    let server = Server::acl();
    let config = server.config().user("locks").password(PASSWORD).prefix("app:");
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
    let guard = locks.lock("k").ttl(Duration::from_secs(2)).acquire().await.unwrap();
    server.command("ACL SETUSER locks -evalsha");
    let risk = soon(guard.at_risk()).await;
    server.command("CONFIG RESETSTAT");
    if let Some(risk) = risk {
        assert!(risk.cause.is_denied(), "{risk:?}");
    }
    assert_matches!(soon(guard.lost()).await, Some(Loss::Expired { .. }));
    let error = soon(locks.lock("other").wait_forever().acquire()).await.unwrap_err();
    assert!(error.is_denied(), "{error}");
    let stats = server.command("INFO commandstats");
    let rejected = stats.split("rejected_calls=").filter_map(|rest| rest.split(',').next());
    let rejected: u64 = rejected.filter_map(|count| count.parse::<u64>().ok()).sum();
    assert!(rejected < 40, "retry storm: {rejected} requests were rejected");
}

///
#[tokio::test]
async fn password_rotation_does_not_affect_held_locks() {
    let server = Server::acl();
    let known = Arc::new(Mutex::new(PASSWORD.to_owned()));
    let source = Arc::clone(&known);
    let config = server.config().user("locks").prefix("app:");
    let config = config.credentials(crate::rotation::password_in(source));
    assert!(!format!("{config:?}").contains(PASSWORD));
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
    let acquire = locks.lock("k").ttl(Duration::from_secs(20));
    let guard = acquire.renew_every(Duration::from_millis(20)).acquire().await.unwrap();
    server.command(&format!("ACL SETUSER locks >the-new-one <{PASSWORD}"));
    // Open connections stay authenticated.
    locks.lock("other").acquire().await.unwrap().release().await.unwrap();
    server.command("CLIENT KILL TYPE normal");
    let denied = soon(async {
        loop {
            match locks.lock("other").try_acquire().await {
                Ok(_) => panic!("the old password was accepted"),
                Err(error) if error.is_login_pending() => break error,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    });
    assert!(denied.await.to_string().contains("rejected the user name or password"));
    *known.lock().unwrap() = "the-new-one".into();
    acquire_again(&locks, "other").await.release().await.unwrap();
    guard.renew_to(Duration::from_secs(20)).await.unwrap();
    guard.release().await.unwrap();
}

/// Covers U1, R-30.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn briefly_disabled_user_leaves_no_key_locked() {
    let server = Server::acl();
    let config = server.config().user("locks").password(PASSWORD).prefix("app:");
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
    let mut guards = Vec::new();
    for number in 0..3 {
        let acquire = locks.lock(format!("k{number}")).ttl(TIMEOUT * 4);
        guards.push(acquire.acquire().await.unwrap());
    }
    server.command("ACL SETUSER locks off");
    server.command("CLIENT KILL TYPE normal");
    drop(guards);
    // Wait until all three releases have been denied.
    let denied = || {
        let log = server.command("ACL LOG");
        let mut counts = log.split("$5\r\ncount\r\n:").skip(1);
        counts.next().and_then(|rest| rest.lines().next()).map_or(0, |count| count.parse().unwrap())
    };
    wait_until(|| denied() >= 3);
    server.command("ACL SETUSER locks on");
    wait_until(|| server.command("EXISTS app:k0 app:k1 app:k2") == ":0\r\n");
}

/// Covers W3, R-25.
#[tokio::test]
async fn server_at_its_connection_limit_is_unavailable() {
    let server = Server::with(&["--maxclients", "4"]);
    let locks = server.client().await;
    let guard = locks.lock("k").acquire().await.unwrap();
    let mut more = Vec::new();
    let full = loop {
        match RedisProvider::connect(server.config()).await {
            Ok(provider) => more.push(provider),
            Err(error) => break error,
        }
        assert!(more.len() < 10, "the server does not enforce `maxclients`");
    };
    assert!(full.is_unavailable(), "{full:?}");
    guard.release().await.unwrap();
}

/// Dropping the guard neither panics nor hangs.
///
/// Covers G5, R-22.
#[tokio::test]
async fn guard_can_outlive_its_runtime() {
    let server = Server::start();
    let config = server.config();
    let (guard, lease) = std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let guard = runtime.block_on(async {
            let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
            locks.lock("k").acquire().await.unwrap()
        });
        let lease = guard.lease();
        runtime.shutdown_background();
        (guard, lease)
    })
    .join()
    .unwrap();
    assert!(guard.is_held(), "the clock should work without a runtime");
    drop(guard);
    assert!(!lease.is_held());
}

/// Covers W1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_on_a_frozen_server_ends_soon_after_its_timeout() {
    let server = Server::start();
    let locks = server.client().await;
    locks.lock("warm").acquire().await.unwrap().release().await.unwrap();
    server.freeze();
    let began = std::time::Instant::now();
    let acquire = locks.lock("k").wait_at_most(Duration::from_millis(300));
    let error = acquire.acquire().await.unwrap_err();
    let waited = began.elapsed();
    server.thaw();
    assert!(error.is_unavailable(), "{error}");
    // The server responded quickly before, so the last attempt gets 100 ms. The rest is slack for
    // load.
    assert!(waited < Duration::from_millis(1_200), "waited {waited:?} of 300 ms");
}
