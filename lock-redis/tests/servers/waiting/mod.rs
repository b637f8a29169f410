//! Waiting on a real server: cost, ordering and lost notifications.

mod foreign_lockers;
mod regressions;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lock_core::{Backoff, Capability, Fairness, LockClient, LockGuard, LockProvider, Result};
use lock_harness::redis::{PASSWORD, Server};
use lock_redis::{RedisConfig, RedisOptions, RedisProvider};
use tokio::task::{JoinHandle, JoinSet};

use crate::support::{Connect as _, released, soon, until};

const TIMEOUT: Duration = Duration::from_secs(30);
const QUEUE: &str = "k\u{1f}queue{k}";

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn waiter(locks: &LockClient, fairness: Fairness) -> JoinHandle<Result<LockGuard>> {
    let acquire = locks.lock("k").ttl(ms(60_000)).wait_at_most(TIMEOUT).fairness(fairness);
    tokio::spawn(acquire.acquire())
}

/// Waits until this many waiters are in the key's queue.
async fn until_queued(server: &Server, count: usize) {
    until(|| server.send(&["ZCARD", QUEUE]).trim() == format!(":{count}")).await;
}

/// Counts client connections of one type, excluding the test's own on the Unix socket.
fn connections(server: &Server, kind: &str) -> usize {
    let list = server.command(&format!("CLIENT LIST TYPE {kind}"));
    list.lines().filter(|line| line.contains("addr=127.")).count()
}

/// Connects a client with long timeouts, since it sends thousands of requests concurrently.
async fn busy_client(server: &Server) -> LockClient {
    let builder = LockClient::builder(server.provider().await);
    builder.request_timeout(TIMEOUT).unavailable_after(TIMEOUT).build().unwrap()
}

