//! The queue in the record: fairness, dead waiters and its limits.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Mode};
use lock_core::{Acquire, LockGuard, LockProvider};
use lock_register::Limits;
use serde_json::Value;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::api::{Api, Options, Process, Watches, ms, name, secs};

const HOUR: Duration = secs(3_600);

/// Acquires `k` for longer than any test lasts, without renewing it.
pub(crate) async fn hold(process: &Process) -> LockGuard {
    process.locks.lock("k").ttl(4 * HOUR).no_renewal().try_acquire().await.unwrap()
}

/// Starts to wait for `k`, and returns once the waiter has had time to join the queue.
pub(crate) async fn wait(process: &Process) -> JoinHandle<LockGuard> {
    let lock = process.locks.lock("k").wait_forever();
    let waiter = tokio::spawn(async { lock.acquire().await.unwrap() });
    sleep(ms(100)).await;
    waiter
}

pub(crate) async fn waiting(api: &Api) -> usize {
    api.connect(Options::default()).locks.inspect("k").await.unwrap().waiting().unwrap()
}

/// Queues a waiter of a process that then dies.
async fn abandon_a_place(api: &Api, options: Options, mode: Mode) {
    let claim = Claim::mint("k", secs(30)).unwrap().with_mode(mode);
    let lock = api.connect(options).provider.lock(claim);
    let queue = lock.as_queue().unwrap();
    let _subscription = queue.subscribe().await.unwrap();
    assert_matches!(queue.try_acquire_or_enqueue().await.unwrap(), Attempt::Held(_));
}

/// Takes each lock in a loop for ten seconds, and returns the number of turns of each.
async fn compete(locks: impl IntoIterator<Item = Acquire>, hold: Duration) -> Vec<u32> {
    let end = Instant::now() + secs(10);
    let mut tasks = Vec::new();
    let mut turns = Vec::new();
    for lock in locks {
        tasks.push(tokio::spawn(async move {
            let mut turns = 0;
            while let Ok(guard) = timeout_at(end, lock.clone().wait_forever().acquire()).await {
                sleep(hold).await;
                guard.unwrap().release().await.unwrap();
                turns += 1;
            }
            turns
        }));
        sleep(hold / 4).await;
    }
    for task in tasks {
        turns.push(task.await.unwrap());
    }
    turns
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn a_writer_gets_as_many_turns_as_four_looping_readers() {
    for watches in [Watches::Unsupported, Watches::Work] {
        let api = Api::start();
        let options = Options { watches, round_trip: ms(4), ..Options::default() };
        let lock = || api.connect(options).locks.lock("k");
        let locks = [lock().shared(), lock().shared(), lock().shared(), lock().shared(), lock()];
        let turns = compete(locks, ms(200)).await;
        assert!(turns.iter().all(|turns| (18..=26).contains(turns)), "{watches:?}: {turns:?}");
    }
}

/// Joining the queue is a race, so a distant client occasionally misses a round.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn near_and_distant_clients_get_similar_turns() {
    for watches in [Watches::Unsupported, Watches::Work] {
        let api = Api::start();
        let connect =
            |round_trip| api.connect(Options { watches, round_trip, ..Options::default() });
        let locks = (1..=8).map(|distance| connect(ms(2 * distance)).locks.lock("k"));
        let turns = compete(locks, ms(50)).await;
        let sum = turns.iter().sum::<u32>();
        let squares = turns.iter().map(|n| n * n).sum::<u32>();
        let jain = f64::from(sum * sum) / f64::from(8 * squares);
        assert!(sum >= 80 && jain >= 0.98, "{watches:?}: {turns:?}");
    }
}

/// Returns a process and its lock, whose six waiters have just died.
async fn six_dead_waiters() -> (Process, LockGuard) {
    let api = Api::start();
    let process = api.connect(Options::default());
    let holder = hold(&process).await;
    for _ in 0..6 {
        abandon_a_place(&api, Options::default(), Mode::Exclusive).await;
    }
    assert_eq!(waiting(&api).await, 6);
    (process, holder)
}

