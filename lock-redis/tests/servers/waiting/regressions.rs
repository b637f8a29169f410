//! Regression tests for the server-side queue.

use std::assert_matches;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Release, Signal, Ttl};
use lock_core::{
    Backoff, Fairness, Lock, LockClient, LockGuard, LockKey, LockProvider, Metadata, OwnerToken,
};
use lock_harness::redis::Server;
use tokio::task::JoinHandle;

use super::{QUEUE, TIMEOUT, connections, ms, until, until_queued};
use crate::support::{Connect as _, soon};

const FENCE: &str = "k\u{1f}fence{k}";

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn claim(key: &str, ttl: Duration) -> Claim {
    Claim::new(LockKey::new(key).unwrap(), OwnerToken::mint().unwrap(), Ttl::new(ttl).unwrap())
}

/// Spawns a waiter that polls so slowly that only a notification wakes it in time.
fn slow_waiter(client: &LockClient, key: &str) -> JoinHandle<LockGuard> {
    let acquire = client.lock(key).ttl(s(60)).wait_forever().retry(Backoff::fixed(TIMEOUT * 2));
    let acquire = acquire.fairness(Fairness::Turns).acquire();
    tokio::spawn(async move { acquire.await.unwrap() })
}

/// Kills the only waiter's subscription and waits until its client has noticed.
async fn cut_subscription(server: &Server) {
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    server.command("CLIENT KILL TYPE pubsub");
    until(|| tasks() < before).await;
}

async fn listen_for_another_key(server: &Server, client: &LockClient) {
    server.command("SET x somebody PX 60000");
    drop(slow_waiter(client, "x"));
    until(|| connections(server, "pubsub") == 1).await;
}

/// Covers W2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_data_of_another_type_does_not_make_waiters_spin() {
    let server = Server::start();
    server.send(&["LPUSH", "k", "x"]);
    server.send(&["PEXPIRE", "k", "60000"]);
    let waiters =
        [slow_waiter(&server.client().await, "k"), slow_waiter(&server.client().await, "k")];
    until(|| connections(&server, "pubsub") == 2).await;
    let before = server.calls("evalsha");
    tokio::time::sleep(s(2)).await;
    let calls = server.calls("evalsha") - before;
    // Each waiter polls every 10 to 50 ms, or 30 ms on average.
    assert!(calls < 200, "{calls} requests in 2 s");
    waiters.iter().for_each(JoinHandle::abort);
}

/// The subscription is killed before the undo.
///
/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_removes_the_queue_entry() {
    let server = Server::start();
    let holder = server.client().await.lock("k").ttl(s(60)).acquire().await.unwrap();
    let client = server.client().await;
    let gone = slow_waiter(&client, "k");
    until_queued(&server, 1).await;
    cut_subscription(&server).await;
    let before = server.calls("evalsha");
    gone.abort();
    until(|| server.calls("evalsha") > before).await; // wait for the undo
    listen_for_another_key(&server, &client).await;
    holder.release().await.unwrap();
    let held = server.client().await.inspect("k").await.unwrap();
    assert!(held.is_free(), "the undone claim holds the key: {held:?}");
}

/// The holder's subscription was killed while it waited.
///
/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_does_not_grant_the_key_back_to_its_holder() {
    let server = Server::start();
    let client = server.client().await;
    let first = client.lock("k").ttl(s(60)).acquire().await.unwrap();
    let second = slow_waiter(&client, "k");
    until_queued(&server, 1).await;
    cut_subscription(&server).await;
    first.release().await.unwrap(); // a hand-over
    let second = second.await.unwrap();
    listen_for_another_key(&server, &client).await;
    second.release().await.unwrap();
    let held = client.inspect("k").await.unwrap();
    assert!(held.is_free(), "the released claim holds the key: {held:?}");
}

/// The data is at the fencing counter's key.
///
/// Covers X1.
#[tokio::test]
async fn handover_does_not_overwrite_foreign_data() {
    let server = Server::start();
    let p = server.provider().await;
    let a = p.lock(claim("k", s(30)));
    let b = claim("k", s(30));
    let _ = a.try_acquire().await.unwrap();
    server.send(&["DEL", FENCE]);
    server.send(&["LPUSH", FENCE, "foreign"]);
    drop(a.as_hand_over().unwrap().hand_over(&b).await);
    let t = server.send(&["TYPE", FENCE]);
    assert!(t.contains("list"), "{t}");
}

/// Covers G5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_racing_waiter_that_gives_up_leaves_the_queue() {
    let server = Server::start();
    let client = server.client().await;
    let _holder = client.lock("k").ttl(s(60)).acquire().await.unwrap();
    for _ in 0..50 {
        let r = client.lock("k").fairness(Fairness::Race).wait_at_most(ms(20)).acquire().await;
        assert!(r.unwrap_err().is_timed_out());
    }
    until_queued(&server, 0).await;
}

/// Covers M3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_outlives_every_lease_reported_to_waiters() {
    let server = Server::start();
    let p = server.provider().await;
    let holder = p.lock(claim("k", s(1)));
    let _ = holder.try_acquire().await.unwrap();
    let _ = holder.renew(Ttl::new(s(3600)).unwrap()).await.unwrap();
    let w = p.lock(claim("k", s(60)));
    let queue = w.as_queue().unwrap();
    let other = p.lock(claim("k", s(60)));
    let _subscription = queue.subscribe().await.unwrap();
    let _ = queue.try_acquire_or_enqueue().await.unwrap(); // may next poll in an hour
    let _ = holder.renew(Ttl::new(ms(500)).unwrap()).await.unwrap();
    let queue = other.as_queue().unwrap();
    let _another = queue.subscribe().await.unwrap();
    let _ = queue.try_acquire_or_enqueue().await.unwrap();
    let _ = other.release().await.unwrap(); // gives up
    let _ = holder.renew(Ttl::new(s(3600)).unwrap()).await.unwrap();
    let left = server.send(&["PTTL", QUEUE]);
    let left: u64 = left.trim().trim_start_matches(':').parse().unwrap();
    assert!(left > 3_600_000, "the queue expires in {left} ms, before the hour reported");
}

