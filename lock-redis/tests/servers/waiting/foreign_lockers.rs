//! Sharing a key with other lock libraries, which use `SET NX PX` and `DEL`.

use std::assert_matches;
use std::sync::Arc;

use lock_core::backend::{Claim, ProviderInfo};
use lock_core::{Lock, LockProvider};

use super::*;

/// Spawns a waiter whose polling interval is longer than any test.
fn slow_waiter(locks: &LockClient, key: &str) -> JoinHandle<Result<LockGuard>> {
    let acquire = locks.lock(key).ttl(ms(60_000)).wait_forever().retry(Backoff::fixed(TIMEOUT * 2));
    tokio::spawn(acquire.acquire())
}

/// Returns whether any connection has client tracking enabled.
fn tracks(server: &Server) -> bool {
    let clients = server.command("CLIENT LIST TYPE pubsub");
    clients.split_whitespace().any(|word| word.starts_with("flags=") && word.contains('t'))
}

/// Releases several foreign locks after six seconds, and returns each waiter's latency, sorted.
async fn waits_after_a_long_foreign_hold(server: &Server, locks: &LockClient) -> Vec<Duration> {
    let keys: Vec<_> = (0..5).map(|number| format!("app:k{number}")).collect();
    let waiters: Vec<_> = keys
        .iter()
        .map(|key| {
            server.command(&format!("SET {key} somebody PX 60000"));
            slow_waiter(locks, key.trim_start_matches("app:"))
        })
        .collect();
    tokio::time::sleep(ms(6_000)).await;
    let mut waits = Vec::new();
    for (key, waiter) in keys.iter().zip(waiters) {
        let freed = Instant::now();
        server.command(&format!("DEL {key}"));
        let guard = soon(waiter).await.unwrap().unwrap();
        waits.push(freed.elapsed());
        guard.release().await.unwrap();
    }
    waits.sort_unstable();
    waits
}

/// A provider whose waiters poll so rarely that only a notification can wake them during a test.
#[derive(Debug)]
struct NeverPolled(RedisProvider, ProviderInfo);

