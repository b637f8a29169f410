//! What taking turns costs on a store with cheap requests.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Mode, Release};
use lock_core::{Backoff, Capability, LockClient, LockProvider as _};
use lock_memory::{Fault, Faults, Verb};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::api::{ms, secs};
use crate::departures::abandon_a_place;
use crate::server::{Client, Server, TTL};

/// Lets tasks loop on `k` for a second, and returns the turns of each.
async fn take_turns(tasks: impl IntoIterator<Item = LockClient>, hold: Duration) -> Vec<usize> {
    let end = Instant::now() + secs(1);
    let mut loops = JoinSet::new();
    for locks in tasks {
        loops.spawn(async move {
            let mut turns = 0;
            while Instant::now() < end {
                locks.lock("k").run(async |_| sleep(hold).await).await.unwrap();
                turns += 1;
            }
            turns
        });
    }
    loops.join_all().await
}

fn queueing(client: &Client) -> LockClient {
    LockClient::new(client.provider.clone().with_queue())
}

#[tokio::test]
async fn only_a_queue_with_cheap_requests_hands_over() {
    let hands_over = |locks: LockClient| locks.capabilities().has(Capability::HandOver);
    assert!(hands_over(Server::cheap().queueing_client(0)));
    assert!(!hands_over(LockClient::new(Server::cheap().connect(0).provider)));
    assert!(!hands_over(Server::start().queueing_client(0)));
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn two_busy_processes_write_less_than_twice_per_turn_and_neither_starves() {
    fastrand::seed(1);
    let server = Server::cheap();
    let processes = [server.queueing_client(2), server.queueing_client(2)];
    let turns = take_turns(processes.iter().cycle().take(16).cloned(), ms(0)).await;

    let total: usize = turns.iter().sum();
    assert!(server.state().writes * 10 <= total * 17, "{} for {total}", server.state().writes);
    assert!(turns.iter().all(|one| one * 32 >= total), "{turns:?}");
}

/// The waiter's own attempt has only read the record, and yet its release must write.
///
/// Covers G4.
#[tokio::test(start_paused = true)]
async fn waiter_that_was_handed_the_key_releases_it() {
    let server = Server::cheap();
    let lock = server.queueing_client(2).lock("k");
    let holder = lock.clone().acquire().await.unwrap();
    // A full queue keeps the waiter from writing.
    for _ in 0..128 {
        abandon_a_place(&server, Mode::Exclusive).await;
    }
    let waiter = tokio::spawn(lock.wait_at_most(secs(1)).acquire());
    sleep(ms(100)).await;

    holder.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

/// Their final attempts are cut short, but have only read the record, so they need no tombstones.
#[tokio::test(start_paused = true)]
async fn waiters_that_time_out_do_not_delay_the_release() {
    fastrand::seed(1);
    let server = Server::cheap();
    let lock = server.queueing_client(50).lock("k");
    let holder = lock.clone().acquire().await.unwrap();
    let mut waiters = JoinSet::new();
    for _ in 0..200 {
        waiters.spawn(lock.clone().wait_at_most(secs(2)).acquire());
    }
    assert!(waiters.join_all().await.iter().all(Result::is_err));

    let began = Instant::now();
    holder.release().await.unwrap();
    assert!(began.elapsed() <= ms(500), "{:?}", began.elapsed());
    assert!(server.state().writes < 10, "{} writes", server.state().writes);
}

/// The hand-over reaches the provider after the undo of a waiter whose attempts have only read. It
/// may have timed out before that, or still be awaited.
///
/// Covers U1, G5.
#[tokio::test(start_paused = true)]
async fn undo_that_overtakes_its_hand_over_leaves_the_key_free() {
    for (cancelled_after, delay) in [(ms(100), ms(500)), (ms(2_500), secs(5))] {
        let server = Server::cheap();
        let faults = Faults::new();
        // Without a subscription, the waiter takes no place in the store's queue.
        faults.always(Verb::Subscribe, Fault::unavailable());
        faults.next(Verb::HandOver, 1, Fault::Late(delay));
        let locks = LockClient::new(faults.around(server.connect(2).provider.with_queue()));
        let holder = locks.lock("k").acquire().await.unwrap();
        let waiter = tokio::spawn(locks.lock("k").retry(Backoff::fixed(secs(60))).acquire());
        sleep(ms(100)).await;

        faults.always(Verb::TryAcquire, Fault::unavailable());
        let _releasing = tokio::spawn(holder.release_or_keep());
        sleep(cancelled_after).await;
        waiter.abort();
        sleep(delay).await;

        assert_eq!(faults.count(Verb::HandOver), 1);
        assert_eq!(locks.inspect("k").await.unwrap().live(), 0, "after {cancelled_after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn head_of_a_quick_queue_does_not_sleep_for_five_milliseconds() {
    for processes in [2, 3] {
        let server = Server::cheap();
        let turns = take_turns((0..processes).map(|_| server.queueing_client(0)), ms(1)).await;
        assert!(turns.iter().sum::<usize>() >= 450, "{turns:?}");
    }
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn waiter_for_a_long_hold_polls_no_more_often_than_on_other_stores() {
    let mut reads = Vec::new();
    for server in [Server::cheap(), Server::start()] {
        let _holder = server.queueing_client(0).lock("k").acquire().await.unwrap();
        let client = server.connect(0);
        let lock = queueing(&client).lock("k").retry(Backoff::fixed(secs(2)));
        timeout(secs(5), lock.acquire()).await.unwrap_err();
        reads.push(client.take_calls().len());
    }
    assert!(reads[0] <= reads[1], "{reads:?}");
}

#[tokio::test(start_paused = true)]
async fn readers_that_arrive_together_share_their_writes() {
    let client = Server::cheap().connect(20);
    let locks = queueing(&client);
    let mut readers = JoinSet::new();
    for _ in 0..16 {
        readers.spawn(locks.lock("k").shared().run(async |_| sleep(ms(500)).await));
    }
    assert!(readers.join_all().await.iter().all(Result::is_ok));
    assert_eq!(client.take_calls().len(), 8);
}

/// The second of three operations leads the group, and is cancelled at each moment in turn.
///
/// Covers E2, G4.
#[tokio::test(start_paused = true)]
async fn cancelled_leader_does_not_affect_the_rest_of_its_group() {
    for cancelled_after in (1..90).step_by(4).map(ms) {
        let provider = Server::cheap().connect(20).provider;
        let reader = || provider.lock(Claim::mint("k", TTL).unwrap().with_mode(Mode::Shared));
        let [first, leader, member] = [reader(), reader(), reader()];

        let leading = timeout(cancelled_after, leader.try_acquire());
        let (_, _, attempt) =
            tokio::join!(biased; first.try_acquire(), leading, member.try_acquire());
        assert_matches!(attempt, Ok(Attempt::Granted(_)), "{cancelled_after:?}: {attempt:?}");

        let leading = timeout(cancelled_after, leader.release());
        let (_, _, release) = tokio::join!(biased; first.release(), leading, member.release());
        assert_matches!(release, Ok(Release::Released), "{cancelled_after:?}: {release:?}");
    }
}

/// Backing off would leave the record idle, and let the luckiest reader go first.
#[tokio::test(start_paused = true)]
async fn a_few_busy_readers_take_equal_turns() {
    fastrand::seed(1);
    let server = Server::cheap();
    let end = Instant::now() + secs(10);
    let mut loops = JoinSet::new();
    for _ in 0..8 {
        let reader = server.queueing_client(2).lock("k").shared();
        loops.spawn(async move {
            let mut longest = Duration::ZERO;
            while Instant::now() < end {
                let began = Instant::now();
                reader.clone().run(async |_| ()).await.unwrap();
                // Each has to get in once.
                if began + secs(7) > end {
                    longest = longest.max(began.elapsed());
                }
            }
            longest
        });
    }
    let longest = loops.join_all().await;
    assert!(longest.iter().all(|cycle| *cycle <= ms(100)), "{longest:?}");
}