/// Covers G4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_with_metadata_is_confirmed_when_out_of_memory() {
    let server = Server::start();
    let holder = server.client().await.lock("k").ttl(s(60)).acquire().await.unwrap();
    let c = server.client().await;
    let w = tokio::spawn(async move {
        c.lock("k").ttl(s(60)).metadata("me").wait_at_most(s(5)).acquire().await
    });
    until_queued(&server, 1).await;
    server.command("CONFIG SET maxmemory 1");
    holder.release().await.unwrap();
    assert!(w.await.unwrap().unwrap().is_held());
}

/// Covers U1.
#[tokio::test]
async fn a_second_release_removes_a_late_copy_from_the_queue() {
    let server = Server::start();
    let p = server.provider().await;
    let holder = p.lock(claim("k", s(60)));
    let other = p.lock(claim("k", s(60)));
    let _ = holder.try_acquire().await.unwrap();
    let w = p.lock(claim("k", s(60)));
    let queue = w.as_queue().unwrap();
    let _subscription = queue.subscribe().await.unwrap();
    let _ = queue.try_acquire_or_enqueue().await.unwrap();
    let place = server.send(&["ZRANGE", QUEUE, "0", "0"]);
    let place = place.lines().last().unwrap().trim().to_owned();
    // Send a second copy of the request without waiting for its response.
    let mut copy = queue.try_acquire_or_enqueue();
    let sent = poll_fn(|context| Poll::Ready(copy.as_mut().poll(context).is_pending())).await;
    assert!(sent, "the copy was not sent");
    drop(copy);
    let _ = holder.release().await.unwrap();
    let _ = w.try_acquire().await.unwrap();
    assert_eq!(w.release().await.unwrap(), Release::Released);
    let _ = other.try_acquire().await.unwrap();
    server.send(&["ZADD", QUEUE, "1", &place]); // the copy arrives
    assert_eq!(w.release().await.unwrap(), Release::NotHeld);
    let left = server.send(&["ZCARD", QUEUE]);
    assert_eq!(left.trim(), ":0", "the undone owner is still in the queue");
}

/// The undo removes its queue entry.
///
/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_that_queues_and_then_listens_can_be_undone() {
    let server = Server::start();
    let p = server.provider().await;
    let holder = p.lock(claim("k", s(60)));
    let _ = holder.try_acquire().await.unwrap();
    let w = p.lock(claim("k", s(60)));
    let _subscription = w.as_queue().unwrap().subscribe().await.unwrap();
    let _ = w.as_queue().unwrap().try_acquire_or_enqueue().await.unwrap();
    let _ = w.as_hints().unwrap().try_acquire_or_listen().await.unwrap();
    let _ = w.release().await.unwrap();
    until_queued(&server, 0).await;
}

/// The confirmation adds metadata.
///
/// Covers E2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmation_after_a_renewal_does_not_shorten_the_lease() {
    let server = Server::start();
    let p = server.provider().await;
    let holder = p.lock(claim("k", s(60)));
    let _ = holder.try_acquire().await.unwrap();
    let w = p.lock(claim("k", s(10)).with_metadata(Metadata::new("me").unwrap()));
    let _subscription = w.as_queue().unwrap().subscribe().await.unwrap();
    let _ = w.as_queue().unwrap().try_acquire_or_enqueue().await.unwrap();
    let _ = holder.release().await.unwrap(); // the queue grants to the waiter
    let _ = w.renew(Ttl::new(s(60)).unwrap()).await.unwrap();
    let _ = w.try_acquire().await.unwrap();
    let left = server.send(&["PTTL", "k"]);
    let left: u64 = left.trim().trim_start_matches(':').parse().unwrap();
    assert!(left > 50_000, "renewed to a minute, then confirmed for 10 s: {left} ms remain");
}

/// An application that chooses its own owner tokens may wait with the same token again.
///
/// Covers M3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_that_queues_again_after_expiry_does_not_jump_the_queue() {
    let server = Server::start();
    let p = server.provider().await;
    let [first, again, third, last] = [(); 4].map(|()| p.lock(claim("k", s(60))));
    let enqueue = async |lock: &dyn Lock| {
        let queue = lock.as_queue().unwrap();
        let subscription = queue.subscribe().await.unwrap();
        assert_matches!(queue.try_acquire_or_enqueue().await.unwrap(), Attempt::Held(_));
        subscription
    };
    let _ = first.try_acquire().await.unwrap();
    let subscription = enqueue(&*again).await;
    let _ = first.release().await.unwrap();
    assert_matches!(again.try_acquire().await.unwrap(), Attempt::Granted(_));
    drop(subscription);
    server.expire("k");
    let _ = third.try_acquire().await.unwrap();
    let mut last_signals = enqueue(&*last).await;
    let _subscription = enqueue(&*again).await;
    let _ = third.release().await.unwrap();
    assert_eq!(soon(last_signals.next()).await, Some(Signal::Granted));
}
