//! Waiters on a single server that restarts, with or without its data.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Limit, Mode, Release, Renewal, Transfer, Ttl};
use lock_core::{Lock, LockClient, LockProvider as _, Result};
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
async fn response<T>(request: impl AsyncFn() -> Result<T>) -> T {
    soon(async {
        loop {
            match request().await {
                Err(error) if error.is_unavailable() => tokio::task::yield_now().await,
                response => return response.unwrap(),
            }
        }
    })
    .await
}

async fn attempt(lock: &Arc<dyn Lock>) -> Attempt {
    response(async || lock.try_acquire().await).await
}

async fn release(lock: &Arc<dyn Lock>) {
    assert_ne!(response(async || lock.release().await).await, Release::NotHeld);
}

async fn renew(lock: &Arc<dyn Lock>, ttl: Duration) {
    let renewal = response(async || lock.renew(Ttl::new(ttl)?).await).await;
    assert_matches!(renewal, Renewal::Renewed(_));
}

/// Has a new claim acquire and release `k`.
async fn cycle(provider: &RedisProvider) {
    let lock = lock(provider, "k", TTL);
    assert!(is_granted(&lock).await);
    release(&lock).await;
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
async fn release_around_a_clean_restart_admits_the_waiter() {
    let mut server = Server::start();
    let theirs = server.config().fencing_ttl(Duration::from_secs(60));
    let theirs = RedisProvider::connect(theirs).await.unwrap();
    let pool = deadpool_redis::Config::from_url(server.url()).create_pool(None).unwrap();
    let pooled = RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap();
    let permit = Mode::Permit { of: Limit::new(1).unwrap() };

    for ours in [server.provider().await, pooled] {
        for (mode, is_before, later_grants) in [
            (Mode::Exclusive, false, 0),
            (Mode::Exclusive, true, 0),
            (Mode::Exclusive, false, 2),
            (Mode::Shared, false, 0),
            (permit, true, 1),
        ] {
            let holder = theirs.lock(Claim::mint("k", TTL).unwrap().with_mode(mode));
            let waiter = lock(&ours, "k", TTL);
            assert!(is_granted(&holder).await && !is_granted(&waiter).await);

            if is_before {
                release(&holder).await;
            }
            server.take_down();
            server.start_again();
            if !is_before {
                release(&holder).await;
            }
            for _ in 0..later_grants {
                cycle(&theirs).await;
            }

            assert!(is_granted(&waiter).await, "{mode:?}, {is_before}, {later_grants}");
            release(&waiter).await;
        }
    }
}

/// The waiters of a busy client can go without an attempt for any length of time.
#[tokio::test]
async fn own_release_admits_the_waiter_even_after_a_crash() {
    let mut server = Server::start();
    let provider = server.provider().await;
    let [holder, waiter] = holder_and_waiter(&provider, [TTL; 2]).await;
    let next = Claim::mint("k", TTL).unwrap();
    let transfer = holder.as_hand_over().unwrap().hand_over(&next).await.unwrap();
    assert_matches!(transfer, Transfer::Granted { .. });

    server.start_again();
    assert!(!is_granted(&waiter).await);
    let next = provider.lock(next);
    assert_eq!(response(async || next.release().await).await, Release::NotHeld);
    assert!(is_granted(&waiter).await);
}

/// Covers E1.
#[tokio::test]
async fn snapshot_with_an_earlier_holder_delays_the_waiter() {
    let mut server = Server::start();
    let [theirs, ours] = [server.provider().await, server.provider().await];
    let [earlier, holder] = [(); 2].map(|()| lock(&theirs, "k", TTL));
    let waiter = lock(&ours, "k", TTL);
    assert!(is_granted(&earlier).await && !is_granted(&waiter).await);
    server.ok(&["SAVE"]);
    release(&earlier).await;
    assert!(is_granted(&holder).await && !is_granted(&waiter).await);

    server.start_again();
    assert!(!is_granted(&waiter).await);
    server.expire("k");
    assert!(!is_granted(&waiter).await, "there are two holders");
}

/// Covers E1.
#[tokio::test]
async fn lost_renewal_delays_the_waiter() {
    let mut server = Server::start();
    let holder = lock(&server.provider().await, "k", TTL / 2);
    let waiter = lock(&server.provider().await, "k", TTL);
    assert!(is_granted(&holder).await && !is_granted(&waiter).await);
    server.ok(&["SAVE"]);
    renew(&holder, TTL).await;
    assert!(!is_granted(&waiter).await);

    server.start_again();
    server.command("PEXPIRE k 1000"); // as if most of the snapshot's lease had passed
    assert!(!is_granted(&waiter).await);
    until(|| server.command("EXISTS k") == ":0\r\n").await;
    assert!(!is_granted(&waiter).await, "there are two holders");
}

#[tokio::test]
async fn holder_that_survives_a_lost_renewal_admits_the_waiter_by_releasing() {
    for renews_again in [true, false] {
        let mut server = Server::start();
        let holder = lock(&server.provider().await, "k", TTL / 2);
        let waiter = lock(&server.provider().await, "k", TTL);
        assert!(is_granted(&holder).await);
        server.ok(&["SAVE"]);
        renew(&holder, TTL).await;
        assert!(!is_granted(&waiter).await);

        server.start_again();
        if renews_again {
            renew(&holder, TTL).await;
        }
        assert!(!is_granted(&waiter).await);
        release(&holder).await;
        assert!(is_granted(&waiter).await);
    }
}

/// A newcomer's fencing token is larger, but says nothing about the forgotten holder.
///
/// Covers E1.
#[tokio::test]
async fn newcomer_does_not_end_the_delay() {
    let mut server = Server::start();
    let [_holder, waiter] = holder_and_waiter(&server.provider().await, [TTL; 2]).await;
    server.start_again();

    let [newcomer, _its_waiter] = holder_and_waiter(&server.provider().await, [TTL; 2]).await;
    assert!(!is_granted(&waiter).await);
    release(&newcomer).await;
    assert!(!is_granted(&waiter).await, "there are two holders");
}

#[tokio::test]
async fn error_says_that_the_server_has_restarted() {
    let mut server = Server::start();
    let provider = server.provider().await;
    let [_holder, waiter] = holder_and_waiter(&provider, [TTL; 2]).await;
    server.start_again();
    assert!(!is_granted(&waiter).await);

    let locks = LockClient::new(provider);
    let error = locks.lock("k").try_acquire().await.unwrap_err();
    assert!(error.is_held_by_another(), "{error}");
    assert!(error.to_string().contains("the server has restarted"), "{error}");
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
