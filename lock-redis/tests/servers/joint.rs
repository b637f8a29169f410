//! Readers and permits in Redis: their stored form, who they exclude, and what happens when data is
//! deleted or memory runs out.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Limit, Mode, Release, Transfer};
use lock_core::{LockClient, LockProvider as _};
use lock_harness::redis::Server;
use lock_testkit::internals::hand_overs::assert_repeats_are_marked;

use crate::support::Connect as _;

const MINUTE: Duration = Duration::from_secs(60);

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..1_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out after ten seconds waiting until {what}");
}

/// Counts the keys that store readers and permits, excluding fencing counters.
fn siblings(server: &Server) -> usize {
    let keys = server.command("KEYS *");
    keys.lines().filter(|key| key.contains("\u{1f}ends") || key.contains("\u{1f}records")).count()
}

/// The exclusion works in both directions.
///
/// Covers X1.
#[tokio::test]
async fn plain_string_locks_exclude_readers_and_permits() {
    let server = Server::start();
    let locks = server.client().await;
    let theirs = "SET k theirs NX PX 60000";
    for shared in [true, false] {
        let acquire = || match shared {
            true => locks.lock("k").shared(),
            false => locks.semaphore("k", 3),
        };
        let first = acquire().acquire().await.unwrap();
        let second = acquire().acquire().await.unwrap();
        assert_eq!(server.command(theirs), "$-1\r\n");
        first.release().await.unwrap();
        assert_eq!(server.command(theirs), "$-1\r\n", "one holder is left");
        second.release().await.unwrap();
        assert_eq!(server.command(theirs), "+OK\r\n");
        let error = acquire().try_acquire().await.unwrap_err();
        assert!(error.is_contended() && error.to_string().contains("another library"));
        server.command("DEL k");
    }
}

/// The marker at the lock key matches no owner token.
///
/// Covers M1.
#[tokio::test]
async fn reader_marker_expires_with_the_last_lease() {
    let server = Server::start();
    let locks = server.client().await;
    let long = locks.lock("k").shared().ttl(MINUTE).acquire().await.unwrap();
    let short = locks.lock("k").shared().ttl(MINUTE / 2).acquire().await.unwrap();
    // Clients that only support exclusive locks compare 22 bytes and see a different owner.
    assert_eq!(server.command("GET k"), "$2\r\n\u{1f}s\r\n");
    let left = || {
        let reply = server.command("PTTL k");
        Duration::from_millis(reply.trim_start_matches(':').trim_end().parse().unwrap())
    };
    assert!(left() > MINUTE / 2 && left() <= MINUTE + Duration::from_millis(2));
    long.release().await.unwrap();
    assert!(left() <= MINUTE / 2 + Duration::from_millis(2), "the marker outlives the last lease");
    short.release().await.unwrap();
    assert_eq!(server.command("EXISTS k"), ":0\r\n");
}

/// The data starts with the same byte as the marker.
///
/// Covers X1, R-34.
#[tokio::test]
async fn foreign_data_resembling_a_reader_marker_is_preserved() {
    let server = Server::start();
    let locks = server.client().await;
    let set = "return redis.call('SET', KEYS[1], string.char(31, 139, 8, 0) .. 'gzip')";
    server.send(&["EVAL", set, "1", "k"]);
    let stays = || server.command("STRLEN k") == ":8\r\n";
    for acquire in [locks.lock("k"), locks.lock("k").shared(), locks.semaphore("k", 2)] {
        assert!(acquire.try_acquire().await.unwrap_err().is_contended());
        assert!(stays());
    }
    assert!(locks.inspect("k").await.unwrap().holder().is_some_and(|holder| holder.is_foreign()));
}

///
#[tokio::test]
async fn damaged_counter_yields_no_token_for_a_permit() {
    let server = Server::start();
    let locks = server.client().await;
    let acquire = || locks.semaphore("k", 1).ttl(MINUTE);
    let first = acquire().acquire().await.unwrap();
    let waiter = tokio::spawn(acquire().wait_forever().acquire());
    tokio::time::sleep(Duration::from_millis(100)).await;
    let fence = "k\u{1f}fence{k}";
    server.send(&["SET", fence, "garbage"]);
    first.release().await.unwrap();
    assert_eq!(server.send(&["GET", fence]), "$7\r\ngarbage\r\n");
    assert!(waiter.await.unwrap().is_err());
}

