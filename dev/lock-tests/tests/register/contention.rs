//! Clients that race for one record.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Mode, Release, Renewal};
use lock_core::{LockClient, LockProvider};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::api::{Api, Options, ms, secs};
use crate::server::{Held, Server};

/// The default timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a nearby process that writes the record of `k` every few milliseconds, until dropped.
async fn keep_busy(server: &Server) -> JoinSet<()> {
    let near = server.connect(2);
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        loop {
            near.cycle("k", Mode::Shared).await;
        }
    });
    sleep(Duration::from_millis(10)).await;
    tasks
}

async fn renew(held: &Held) {
    let renewal = timeout(TIMEOUT, held.lock.renew(held.claim.ttl())).await;
    assert_matches!(renewal, Ok(Ok(Renewal::Renewed(_))));
}

/// Covers M2.
#[tokio::test(start_paused = true)]
async fn nearby_readers_cannot_starve_a_distant_one() {
    let server = Server::start();
    let far = server.connect(20);
    let _busy = keep_busy(&server).await;

    let held = timeout(TIMEOUT, far.hold("k", Mode::Shared)).await.unwrap();
    renew(&held).await;
    let released = timeout(TIMEOUT, held.lock.release()).await;
    assert_eq!(released.unwrap().unwrap(), Release::Released);
}

#[tokio::test(start_paused = true)]
async fn nearby_readers_cannot_starve_a_revocation() {
    let server = Server::start();
    let held = server.connect(0).hold("k", Mode::Shared).await;
    let _busy = keep_busy(&server).await;

    let far = server.connect(20).provider;
    let token = lock_core::FencingToken::new(held.token).unwrap();
    let revoked = timeout(TIMEOUT, far.as_revoke().unwrap().revoke(held.claim.key(), token)).await;
    assert_eq!(revoked.unwrap().unwrap(), Release::Released);
}

#[tokio::test(start_paused = true)]
async fn uncontended_operations_cost_one_read_and_one_swap() {
    let client = Server::start().connect(20);
    let held = client.hold("k", Mode::Exclusive).await;
    renew(&held).await;
    assert_eq!(held.lock.release().await.unwrap(), Release::Released);
    assert_eq!(client.take_calls(), ["read", "swap"].repeat(3));
}

#[tokio::test(start_paused = true)]
async fn a_lost_race_is_remembered_for_a_few_renewals() {
    let server = Server::start();
    let far = server.connect(20);
    let held = far.hold("k", Mode::Shared).await;
    let busy = keep_busy(&server).await;
    far.take_calls();

    renew(&held).await;
    assert_eq!(far.take_calls(), ["read", "swap", "update_exclusive"]);
    renew(&held).await;
    assert_eq!(far.take_calls(), ["update_exclusive"]);

    drop(busy);
    for _ in 0..10 {
        renew(&held).await;
    }
    far.take_calls();
    renew(&held).await;
    assert_eq!(far.take_calls(), ["read", "swap"]);
}

/// Covers U1.
#[tokio::test(start_paused = true)]
async fn waiter_that_has_only_read_leaves_without_a_write() {
    let server = Server::start();
    let _held = server.connect(0).hold("k", Mode::Exclusive).await;
    let versions = || server.state().rows.values().map(|row| row.version).collect::<Vec<_>>();
    let before = versions();
    let locks = lock_core::LockClient::new(server.connect(20).provider);
    // The attempt is dropped during its read, so the client undoes it.
    timeout(Duration::from_millis(5), locks.lock("k").try_acquire()).await.unwrap_err();
    locks.drain().await;
    assert_eq!(versions(), before);
}

/// The readers keep the record changing, so that the writer's attempts lose one race after another.
///
/// Covers W3.
#[tokio::test(start_paused = true)]
async fn lost_races_are_not_reported_as_an_outage() {
    let server = Server::start();
    let locks = LockClient::new(server.connect(30).provider);
    locks.lock("other").acquire().await.unwrap().release().await.unwrap();
    let _busy = keep_busy(&server).await;
    for wait in 1..50 {
        let lock = locks.lock("k").wait_at_most(Duration::from_millis(wait));
        match lock.acquire().await {
            Ok(guard) => guard.release().await.unwrap(),
            Err(error) => assert!(error.is_timed_out(), "{error:#}"),
        }
    }
}

/// Covers W3.
#[tokio::test(start_paused = true)]
async fn a_distant_attempt_on_a_busy_key_gets_an_answer() {
    let server = Server::start();
    let locks = LockClient::new(server.connect(300).provider);
    let _busy = keep_busy(&server).await;
    for _ in 0..10 {
        locks.lock("k").shared().try_acquire().await.unwrap().release().await.unwrap();
    }
}

/// Each waiter writes the record when it joins the queue, and again when it leaves.
///
/// Covers G4, G6.
#[tokio::test(start_paused = true)]
async fn impatient_waiters_cannot_depose_a_distant_holder() {
    let api = Api::start();
    let lock =
        |round_trip| api.connect(Options { round_trip, ..Options::default() }).locks.lock("k");
    let guard = lock(ms(160)).ttl(secs(10)).acquire().await.unwrap();

    let mut waiters = JoinSet::new();
    for wait in (200..400).step_by(25) {
        let lock = lock(ms(10)).wait_at_most(ms(wait));
        waiters.spawn(async move {
            while lock.clone().acquire().await.is_err() {
                sleep(ms(10)).await;
            }
        });
    }

    sleep(secs(60)).await;
    assert!(guard.is_held(), "{guard:?}");
    drop(guard);
    timeout(secs(5), waiters.join_next()).await.expect("the release should get through");
}