impl LockProvider for NeverPolled {
    fn info(&self) -> &ProviderInfo {
        &self.1
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_release_wakes_a_waiter_without_polling() {
    let server = Server::start();
    let provider = RedisProvider::connect(server.config().prefix("app:")).await.unwrap();
    let info = provider.info().clone().with_poll_interval(TIMEOUT * 2);
    let locks = LockClient::new(NeverPolled(provider, info));
    server.command("SET app:k other PX 600000");
    let waiter = slow_waiter(&locks, "k");
    until(|| tracks(&server)).await;
    server.command("DEL app:k");
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    // Tracking stops when the key next changes with no waiter left.
    server.command("SET app:k other PX 60000");
    until(|| !tracks(&server)).await;
}

/// The denied command is not retried constantly.
///
/// Covers W2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_without_the_tracking_permission_polls() {
    let server = Server::acl();
    server.command("ACL SETUSER locks -client|tracking");
    let config = server.config().user("locks").password(PASSWORD).prefix("app:");
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
    let waits = waits_after_a_long_foreign_hold(&server, &locks).await;
    assert!(waits[2] < ms(2_000), "the median of {waits:?}");
    let denials = server.command("ACL LOG 100").matches("client|tracking").count();
    assert!(denials <= 6, "tracking was denied {denials} times");
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_prefix_each_other_are_tracked_together() {
    let server = Server::start();
    let locks = server.client().await;
    let keys = ["a", "ab", "abc", "b", "a:{x}"];
    let waiters = keys.map(|key| {
        server.command(&format!("SET {key} somebody PX 60000"));
        slow_waiter(&locks, key)
    });
    until(|| tracks(&server)).await;
    for (key, waiter) in keys.iter().zip(waiters) {
        server.command(&format!("DEL {key}"));
        soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_leaves_the_key_free_for_a_second_after_a_foreign_holder() {
    let server = Server::start();
    let first = server.client().await;
    let second = server.client().await;
    let mut free = 0;
    for _ in 0..10 {
        server.command("SET k somebody PX 60000");
        let waiters = [waiter(&first, Fairness::Turns), waiter(&second, Fairness::Turns)];
        until_queued(&server, 2).await;
        server.command("DEL k");
        let [one, other] = waiters;
        let guard = tokio::select! {
            guard = one => guard.unwrap().unwrap(),
            guard = other => guard.unwrap().unwrap(),
        };
        guard.release().await.unwrap();
        // Normally the queue would grant the key atomically with the release.
        free += usize::from(server.command("EXISTS k") == ":0\r\n");
        server.command("DEL k");
        server.send(&["DEL", QUEUE]);
    }
    assert!(free >= 3, "free after {free} of 10 releases");
}

/// Otherwise a library that polls would never acquire it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn continuously_handed_over_key_is_freed_periodically() {
    let server = Server::start();
    let mut workers = Vec::new();
    for fairness in [Fairness::Turns, Fairness::Fifo, Fairness::Turns] {
        for _ in 0..3 {
            let locks = server.client().await;
            workers.push(tokio::spawn(async move {
                loop {
                    let acquire = locks.lock("k").wait_forever().fairness(fairness);
                    let guard = acquire.acquire().await.unwrap();
                    tokio::time::sleep(ms(2)).await;
                    // Another library could take the key by force, but this test never does.
                    guard.release().await.unwrap();
                }
            }));
        }
    }
    // Without those pauses, this poller would never find the key free between our holders.
    soon(async {
        while server.command("SET k theirs NX PX 60000") != "+OK\r\n" {
            tokio::time::sleep(ms(5)).await;
        }
    })
    .await;
    assert!(workers.iter().all(|worker| !worker.is_finished()));
    server.command("DEL k");
    workers.iter().for_each(JoinHandle::abort);
}

fn claim(ttl: Duration) -> lock_core::backend::Claim {
    let key = lock_core::LockKey::new("k").unwrap();
    let owner = lock_core::OwnerToken::mint();
    lock_core::backend::Claim::new(key, owner.unwrap(), lock_core::backend::Ttl::new(ttl).unwrap())
}

/// Another library's release triggers the request on the waiter's behalf.
///
/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_request_acquires_nothing_after_a_release() {
    use lock_core::backend::{Attempt, Release};
    let server = Server::start();
    let provider = server.provider().await;
    let lock = provider.lock(claim(ms(60_000)));
    server.command("SET k somebody PX 60000");
    let queue = lock.as_queue().unwrap();
    let _subscription = queue.subscribe().await.unwrap();
    let attempt = queue.try_acquire_or_enqueue().await.unwrap();
    assert_matches!(attempt, Attempt::Held(busy) if busy.contested && busy.foreign);
    server.command("DEL k");
    until(|| is_ours(&server)).await;
    assert_matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_));
    assert_ne!(lock.release().await.unwrap(), Release::NotHeld);
    // A late copy of the request would get the same result.
    assert_eq!(lock.try_acquire().await.unwrap(), Attempt::Undone);
    assert_eq!(server.command("EXISTS k"), ":0\r\n");
}

/// Returns whether the key is held through this library.
fn is_ours(server: &Server) -> bool {
    server.command("GET k").contains('\u{1f}')
}

/// Covers B-P5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_head_is_skipped_when_a_pause_is_due() {
    let server = Server::start();
    let holding = server.client().await;
    let waiting = server.client().await;
    let holder = holding.lock("k").ttl(ms(60_000)).acquire().await.unwrap();
    let gone = format!("{}q{}60000:nobody", "A".repeat(22), "0".repeat(16));
    server.send(&["ZADD", QUEUE, "1", &gone]);
    let live = slow_waiter(&waiting, "k");
    until_queued(&server, 2).await;
    // Pretend that the key has been handed over for more than two seconds without a pause.
    let token = holder.fencing_token().unwrap();
    server.send(&["SET", "k\u{1f}fence{k}", &format!("{token}*,1000000000000"), "KEEPTTL"]);
    let freed = Instant::now();
    holder.release().await.unwrap();
    soon(live).await.unwrap().unwrap().release().await.unwrap();
    assert!(freed.elapsed() < ms(1_500), "idle for {:?}", freed.elapsed());
}

/// Covers F1.
#[tokio::test]
async fn deleted_fencing_counter_is_restored_while_a_client_waits() {
    let server = Server::start();
    let holding = server.client().await;
    let waiting = server.client().await;
    let guard = holding.lock("k").ttl(ms(60_000)).acquire().await.unwrap();
    server.send(&["DEL", "k\u{1f}fence{k}"]);
    let waiter = slow_waiter(&waiting, "k");
    until_queued(&server, 1).await;
    guard.renew_to(ms(60_000)).await.unwrap();
    let token = guard.fencing_token();
    guard.release().await.unwrap();
    let next = soon(waiter).await.unwrap().unwrap();
    assert!(next.fencing_token() > token);
    next.release().await.unwrap();
}
