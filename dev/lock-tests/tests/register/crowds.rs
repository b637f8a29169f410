//! Many clients on one key of a store like MySQL, whose writers line up for a record's lock.

use std::time::Duration;

use lock_core::backend::{Claim, Limit, Mode};
use lock_core::{LockClient, LockProvider as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::api::{ms, secs};
use crate::server::{Server, TTL};

/// Starts clients with a round trip of 10 ms, which each hold `k` once.
fn crowd(server: &Server, clients: usize, mode: Mode) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        let lock = server.queueing_client(10).lock("k");
        let lock = if mode == Mode::Shared { lock.shared() } else { lock };
        tasks.spawn(async { lock.run(async |_| sleep(ms(20)).await).await.unwrap() });
    }
    tasks
}

async fn places(locks: &LockClient) -> usize {
    locks.inspect("k").await.unwrap().waiting().unwrap()
}

/// A line of a hundred would outlast MySQL's lock timeout of a second.
#[tokio::test(start_paused = true)]
async fn crowd_does_not_line_up_in_the_server() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        fastrand::seed(1);
        let server = Server::cheap();
        crowd(&server, 200, mode).join_all().await;
        let longest = server.state().longest_lock_wait;
        assert!(longest <= ms(100), "{mode}: a request has waited for {longest:?}");
    }
}

/// Covers G6.
#[tokio::test(start_paused = true)]
async fn holder_is_not_delayed_by_a_crowd_that_arrives_or_leaves() {
    fastrand::seed(1);
    let server = Server::cheap();
    let guard = server.queueing_client(10).lock("k").ttl(ms(600)).acquire().await.unwrap();

    let mut waiters = JoinSet::new();
    for _ in 0..200 {
        waiters.spawn(server.queueing_client(10).lock("k").wait_at_most(secs(5)).acquire());
    }
    let results = waiters.join_all().await;
    assert!(results.iter().all(|one| one.as_ref().is_err_and(|error| error.is_timed_out())));

    let began = Instant::now();
    guard.release().await.unwrap();
    assert!(began.elapsed() <= ms(100), "{:?}", began.elapsed());
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn distant_client_gets_a_place_while_a_crowd_arrives() {
    fastrand::seed(1);
    let server = Server::cheap();
    let locks = server.queueing_client(0);
    let _holder = locks.lock("k").acquire().await.unwrap();
    let _crowd = crowd(&server, 100, Mode::Exclusive);
    let _distant = tokio::spawn(server.queueing_client(200).lock("k").acquire());
    sleep(secs(8)).await;
    assert_eq!(places(&locks).await, 101);
}

/// Its waiters extend their places all the while.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn full_queue_keeps_its_places_during_a_long_hold() {
    fastrand::seed(1);
    let server = Server::cheap();
    let locks = server.queueing_client(0);
    let _holder = locks.lock("k").acquire().await.unwrap();
    let _crowd = crowd(&server, 128, Mode::Exclusive);
    sleep(secs(10)).await;

    let order = server.queued_owners();
    assert_eq!(order.len(), 128);
    sleep(secs(40)).await;
    assert_eq!(server.queued_owners(), order);
}

/// The attempt backs off at first, but must not blame contention for ever.
///
/// Covers W3.
#[tokio::test(start_paused = true)]
async fn blocked_record_is_reported_as_an_outage() {
    let server = Server::cheap();
    let _reader =
        server.queueing_client(0).lock("k").shared().no_renewal().acquire().await.unwrap();
    let _operator = server.lock_rows().await;

    let began = Instant::now();
    let error = server.queueing_client(2).lock("k").shared().acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error:#}");
    assert!(error.to_string().contains("has locked it"), "{error:#}");
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
}

/// Covers W3.
#[tokio::test(start_paused = true)]
async fn short_wait_for_a_blocked_record_is_reported_as_an_outage() {
    let server = Server::cheap();
    let reader = || server.queueing_client(2).lock("k").shared();
    let _first = reader().no_renewal().acquire().await.unwrap();
    let _operator = server.lock_rows().await;
    sleep(secs(1)).await;

    let error = reader().wait_at_most(ms(100)).acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error:#}");
}