/// Has `count` waiters on two clients each acquire and release once. Checks mutual exclusion and
/// token order, and returns the number of commands sent.
async fn drain(server: &Server, count: usize, fairness: Fairness) -> u64 {
    let clients = [busy_client(server).await, busy_client(server).await];
    let holder = clients[0].lock("k").ttl(TIMEOUT * 20).acquire().await.unwrap();
    let last = Arc::new(AtomicU64::new(0));
    let mut waiters: JoinSet<_> = (0..count)
        .map(|number| {
            let acquire = clients[number % 2].lock("k").ttl(TIMEOUT * 2).fairness(fairness);
            let last = Arc::clone(&last);
            async move {
                let guard = acquire.wait_forever().acquire().await.unwrap();
                let token = guard.fencing_token().unwrap().as_u64();
                let before = last.swap(token, Ordering::SeqCst);
                assert!(before < token, "{token} after {before}");
                assert_eq!(last.load(Ordering::SeqCst), token, "two holders");
                released(guard).await; // the driver's response timeout is only five seconds
            }
        })
        .collect();
    until_queued(server, if fairness == Fairness::Fifo { count } else { 2 }).await;
    server.command("CONFIG RESETSTAT");
    released(holder).await;
    // The timeout applies to each turn, not to the total.
    while let Some(served) = soon(waiters.join_next()).await {
        served.unwrap();
    }
    let sent = server.calls("evalsha");
    assert_eq!(connections(server, "pubsub"), 2, "one subscription per provider");
    // There can be fewer: on a busy machine, a connection can seem silent. The provider then closes
    // the one for renewals too, and opens it again only when it is needed.
    let open = connections(server, "normal");
    assert!(open <= 4, "{open} connections for two providers");
    sent
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_waiters_are_all_served() {
    let server = Server::start();
    let sent = drain(&server, 10_000, Fairness::Turns).await;
    assert!(sent <= 20_000, "{sent} commands for 10,000 acquisitions");
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_hundred_fifo_waiters_are_all_served() {
    let server = Server::start();
    let sent = drain(&server, 500, Fairness::Fifo).await;
    assert!(sent <= 1_500, "{sent} commands for 500 acquisitions");
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn racing_clients_are_woken_by_a_release() {
    let server = Server::start();
    let sent = drain(&server, 200, Fairness::Race).await;
    assert!(sent <= 800, "{sent} commands for 200 acquisitions");
}

/// Covers W2.
#[tokio::test]
async fn two_hundred_idle_waiters_send_at_most_two_commands_per_second() {
    let server = Server::start();
    let locks = server.client().await;
    let other = server.client().await;
    let holder = other.lock("k").ttl(ms(60_000)).acquire().await.unwrap();
    let waiters: Vec<_> = (0..200).map(|_| waiter(&locks, Fairness::Turns)).collect();
    until_queued(&server, 1).await;
    tokio::time::sleep(ms(3_000)).await;
    server.command("CONFIG RESETSTAT");
    let began = Instant::now();
    tokio::time::sleep(ms(6_000)).await;
    let sent = server.calls("evalsha");
    let seconds = began.elapsed().as_secs_f64();
    assert!(sent as f64 <= 2.0 * seconds, "{sent} commands in {seconds} s");
    assert_eq!(connections(&server, "pubsub"), 1);
    waiters.iter().for_each(JoinHandle::abort);
    holder.release().await.unwrap();
}

/// Covers M3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifo_starves_no_waiter_in_a_burst() {
    let server = Server::start();
    for round in 0..3 {
        let locks = server.client().await;
        let key = format!("k{round}");
        let served = Arc::new([(); 16].map(|()| AtomicU64::new(0)));
        let workers: Vec<_> = (0..16)
            .map(|number| {
                let locks = locks.clone();
                let key = key.clone();
                let served = Arc::clone(&served);
                tokio::spawn(async move {
                    loop {
                        let acquire = locks.lock(key.as_str()).fairness(Fairness::Fifo);
                        let guard = acquire.acquire().await.unwrap();
                        served[number].fetch_add(1, Ordering::SeqCst);
                        guard.release().await.unwrap();
                    }
                })
            })
            .collect();
        let count = |number: usize| served[number].load(Ordering::SeqCst);
        soon(async {
            while (0..16).map(count).sum::<u64>() < 400 {
                tokio::time::sleep(ms(5)).await;
            }
        })
        .await;
        let turns: Vec<_> = (0..16).map(count).collect();
        assert!(turns.iter().all(|turns| *turns >= 10), "{turns:?}");
        workers.iter().for_each(JoinHandle::abort);
    }
}

/// Covers B-P5.
#[tokio::test]
async fn disconnected_waiter_is_skipped_immediately() {
    let server = Server::start();
    let holder = server.client().await.lock("k").acquire().await.unwrap();
    // A killed process undoes nothing, but its sockets are closed.
    let doomed = server.provider().await;
    let claim = lock_core::backend::Claim::new(
        "k".try_into().unwrap(),
        lock_core::OwnerToken::mint().unwrap(),
        lock_core::backend::Ttl::new(ms(60_000)).unwrap(),
    );
    let lock = doomed.lock(claim);
    let queue = lock.as_queue().unwrap();
    let subscription = queue.subscribe().await.unwrap();
    let _ = queue.try_acquire_or_enqueue().await.unwrap();
    until_queued(&server, 1).await;
    let locks = server.client().await;
    let next = waiter(&locks, Fairness::Turns);
    until_queued(&server, 2).await;
    drop((subscription, lock, doomed));
    soon(async {
        while connections(&server, "pubsub") != 1 {
            tokio::time::sleep(ms(5)).await;
        }
    })
    .await;
    let freed = Instant::now();
    holder.release().await.unwrap();
    let guard = soon(next).await.unwrap().unwrap();
    assert!(freed.elapsed() < ms(900), "a dead waiter cost {:?}", freed.elapsed());
    guard.release().await.unwrap();
}

/// Covers N1.
#[tokio::test]
async fn a_foreign_release_is_noticed_soon() {
    let server = Server::start();
    let locks = server.client().await;
    server.command("SET k somebody PX 60000");
    let waiter = waiter(&locks, Fairness::Turns);
    until_queued(&server, 1).await;
    let freed = Instant::now();
    server.command("DEL k");
    let guard = soon(waiter).await.unwrap().unwrap();
    let waited = freed.elapsed();
    assert!(waited < ms(1_000), "waited {waited:?}");
    guard.release().await.unwrap();
}

/// Covers N1.
#[tokio::test]
async fn expiry_of_a_foreign_lease_is_noticed_on_time() {
    let server = Server::start();
    let locks = LockClient::builder(server.provider().await)
        .retry(Backoff::fixed(ms(30_000)))
        .build()
        .unwrap();
    server.command("SET k somebody PX 700");
    let waiter = waiter(&locks, Fairness::Turns);
    let guard = soon(waiter).await.unwrap().unwrap();
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

/// Covers N1, R-41.
#[tokio::test]
async fn killed_subscription_is_reopened() {
    let server = Server::start();
    let other = server.client().await;
    // Only a notification ends this wait.
    let builder = LockClient::builder(server.provider().await).retry(Backoff::fixed(TIMEOUT * 2));
    let locks = builder.build().unwrap();
    let mut holder = other.lock("k").ttl(ms(60_000)).acquire().await.unwrap();
    for round in 0..5 {
        let waiter = waiter(&locks, Fairness::Turns);
        until_queued(&server, 1).await;
        // A subscription that is killed within its first second is not reopened immediately.
        tokio::time::sleep(ms(1_100)).await;
        server.command("CLIENT KILL TYPE pubsub");
        until(|| connections(&server, "pubsub") == 1).await;
        let freed = Instant::now();
        holder.release().await.unwrap();
        let guard = soon(waiter).await.unwrap().unwrap();
        assert!(freed.elapsed() < ms(900), "round {round}: waited {:?}", freed.elapsed());
        guard.release().await.unwrap();
        holder = other.lock("k").ttl(ms(60_000)).acquire().await.unwrap();
    }
    holder.release().await.unwrap();
}

/// Covers N1, R-41.
#[tokio::test]
async fn repeatedly_killed_subscriptions_starve_no_waiter() {
    let server = Server::start();
    let clients = [server.client().await, server.client().await];
    let workers: Vec<_> = (0..8)
        .map(|number| {
            let locks = clients[number % 2].clone();
            tokio::spawn(async move {
                for _ in 0..20 {
                    let guard = locks.lock("k").wait_at_most(TIMEOUT).acquire().await.unwrap();
                    tokio::time::sleep(ms(1)).await;
                    guard.release().await.unwrap();
                }
            })
        })
        .collect();
    for _ in 0..30 {
        server.command("CLIENT KILL TYPE pubsub");
        tokio::time::sleep(ms(7)).await;
    }
    for worker in workers {
        soon(worker).await.unwrap();
    }
}

/// Covers N1.
#[tokio::test]
async fn waiters_without_pubsub_permissions_poll() {
    for permission in ["-publish", "-subscribe", "resetchannels"] {
        let server = Server::acl();
        server.command(&format!("ACL SETUSER locks {permission}"));
        let config = || server.config().user("locks").password(PASSWORD).prefix("app:");
        let client = async |config: RedisConfig| {
            LockClient::new(RedisProvider::connect(config).await.unwrap())
        };
        let locks = client(config()).await;
        let other = client(config()).await;
        let holder = other.lock("k").acquire().await.unwrap();
        let waiter = waiter(&locks, Fairness::Turns);
        until(|| server.calls("evalsha") >= 4).await;
        holder.release().await.unwrap();
        soon(waiter).await.unwrap().unwrap().release().await.unwrap();
        let denials = server.command("ACL LOG 100").matches("cmd=subscribe").count();
        assert!(denials <= 1, "{permission}: {denials} denied subscriptions");
    }
}

/// Covers W2.
#[tokio::test]
async fn resp2_client_is_woken_by_a_release() {
    let server = Server::start();
    let client = redis::Client::open(server.url()).unwrap();
    let provider = RedisProvider::with_client(&client, RedisOptions::new()).await.unwrap();
    assert!(lock_core::Capabilities::of(&provider).has(Capability::Queue));
    let locks = LockClient::builder(provider).retry(Backoff::fixed(TIMEOUT)).build().unwrap();
    let holder = server.client().await.lock("k").acquire().await.unwrap();
    let waiter = waiter(&locks, Fairness::Turns);
    until_queued(&server, 1).await;
    holder.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
}

/// Covers X1.
#[tokio::test]
async fn foreign_data_at_the_queue_key_is_harmless() {
    let server = Server::start();
    let locks = server.client().await;
    server.send(&["SET", QUEUE, "not a queue"]);
    let guard = locks.lock("k").acquire().await.unwrap();
    let other = server.client().await;
    let waiter = waiter(&other, Fairness::Turns);
    until(|| server.calls("evalsha") >= 4).await;
    guard.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    assert!(server.send(&["GET", QUEUE]).contains("not a queue"));
}

/// Covers G4.
#[tokio::test]
async fn server_out_of_memory_still_serves_the_queue() {
    let server = Server::start();
    let locks = server.client().await;
    let other = server.client().await;
    let holder = locks.lock("k").acquire().await.unwrap();
    let waiter = waiter(&other, Fairness::Turns);
    until_queued(&server, 1).await;
    server.command("CONFIG SET maxmemory 1");
    holder.release().await.unwrap();
    // The script dequeues the waiter first, after which the server allows it to write the grant.
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(server.command("EXISTS k").trim(), ":0");
}

/// Covers G4.
#[tokio::test]
async fn handover_frees_the_key_when_the_server_is_out_of_memory() {
    let server = Server::start();
    let locks = server.client().await;
    let holder = locks.lock("k").acquire().await.unwrap();
    // Only the first waiter is in the server's queue. The second is in the local wait queue.
    let waiters = [waiter(&locks, Fairness::Turns), waiter(&locks, Fairness::Turns)];
    until_queued(&server, 1).await;
    server.command("CONFIG SET maxmemory 1");
    holder.release().await.unwrap();
    server.command("CONFIG SET maxmemory 0");
    for waiter in waiters {
        soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn drained_queue_leaves_only_the_fencing_counter_and_a_note() {
    let server = Server::start();
    // Only a queue grant ends these waits, so no owner is granted the key by two routes.
    let slow_poller = async || {
        let builder =
            LockClient::builder(server.provider().await).retry(Backoff::fixed(TIMEOUT * 2));
        builder.build().unwrap()
    };
    let one = slow_poller().await;
    let two = slow_poller().await;
    for _ in 0..5 {
        let holder = one.lock("k").acquire().await.unwrap();
        let waiter = waiter(&two, Fairness::Turns);
        until_queued(&server, 1).await;
        holder.release().await.unwrap();
        soon(waiter).await.unwrap().unwrap().release().await.unwrap();
        let left = server.command("KEYS *");
        assert!(left.starts_with("*2\r\n"), "{left:?}");
        assert!(left.contains("\u{1f}fence") && left.contains("\u{1f}seen"), "{left:?}");
    }
}

/// Covers U1.
#[tokio::test]
async fn keys_left_by_many_waiters_expire() {
    let server = Server::start();
    let sent = drain(&server, 50, Fairness::Turns).await;
    assert!(sent >= 50);
    assert_eq!(server.send(&["EXISTS", "k", QUEUE]).trim(), ":0");
    // An owner that was granted the key by two routes leaves a tombstone.
    for key in server.command("KEYS *").lines().filter(|line| line.contains("undone")) {
        let left: u64 = server.send(&["PTTL", key]).trim().trim_start_matches(':').parse().unwrap();
        assert!(left <= 60_000, "{key:?} stays for {left} ms");
    }
}