/// Covers T1, B-M8.
#[tokio::test]
async fn permit_expires_by_the_server_clock() {
    let server = Server::start();
    let locks = server.client().await;
    let guard = locks.semaphore("k", 2).ttl(MINUTE).acquire().await.unwrap();
    let left = "local time = redis.call('TIME') \
                local last = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2] \
                return math.floor((last - time[1] * 1000000 - time[2]) / 1000)";
    let reply = server.send(&["EVAL", left, "1", "k\u{1f}ends{k}"]);
    let left: u64 = reply.trim_start_matches(':').trim_end().parse().unwrap();
    assert!((30_000..=60_000).contains(&left), "{left} ms remain of a minute");
    guard.release().await.unwrap();
}

/// The script reads the seats in several steps.
#[tokio::test]
async fn a_permit_gets_the_lowest_seat_among_many() {
    let server = Server::start();
    let locks = server.client().await;
    let acquire = || locks.semaphore("k", 120).ttl(MINUTE).acquire();
    let mut permits = BTreeMap::new();
    for seat in 0..120 {
        let permit = acquire().await.unwrap();
        assert_eq!(permit.seat(), Some(seat));
        permits.insert(seat, permit);
    }

    let freed = [0, 15, 16, 47, 48, 111, 112, 119];
    for seat in freed {
        permits.remove(&seat).unwrap().release().await.unwrap();
    }
    for seat in freed {
        let permit = acquire().await.unwrap();
        assert_eq!(permit.seat(), Some(seat));
        permits.insert(seat, permit);
    }
}

/// Covers G5, B-M12.
#[tokio::test]
async fn semaphores_leave_no_keys() {
    let server = Server::start();
    let locks = server.client().await;
    for number in 0..200 {
        let acquire = || locks.semaphore(format!("k{number}"), 2);
        let first = acquire().ttl(MINUTE).acquire().await.unwrap();
        let crashed = acquire().ttl(Duration::from_millis(300));
        crashed.acquire().await.unwrap().forget();
        first.release().await.unwrap();
    }
    wait_until("all records are gone", || siblings(&server) == 0).await;
}

///
#[tokio::test]
async fn deleting_the_key_revokes_all_permits() {
    let server = Server::start();
    let locks = server.client().await;
    let acquire = || locks.semaphore("k", 2).ttl(MINUTE);
    let first = acquire().acquire().await.unwrap();
    let second = acquire().acquire().await.unwrap();
    server.command("DEL k");
    assert!(first.renew().await.unwrap_err().is_lost());
    let third = acquire().acquire().await.unwrap();
    let fourth = acquire().acquire().await.unwrap();
    assert_eq!((third.seat(), fourth.seat()), (Some(0), Some(1)));
    assert!(second.renew().await.unwrap_err().is_lost());
    assert!(second.release().await.unwrap_err().is_lost());
    third.renew().await.unwrap();
    fourth.renew().await.unwrap();
    assert!(acquire().try_acquire().await.unwrap_err().is_contended());
}