/// They never find the key held, and many of their deadlines pass during a backoff.
///
/// Covers W3.
#[tokio::test(start_paused = true)]
async fn impatient_readers_time_out_on_a_record_that_their_rivals_keep_locked() {
    fastrand::seed(1);
    let server = Server::cheap();
    let mut readers = JoinSet::new();
    for _ in 0..100 {
        let reader = server.queueing_client(4).lock("k").shared().wait_at_most(ms(100));
        readers.spawn(async move {
            let mut errors = Vec::new();
            for _ in 0..8 {
                errors.extend(reader.clone().run(async |_| sleep(ms(5)).await).await.err());
            }
            errors
        });
    }

    let errors: Vec<_> = readers.join_all().await.into_iter().flatten().collect();
    assert!(!errors.is_empty());
    for error in errors {
        assert!(error.is_timed_out(), "{error:#}");
    }
}

/// They join the queue faster than they can leave it, so its grants go to those who have left.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn impatient_crowd_keeps_the_key_in_use_and_lets_a_patient_waiter_in() {
    fastrand::seed(1);
    let server = Server::cheap();
    let mut crowd = JoinSet::new();
    for _ in 0..12 {
        let lock = server.queueing_client(20).lock("k").wait_at_most(ms(500));
        crowd.spawn(async move {
            let end = Instant::now() + secs(20);
            let mut turns = 0;
            while Instant::now() < end {
                turns += u32::from(lock.clone().run(async |_| sleep(ms(50)).await).await.is_ok());
            }
            turns
        });
    }

    sleep(secs(3)).await;
    let patient = server.queueing_client(20).lock("k").wait_at_most(secs(15));
    patient.run(async |_| ()).await.unwrap();
    let turns: u32 = crowd.join_all().await.into_iter().sum();
    assert!(turns >= 40, "{turns}");
}

/// These holders always wait in the server, as all clients of version 0.2 do.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn rivals_that_keep_the_record_locked_starve_nobody() {
    fastrand::seed(1);
    let server = Server::cheap();
    let mut rivals = JoinSet::new();
    for _ in 0..6 {
        let rival = server.connect(2);
        rivals.spawn(async move {
            let of = Limit::new(100).unwrap();
            let mut holder = rival.hold("k", Mode::Permit { of }).await;
            loop {
                let next = Claim::mint("k", TTL).unwrap().with_mode(Mode::Permit { of });
                let _ = holder.lock.as_hand_over().unwrap().hand_over(&next).await.unwrap();
                holder.lock = rival.provider.lock(next);
            }
        });
    }
    sleep(secs(1)).await;

    for round_trip in [2, 200] {
        let permit = server.queueing_client(round_trip).semaphore("k", 100).wait_at_most(secs(20));
        for _ in 0..3 {
            permit.clone().acquire().await.unwrap().release().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn crowd_of_busy_readers_keeps_the_line_short() {
    fastrand::seed(1);
    let server = Server::cheap();
    let mut readers = JoinSet::new();
    for _ in 0..150 {
        let reader = server.queueing_client(10).lock("k").shared().wait_forever();
        readers.spawn(async move {
            loop {
                drop(reader.clone().run(async |_| ()).await);
            }
        });
    }
    sleep(secs(20)).await;
    let longest = server.state().longest_lock_wait;
    assert!(longest <= ms(600), "a request has waited for {longest:?}");
}

/// Those that get in first must not keep the record locked among themselves.
#[tokio::test(start_paused = true)]
async fn busy_readers_get_similar_shares() {
    for clients in [12, 30] {
        fastrand::seed(1);
        let server = Server::cheap();
        let end = Instant::now() + secs(20);
        let mut readers = JoinSet::new();
        for _ in 0..clients {
            let reader = server.queueing_client(4).lock("k").shared();
            readers.spawn(async move {
                let mut turns = 0;
                while Instant::now() < end {
                    reader.clone().run(async |_| ()).await.unwrap();
                    turns += 1;
                }
                turns
            });
        }
        let turns = readers.join_all().await;
        let most = turns.iter().max().unwrap();
        assert!(turns.iter().all(|one| one * 3 >= *most), "{turns:?}");
    }
}