/// The windows last 1 s, 500 ms, 250 ms and 125 ms, and then the queue is discarded.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn fresh_dead_waiters_delay_single_attempts_by_two_seconds() {
    let (process, holder) = six_dead_waiters().await;
    holder.release().await.unwrap();
    let released = Instant::now();
    while process.locks.lock("k").try_acquire().await.is_err() {
        sleep(ms(25)).await;
    }
    assert_eq!(released.elapsed(), ms(1_875));
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn long_dead_waiters_do_not_fail_a_single_attempt() {
    // Each release offers the key to the first of them for a second.
    for pause in [secs(4), HOUR] {
        let (process, holder) = six_dead_waiters().await;
        holder.release().await.unwrap();
        sleep(pause).await;
        assert!(process.locks.lock("k").try_acquire().await.is_ok(), "{pause:?}");
    }
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn waiter_that_died_with_the_holder_does_not_fail_a_single_attempt() {
    let api = Api::start();
    let process = api.connect(Options::default());
    process.locks.lock("k").ttl(secs(30)).try_acquire().await.unwrap().forget();
    abandon_a_place(&api, Options::default(), Mode::Exclusive).await;
    sleep(secs(33)).await;
    assert!(process.locks.lock("k").try_acquire().await.is_ok());
}

/// The newcomer asks at each moment before the waiter's grant in turn.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn distant_waiter_keeps_its_place_after_an_expiry() {
    for delay in (0..3_000).step_by(100) {
        let api = Api::start();
        let process = api.connect(Options::default());
        process.locks.lock("k").ttl(secs(30)).try_acquire().await.unwrap().forget();
        let asks = Instant::now() + secs(30) + ms(delay);
        let distant = api.connect(Options { round_trip: ms(900), ..Options::default() });
        let _waiter = wait(&distant).await;
        tokio::time::sleep_until(asks).await;
        assert!(process.locks.lock("k").try_acquire().await.is_err(), "after {delay} ms");
    }
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn expired_reader_does_not_end_the_wait_for_a_live_one() {
    let api = Api::start();
    let process = api.connect(Options::default());
    let read = |ttl| process.locks.lock("k").shared().ttl(ttl).no_renewal().try_acquire();
    let _readers = [read(HOUR).await.unwrap(), read(secs(1)).await.unwrap()];
    let _writer = wait(&api.connect(Options::default())).await;
    sleep(secs(10)).await;
    assert!(read(HOUR).await.is_err(), "a reader has passed the writer");
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn waiters_beyond_the_last_place_join_later() {
    let api = Api::start();
    let holder = hold(&api.connect(Options::default())).await;
    let process = api.connect(Options::watching());
    let mut waiters = JoinSet::new();
    for _ in 0..135 {
        let lock = process.locks.lock("k").fairness(lock_core::Fairness::Fifo).wait_forever();
        waiters.spawn(async {
            let guard = lock.acquire().await.unwrap();
            sleep(ms(1)).await;
            guard.release().await.unwrap();
        });
    }
    sleep(ms(10)).await;
    assert_eq!(waiting(&api).await, 128);

    holder.release().await.unwrap();
    timeout(secs(1), waiters.join_all()).await.unwrap();
}

/// A lease takes more room than a place, and a release serves all waiting readers at once.
#[tokio::test(start_paused = true)]
async fn a_full_queue_leaves_room_for_the_release() {
    let api = Api::start();
    let options = Options { limits: Limits::default().with_record(8_192), ..Options::default() };
    let holder = hold(&api.connect(options)).await;
    for _ in 0..80 {
        abandon_a_place(&api, options, Mode::Shared).await;
    }
    holder.release().await.unwrap();
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn a_place_survives_a_wait_of_ten_minutes() {
    for watches in [Watches::Unsupported, Watches::Work] {
        let api = Api::start();
        let holder = hold(&api.connect(Options::default())).await;
        let first = wait(&api.connect(Options { watches, ..Options::default() })).await;
        let second = wait(&api.connect(Options::watching())).await;
        assert_keeps_places(&api, 2).await;

        holder.release().await.unwrap();
        sleep(ms(500)).await;
        assert!(first.is_finished() && !second.is_finished(), "{watches:?}");
        second.abort();
    }
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn a_new_era_empties_the_queue() {
    let api = Api::start();
    let _holder = hold(&api.connect(Options::default())).await;
    abandon_a_place(&api, Options::default(), Mode::Exclusive).await;
    assert_eq!(waiting(&api).await, 1);
    api.state().era += 1;
    assert_eq!(waiting(&api).await, 0);
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn a_watching_waiter_keeps_its_place_after_the_clock_restarts_or_steps() {
    for (eras, step) in [(1, Duration::ZERO), (0, HOUR)] {
        let api = Api::start();
        let _holder = hold(&api.connect(Options::default())).await;
        let process = api.connect(Options::watching());
        let _waiter = wait(&process).await;
        api.state().era = eras;
        api.state().stepped = step;
        sleep(secs(200)).await;
        assert_keeps_places(&api, 1).await;
    }
}

/// Checks for ten minutes that the queue has this many places, and that none is about to expire.
async fn assert_keeps_places(api: &Api, count: usize) {
    for _ in 0..60 {
        sleep(secs(10)).await;
        let state = api.state();
        let record = state.objects[&name("k")].json();
        let places = record["queue"]["places"].as_array().unwrap();
        let safe = (api.now() + state.stepped + secs(20)).as_micros();
        let is_safe = |place: &Value| u128::from(place["ends"].as_u64().unwrap()) > safe;
        assert!(places.len() == count && places.iter().all(is_safe), "{record}");
    }
}