///
#[tokio::test]
async fn readers_are_renewed_and_released_when_out_of_memory() {
    let server = Server::start();
    let locks = server.client().await;
    let reader = locks.lock("k").shared().acquire().await.unwrap();
    let permit = locks.semaphore("s", 3).acquire().await.unwrap();
    let provider = server.provider().await;
    let claim = Claim::mint("repeated", MINUTE).unwrap().with_mode(Mode::Shared);
    let repeated = provider.lock(claim);
    assert_matches!(repeated.try_acquire().await.unwrap(), Attempt::Granted(_));
    server.command("CONFIG SET maxmemory 1");
    assert_matches!(repeated.try_acquire().await.unwrap(), Attempt::Granted(_));
    let error = locks.lock("k").shared().no_wait().acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    reader.renew().await.unwrap();
    permit.renew().await.unwrap();
    reader.release().await.unwrap();
    permit.release().await.unwrap();
    server.command("CONFIG SET maxmemory 0");
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn readers_per_key_are_limited() {
    let server = Server::start();
    let locks = server.client().await;
    let reader = locks.lock("k").shared().ttl(MINUTE).acquire().await.unwrap();
    // Add 9,999 readers in the format that the scripts use.
    let more = "local end = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2] \
                for n = 1, 9999 do \
                  redis.call('ZADD', KEYS[1], end, 'reader-' .. n) \
                  redis.call('HSET', KEYS[2], 'reader-' .. n, '1 - -\u{1f}') \
                end";
    let more = more.replace("end =", "last =").replace("KEYS[1], end,", "KEYS[1], last,");
    server.send(&["EVAL", &more, "2", "k\u{1f}ends{k}", "k\u{1f}records{k}"]);
    let full = locks.lock("k").shared().no_wait().acquire().await.unwrap_err();
    assert!(full.is_unavailable() && full.to_string().contains("10000 readers"), "{full}");
    let found = locks.inspect("k").await.unwrap();
    assert_eq!(found.live(), 10_000);
    reader.release().await.unwrap();
    locks.lock("k").shared().acquire().await.unwrap().release().await.unwrap();
}

/// Covers M3.
#[tokio::test]
async fn an_exclusive_release_wakes_the_readers_of_all_clients() {
    let server = Server::start();
    let locks = server.client().await;
    let others = server.client().await;
    let writer = locks.lock("k").ttl(MINUTE).acquire().await.unwrap();
    let readers: Vec<_> = [&locks, &others, &locks, &others]
        .map(|client: &LockClient| tokio::spawn(client.lock("k").shared().ttl(MINUTE).acquire()))
        .into();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let freed = std::time::Instant::now();
    writer.release().await.unwrap();
    let mut guards = Vec::new();
    for reader in readers {
        guards.push(reader.await.unwrap().unwrap());
    }
    assert!(freed.elapsed() < Duration::from_secs(5), "{:?}", freed.elapsed());
    assert_eq!(locks.inspect("k").await.unwrap().live(), 4);
}

/// The waiters never confirm their grants, which would admit the others too.
///
/// Covers M3.
#[tokio::test]
async fn refused_hand_over_admits_every_waiter_that_fits() {
    let server = Server::start();
    let provider = server.provider().await;
    let permit = Mode::Permit { of: Limit::new(3).unwrap() };
    for (key, mode) in [("readers", Mode::Shared), ("permits", permit)] {
        let claim = || Claim::mint(key, MINUTE).unwrap();
        let holder = provider.lock(claim());
        assert_matches!(holder.try_acquire().await.unwrap(), Attempt::Granted(_));
        let undone = claim();
        assert_eq!(provider.lock(undone.clone()).release().await.unwrap(), Release::NotHeld);

        let mut subscriptions = Vec::new();
        for _ in 0..3 {
            let waiter = provider.lock(claim().with_mode(mode));
            subscriptions.push(waiter.as_hints().unwrap().subscribe().await.unwrap());
            let attempt = waiter.as_queue().unwrap().try_acquire_or_enqueue().await.unwrap();
            assert_matches!(attempt, Attempt::Held(_));
        }
        let queued = || server.send(&["ZCARD", &format!("{key}\u{1f}queue{{{key}}}")]);
        assert_eq!(queued(), ":3\r\n");

        let transfer = holder.as_hand_over().unwrap().hand_over(&undone).await.unwrap();
        assert_eq!(transfer, Transfer::Refused);
        assert_eq!(queued(), ":0\r\n", "some {key} are still waiting");
    }
}

/// Covers G4.
#[tokio::test]
async fn hand_over_that_releases_nothing_is_marked() {
    let server = Server::start();
    assert_repeats_are_marked(&server.provider().await).await;
}

/// Covers I2.
#[tokio::test]
async fn damaged_reader_does_not_stop_a_listing() {
    let server = Server::start();
    let locks = server.client().await;
    let reader = locks.lock("damaged").shared().acquire().await.unwrap();
    let _sound = locks.lock("sound").acquire().await.unwrap();
    let damage = "return redis.call('HSET', redis.call('KEYS', '*records*')[1], ARGV[1], '?')";
    server.send(&["EVAL", damage, "0", reader.owner_token().expose()]);
    assert_eq!(locks.inspect("damaged").await.unwrap_err().kind(), lock_core::ErrorKind::Corrupt);
    let page = locks.list("").next_page().await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(page.iter().map(|(key, _)| key.as_str())), ["sound"]);
}
