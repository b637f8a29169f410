//! Acquisitions and releases that share requests.

use std::assert_matches;
use std::time::Duration;

use lock_core::__private::is_partial;
use lock_core::backend::BatchOperation::{self, Acquire, Release};
use lock_core::backend::BatchResponse::{self, Granted, Held, Released};
use lock_core::backend::{Claim, Effect, Inspect as _, Mode, Revoke as _};
use lock_core::{LockClient, LockProvider, Result};
use lock_register::Limits;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::api::ms;
use crate::server::{Client, Server, TTL};

/// With this round-trip time, a batch reads at 10 ms, writes at 30 ms and reads back at 50 ms.
const ROUND_TRIP: u64 = 20;
const BEFORE_THE_WRITE: Duration = ms(20);
const AFTER_THE_WRITE: Duration = ms(40);

fn start() -> Server {
    let server = Server::start();
    server.state().coalesces = true;
    server.state().limits = Limits::default().with_record_locks(true);
    server
}

fn claim(key: &str) -> Claim {
    Claim::mint(key, TTL).unwrap()
}

async fn send(client: &Client, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
    client.take_calls();
    client.provider.as_batch().unwrap().apply_batch(batch).await
}

#[tokio::test]
async fn coalescing_needs_the_trait_and_record_locks() {
    for (coalesces, has_locks) in [(false, true), (true, false), (true, true)] {
        let server = Server::start();
        server.state().coalesces = coalesces;
        server.state().limits = Limits::default().with_record_locks(has_locks);
        assert_eq!(server.connect(0).provider.as_batch().is_some(), coalesces && has_locks);
    }
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn batch_takes_one_read_and_one_write_of_each_kind() {
    let server = start();
    let client = server.connect(ROUND_TRIP);
    let own = client.hold("own", Mode::Exclusive).await;
    client.hold("held", Mode::Exclusive).await;
    for key in ["used", "locked"] {
        client.cycle(key, Mode::Exclusive).await;
    }
    server.state().locked = vec!["locked"];
    let mut batch = ["new", "used", "held", "locked"].map(|key| Acquire(claim(key))).to_vec();
    batch.push(Release(own.claim));
    let all = send(&client, &batch).await.unwrap();
    assert_matches!(
        all[..],
        [Some(Granted(_)), Some(Granted(_)), Some(Held(_)), None, Some(Released)]
    );
    assert_eq!(client.take_calls(), ["read_unlocked", "swap_all", "create_all"]);
}

/// Covers T4, E1.
#[tokio::test(start_paused = true)]
async fn operations_that_lose_a_race_are_skipped_and_the_others_confirmed() {
    let server = start();
    let client = server.connect(ROUND_TRIP);
    let rival = server.connect(0);
    let own = client.hold("own", Mode::Exclusive).await;
    for key in ["used", "used-raced"] {
        client.cycle(key, Mode::Exclusive).await;
    }
    let keys = ["new", "new-raced", "used", "used-raced"];
    let mut batch = keys.map(|key| Acquire(claim(key))).to_vec();
    batch.push(Release(own.claim));
    let interfere = async {
        sleep(BEFORE_THE_WRITE).await;
        rival.hold("new-raced", Mode::Exclusive).await;
        rival.hold("used-raced", Mode::Exclusive).await;
        let _ = rival.provider.lock(claim("own")).release().await.unwrap();
        // A record that is locked by the time it is read back must not count as missing.
        server.state().locked = vec!["new"];
    };
    let all = tokio::join!(send(&client, &batch), interfere).0.unwrap();
    assert_matches!(all[..], [Some(Granted(_)), None, Some(Granted(_)), None, None]);
}

/// Sends an operation on `k` in a batch whose other member loses a race. `meanwhile` runs between
/// the write and the read that follows it.
async fn overwritten(
    server: &Server,
    operation: BatchOperation,
    meanwhile: impl AsyncFnOnce(&Client),
) -> Result<Option<BatchResponse>> {
    let client = server.connect(ROUND_TRIP);
    let rival = server.connect(0);
    rival.cycle("raced", Mode::Exclusive).await;
    let interfere = async {
        sleep(BEFORE_THE_WRITE).await;
        rival.hold("raced", Mode::Exclusive).await;
        sleep(AFTER_THE_WRITE - BEFORE_THE_WRITE).await;
        meanwhile(&rival).await;
    };
    let batch = [operation, Acquire(claim("raced"))];
    Ok(tokio::join!(send(&client, &batch), interfere).0?[0])
}

async fn take_over(rival: &Client) {
    rival.hold("k", Mode::Exclusive).await;
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn write_that_is_overwritten_before_it_is_read_back_is_confirmed() {
    let server = start();
    let own = server.connect(0).hold("k", Mode::Exclusive).await;
    assert_eq!(overwritten(&server, Release(own.claim), take_over).await.unwrap(), Some(Released));

    let server = start();
    server.connect(0).cycle("k", Mode::Exclusive).await;
    let undo = async |rival: &Client| {
        let _ = rival.provider.lock(claim("k")).release().await.unwrap();
    };
    let response = overwritten(&server, Acquire(claim("k")), undo).await;
    assert_matches!(response, Ok(Some(Granted(_))));
}

/// A skip would promise that the batch has not granted the key.
///
/// Covers T4, U1.
#[tokio::test(start_paused = true)]
async fn grant_that_ends_before_it_is_read_back_has_an_unknown_effect() {
    for is_revoked in [false, true] {
        let server = start();
        server.connect(0).cycle("k", Mode::Exclusive).await;
        let claim = Claim::mint("k", if is_revoked { TTL } else { ms(5) }).unwrap();
        let end = async |rival: &Client| {
            let store = &rival.provider;
            for holder in store.inspect(claim.key()).await.unwrap().holders() {
                let _ = store.revoke(claim.key(), holder.fencing().unwrap()).await.unwrap();
            }
            take_over(rival).await;
        };
        let error = overwritten(&server, Acquire(claim.clone()), end).await.unwrap_err();
        assert!(error.effect() == Effect::Unknown && is_partial(&error), "{error}");
    }
}

/// Covers U1.
#[tokio::test(start_paused = true)]
async fn cancelled_read_is_not_undone_even_after_a_batch() {
    let server = start();
    let client = server.connect(ROUND_TRIP);
    send(&client, &[Acquire(claim("other"))]).await.unwrap();

    let locks = LockClient::new(client.provider);
    tokio::time::timeout(ms(5), locks.lock("k").try_acquire()).await.unwrap_err();
    locks.drain().await;
    assert!(!server.state().rows.contains_key("k"));
}

/// The batch fails with its write still in flight, and the individual attempts only read.
///
/// Covers T4, U1.
#[tokio::test(start_paused = true)]
async fn undo_that_overtakes_its_batch_keeps_it_from_taking_the_key() {
    let server = start();
    let rival = server.connect(0);
    let locks = LockClient::new(server.connect(ROUND_TRIP).provider);
    let mut attempts = JoinSet::new();
    // The first two are sent individually.
    let keys = ["first", "second", "k", "other"];
    for key in keys {
        rival.cycle(key, Mode::Exclusive).await;
    }
    for key in keys {
        attempts.spawn(locks.lock(key).try_acquire());
    }

    server.state().late_swaps = Some(Vec::new());
    sleep(AFTER_THE_WRITE + ms(5)).await;
    let late = server.state().late_swaps.take().unwrap();
    assert!(late.iter().any(|one| one.name == "k"));
    attempts.shutdown().await;
    locks.drain().await;

    server.state().swap_all(late);
    rival.hold("k", Mode::Exclusive).await;
}

/// The batch fails after granting the keys, and the individual attempts that follow only read.
///
/// Covers T4, U1.
#[tokio::test(start_paused = true)]
async fn undo_frees_a_key_that_a_failed_batch_has_granted() {
    let server = start();
    let client = server.connect(ROUND_TRIP);
    let rival = server.connect(0);
    let locks = LockClient::new(client.provider.clone());
    let mut attempts = JoinSet::new();
    // The first two are sent individually.
    for key in ["first", "second", "k", "other"] {
        let locks = locks.clone();
        attempts.spawn(async move { locks.lock(key).try_acquire().await.map(drop) });
    }
    server.state().garbles_creations = true;
    sleep(AFTER_THE_WRITE + ms(5)).await;
    assert!(client.take_calls().contains(&"create_all"));
    attempts.shutdown().await;
    locks.drain().await;
    rival.hold("k", Mode::Exclusive).await;
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn records_that_a_batch_creates_start_a_sweep() {
    let server = start();
    server.connect(0).cycle("idle", Mode::Exclusive).await;
    sleep(2 * crate::server::DAY).await;
    send(&server.connect(0), &[Acquire(claim("new"))]).await.unwrap();
    sleep(ms(1)).await;
    assert_eq!(server.state().rows.keys().collect::<Vec<_>>(), ["new"]);
}

/// An acquisition takes two round trips, and the default timeout leaves no time for a third.
///
/// Covers T4.
#[tokio::test(start_paused = true)]
async fn new_key_or_lost_race_costs_the_other_members_no_time_on_a_slow_link() {
    for has_rival in [false, true] {
        let server = start();
        let near = server.connect(0);
        for number in 0..if has_rival { 8 } else { 7 } {
            near.cycle(&format!("k{number}"), Mode::Exclusive).await;
        }
        let locks = LockClient::new(server.connect(720).provider);
        let attempt = |number| locks.lock(format!("k{number}")).try_acquire();
        let attempts: JoinSet<_> = (0..8).map(attempt).collect();
        if has_rival {
            sleep(ms(720)).await;
            near.cycle("k7", Mode::Exclusive).await;
        }
        let results = attempts.join_all().await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
}
