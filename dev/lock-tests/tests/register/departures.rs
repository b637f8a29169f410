//! Waiters that have given up or died, beside a reader that stays.

use std::assert_matches;

use lock_core::backend::{Attempt, Claim, Limit, Mode};
use lock_core::{LockGuard, LockProvider as _};
use lock_register::Limits;
use tokio::time::{Instant, sleep};

use crate::api::{ms, secs};
use crate::server::{Server, TTL};

async fn long_lived_reader(server: &Server) -> LockGuard {
    server.queueing_client(0).lock("k").shared().acquire().await.unwrap()
}

/// Queues a waiter of a process that then dies.
pub(crate) async fn abandon_a_place(server: &Server, mode: Mode) {
    let provider = server.connect(0).provider.with_queue();
    let lock = provider.lock(Claim::mint("k", TTL).unwrap().with_mode(mode));
    let queue = lock.as_queue().unwrap();
    let _subscription = queue.subscribe().await.unwrap();
    assert_matches!(queue.try_acquire_or_enqueue().await.unwrap(), Attempt::Held(_));
}

/// Its process may exit as soon as the call returns.
///
/// Covers W1.
#[tokio::test(start_paused = true)]
async fn wait_that_gives_up_has_left_the_queue_when_it_returns() {
    for server in [Server::start(), Server::cheap()] {
        let _reader = long_lived_reader(&server).await;
        let lock = server.queueing_client(20).lock("k");
        let few_tries = [ms(200); 3];
        for lock in [lock.clone().wait_at_most(secs(2)), lock.retry(few_tries)] {
            assert!(lock.acquire().await.unwrap_err().is_held_by_another());
            assert_eq!(server.queued_owners().len(), 0);
        }
    }
}

/// Covers W1.
#[tokio::test(start_paused = true)]
async fn slow_departure_continues_after_the_grace_period() {
    let server = Server::cheap();
    let _reader = long_lived_reader(&server).await;
    let began = Instant::now();
    let waiting = tokio::spawn(server.queueing_client(2).lock("k").wait_at_most(secs(2)).acquire());
    sleep(secs(1)).await;

    let operator = server.lock_rows().await;
    assert!(waiting.await.unwrap().unwrap_err().is_timed_out());
    assert_eq!((began.elapsed(), server.queued_owners().len()), (ms(2_100), 1));

    drop(operator);
    sleep(secs(1)).await;
    assert_eq!(server.queued_owners().len(), 0);
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn killed_writer_delays_a_reader_by_less_than_fifteen_seconds() {
    let server = Server::cheap();
    let _reader = long_lived_reader(&server).await;
    abandon_a_place(&server, Mode::Exclusive).await;
    let reader = server.queueing_client(2).lock("k").shared().wait_at_most(secs(14));
    reader.acquire().await.unwrap().release().await.unwrap();
}

/// The permit is freed at each moment of the places' lives in turn.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn killed_waiters_keep_no_free_permit_for_fifteen_seconds() {
    for freed_after in (0..14_000).step_by(500) {
        let server = Server::cheap();
        let permit = server.queueing_client(0).semaphore("k", 2);
        let _kept = permit.clone().acquire().await.unwrap();
        let freed = permit.clone().acquire().await.unwrap();
        for _ in 0..5 {
            abandon_a_place(&server, Mode::Permit { of: Limit::new(2).unwrap() }).await;
        }

        sleep(ms(freed_after)).await;
        freed.release().await.unwrap();
        sleep(ms(15_000 - freed_after)).await;
        assert!(permit.try_acquire().await.is_ok(), "freed after {freed_after} ms");
    }
}

/// Version 0.2 extends its places only every 30 seconds, as stores without cheap requests do.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn waiter_with_a_long_place_keeps_it_beside_short_ones() {
    let server = Server::cheap();
    let _reader = long_lived_reader(&server).await;
    let older = server.connect_with(2, Limits::default().with_record_locks(true));
    let older = lock_core::LockClient::new(older.provider.with_queue());
    let _first = tokio::spawn(older.lock("k").wait_forever().acquire());
    sleep(ms(100)).await;
    let _second = tokio::spawn(server.queueing_client(2).lock("k").wait_forever().acquire());
    sleep(ms(100)).await;

    let order = server.queued_owners();
    assert_eq!(order.len(), 2);
    for _ in 0..40 {
        sleep(secs(5)).await;
        assert_eq!(server.queued_owners(), order);
    }
}
