//! Waiters on a single server that restarts, with or without its data.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Mode};
use lock_core::{Lock, LockProvider as _};
use lock_harness::Proxy;
use lock_harness::redis::Server;
use lock_redis::{RedisOptions, RedisProvider};

use crate::support::{Connect as _, config_of, soon, until};

/// Longer than any test takes.
const TTL: Duration = Duration::from_secs(600);

fn lock(provider: &RedisProvider, key: &str, ttl: Duration) -> Arc<dyn Lock> {
    provider.lock(Claim::mint(key, ttl).unwrap())
}

/// Returns the first response, since a connection to the last process may fail first.
async fn attempt(lock: &Arc<dyn Lock>) -> Attempt {
    soon(async {
        loop {
            match lock.try_acquire().await {
                Err(error) if error.is_unavailable() => tokio::task::yield_now().await,
                response => return response.unwrap(),
            }
        }
    })
    .await
}

async fn is_granted(lock: &Arc<dyn Lock>) -> bool {
    matches!(attempt(lock).await, Attempt::Granted(_))
}

/// Has one claim hold `k`, and returns it with another that has been refused.
async fn holder_and_waiter(provider: &RedisProvider, ttls: [Duration; 2]) -> [Arc<dyn Lock>; 2] {
    let [holder, waiter] = ttls.map(|ttl| lock(provider, "k", ttl));
    assert!(is_granted(&holder).await && !is_granted(&waiter).await);
    [holder, waiter]
}

/// Covers E1.
#[tokio::test]
async fn waiter_does_not_take_a_key_whose_holder_was_forgotten() {
    let mut server = Server::start();
    let pool = deadpool_redis::Config::from_url(server.url()).create_pool(None).unwrap();
    let pooled = RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap();
    for provider in [pooled, server.provider().await] {
        let [_holder, waiter] = holder_and_waiter(&provider, [TTL, TTL / 10]).await;
        server.kill();
        server.start_again();

        let Attempt::Held(busy) = attempt(&waiter).await else { panic!("there are two holders") };
        assert!(busy.remaining > Some(TTL / 2), "the holder's TTL is the longer one");
        // This claim could be the same waiter under a new owner token, or the next in line.
        let reader = provider.lock(Claim::mint("k", TTL).unwrap().with_mode(Mode::Shared));
        assert!(!is_granted(&reader).await);
        assert!(is_granted(&lock(&provider, "other", TTL)).await);
        server.command("FLUSHALL");
    }
}

/// A candidate for leader starts again after each five seconds of an outage.
///
/// Covers E1.
#[tokio::test]
async fn next_acquisition_knows_what_the_failed_one_has_seen() {
    let mut server = Server::start();
    let provider = server.provider().await;
    let [_holder, waiter] = holder_and_waiter(&provider, [TTL; 2]).await;
    server.kill();
    waiter.try_acquire().await.unwrap_err();
    drop(waiter);
    server.start_again();
    assert!(!is_granted(&lock(&provider, "k", TTL)).await);
}

#[tokio::test]
async fn forgotten_holder_delays_the_waiter_for_one_ttl_only() {
    let mut server = Server::start();
    let provider = server.provider().await;
    let ttl = Duration::from_secs(2);
    server.ok(&["SET", "k", "a lock that never expires"]);
    let waiter = lock(&provider, "k", ttl);
    assert!(!is_granted(&waiter).await);
    server.kill();
    let killed = tokio::time::Instant::now();
    server.start_again();

    while let Attempt::Held(busy) = attempt(&waiter).await {
        assert!(busy.remaining <= Some(ttl));
        tokio::time::sleep(busy.remaining.unwrap()).await;
    }
    assert!(killed.elapsed() >= ttl);
}

#[tokio::test]
async fn flush_and_clean_restart_delay_nobody() {
    let mut server = Server::start();
    let provider = server.provider().await;
    let [_holder, waiter] = holder_and_waiter(&provider, [TTL; 2]).await;
    server.command("FLUSHALL");
    assert!(is_granted(&waiter).await);
    let _ = waiter.release().await.unwrap();

    let [holder, waiter] = holder_and_waiter(&provider, [TTL; 2]).await;
    server.ok(&["SAVE"]);
    server.kill();
    server.start_again();
    assert!(!is_granted(&waiter).await && is_granted(&holder).await);
    let _ = holder.release().await.unwrap();
    assert!(is_granted(&waiter).await);
}

#[tokio::test]
async fn promoted_replica_delays_nobody() {
    let old = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let new = Server::with(&["--replicaof", "127.0.0.1", &old.port.to_string()]);
    until(|| new.command("INFO replication").contains("master_link_status:up")).await;
    let proxy = Proxy::to(old.port);
    let provider = RedisProvider::connect(config_of(&proxy)).await.unwrap();
    let [holder, waiter] = holder_and_waiter(&provider, [TTL; 2]).await;
    until(|| new.command("EXISTS k") == ":1\r\n").await;
    let _ = holder.release().await.unwrap();
    until(|| new.command("EXISTS k") == ":0\r\n").await;

    new.command("REPLICAOF NO ONE");
    proxy.redirect(new.port);
    proxy.cut();
    assert!(is_granted(&waiter).await);
}
