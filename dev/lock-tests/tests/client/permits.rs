//! Permits that enter together, on a store whose responses take a round trip.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::{Acquire, Backoff, Fairness, LockClient, LockGuard};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);

struct Site {
    faults: Faults,
    /// A client that is a round trip away from the store.
    far: LockClient,
    near: LockClient,
}

impl Site {
    fn new() -> Self {
        let store = MemoryProvider::new();
        let faults = Faults::new();
        for verb in [Verb::TryAcquire, Verb::HandOver, Verb::Release] {
            faults.always(verb, Fault::DelayAnswer(ROUND_TRIP));
        }
        let far = LockClient::new(faults.around(store.clone()));
        Self { faults, far, near: LockClient::new(store) }
    }

    /// Returns the round trips from a writer's release until each of these waiters has a permit.
    async fn ramp(&self, permits: impl Iterator<Item = Acquire>) -> f64 {
        let writer = self.near.lock("k").acquire().await.unwrap();
        let waiters: JoinSet<_> = permits.map(Acquire::acquire).collect();
        sleep(SECOND).await;

        writer.release().await.unwrap();
        let began = Instant::now();
        assert!(waiters.join_all().await.iter().all(Result::is_ok));
        began.elapsed().div_duration_f64(ROUND_TRIP)
    }
}

/// Starts tasks that loop on a permit, and returns the log of their numbers and waits.
fn keep_busy(permit: &Acquire, tasks: usize, hold: Duration) -> Arc<Mutex<Vec<(usize, Duration)>>> {
    let turns = Arc::<Mutex<Vec<_>>>::default();
    for task in 0..tasks {
        let permit = permit.clone();
        let turns = Arc::clone(&turns);
        let mut rng = fastrand::Rng::with_seed(task as u64);
        tokio::spawn(async move {
            loop {
                let began = Instant::now();
                let work = async |_| {
                    turns.lock().unwrap().push((task, began.elapsed()));
                    sleep(hold.mul_f64(0.5 + rng.f64())).await;
                };
                permit.clone().run(work).await.unwrap();
            }
        });
    }
    turns
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn freed_permits_are_taken_in_a_few_round_trips() {
    let site = Site::new();
    let round_trips = site.ramp((0..50).map(|_| site.far.semaphore("k", 50))).await;
    assert!(round_trips <= 9.0, "{round_trips}");
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn permits_with_different_limits_ask_one_at_a_time() {
    let site = Site::new();
    let round_trips = site.ramp((0..20).map(|n| site.far.semaphore("k", 50 + n % 2))).await;
    assert!(round_trips >= 19.0, "{round_trips}");
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn permits_do_not_pass_a_waiting_writer() {
    for fairness in [Fairness::Turns, Fairness::Race] {
        let site = Site::new();
        let first = site.near.lock("k").acquire().await.unwrap();
        let mut waiters = JoinSet::new();
        for number in 0..21 {
            let lock = if number == 10 { site.far.lock("k") } else { site.far.semaphore("k", 50) };
            let work = async move |_| {
                sleep(SECOND).await;
                (Instant::now(), number)
            };
            waiters.spawn(lock.fairness(fairness).run(work));
            sleep(5 * ROUND_TRIP).await;
        }

        first.release().await.unwrap();
        let mut ended: Vec<_> = waiters.join_all().await.into_iter().map(Result::unwrap).collect();
        ended.sort();
        assert_eq!(ended[10].1, 10, "{fairness}: {ended:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_client_keeps_a_large_semaphore_busy_and_serves_every_task() {
    let site = Site::new();
    let hold = 20 * ROUND_TRIP;
    let turns = keep_busy(&site.far.semaphore("k", 50), 200, hold);
    sleep(5 * SECOND).await;

    let turns = turns.lock().unwrap();
    let capacity = 50.0 * (5 * SECOND).div_duration_f64(hold);
    assert!(turns.len() as f64 >= 0.9 * capacity, "{} of {capacity}", turns.len());
    // A fair wait is three holds long.
    let longest = turns.iter().map(|(_, waited)| *waited).max().unwrap();
    assert!(longest < 4 * hold, "{longest:?}");
}

/// A release, unlike a hand-over, leaves the key to other lock libraries for a moment.
#[tokio::test(start_paused = true)]
async fn permits_take_their_breaks_together() {
    let site = Site::new();
    keep_busy(&site.far.semaphore("k", 50), 200, 20 * ROUND_TRIP);
    sleep(SECOND).await;
    site.faults.forget_calls();
    sleep(10 * SECOND).await;

    // With a break for each permit, a third of the turns would end in a release.
    let releases = site.faults.count(Verb::Release);
    let hand_overs = site.faults.count(Verb::HandOver);
    assert!(releases > 0 && 4 * releases < hand_overs, "{releases} and {hand_overs}");
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn full_semaphore_costs_at_most_three_requests_per_turn() {
    let site = Site::new();
    let turns = keep_busy(&site.far.semaphore("k", 3), 50, 20 * ROUND_TRIP);
    sleep(SECOND).await;
    turns.lock().unwrap().clear();
    site.faults.forget_calls();
    sleep(10 * SECOND).await;

    let requests = site.faults.calls().len() - site.faults.count(Verb::Subscribe);
    let turns = turns.lock().unwrap().len();
    assert!(requests <= 3 * turns, "{requests} for {turns}");
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn busy_permits_starve_neither_another_client_nor_a_writer() {
    let site = Site::new();
    keep_busy(&site.far.semaphore("k", 50), 200, 5 * ROUND_TRIP);
    for lock in [site.near.semaphore("k", 50), site.near.lock("k"), site.far.lock("k")] {
        sleep(SECOND).await;
        lock.wait_at_most(3 * SECOND).acquire().await.unwrap().release().await.unwrap();
    }
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn backlog_of_long_holds_delays_a_writer_by_a_few_of_them() {
    let site = Site::new();
    let hold = 2 * SECOND;
    keep_busy(&site.far.semaphore("k", 50).wait_forever(), 1_000, hold);
    sleep(5 * SECOND).await;
    site.near.lock("k").wait_at_most(4 * hold).acquire().await.unwrap().release().await.unwrap();
}

/// The head's attempts are slow, so a release finds it asking each time.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn waiter_that_was_overtaken_gets_the_next_permit() {
    let site = Site::new();
    let permit = site.far.semaphore("k", 2);
    let first = permit.clone().acquire().await.unwrap();
    let second = permit.clone().acquire().await.unwrap();
    site.faults.clear();
    site.faults.always(Verb::TryAcquire, Fault::DelayAnswer(SECOND));

    let mut waiters = Vec::new();
    for pause in [SECOND + ROUND_TRIP, ROUND_TRIP, ROUND_TRIP] {
        waiters.push(tokio::spawn(permit.clone().acquire()));
        sleep(pause).await;
    }
    let mut served_after = async |holder: LockGuard| {
        holder.release().await.unwrap();
        sleep(SECOND + 2 * ROUND_TRIP).await;
        waiters.iter_mut().map(|waiter| waiter.is_finished()).collect::<Vec<_>>()
    };

    assert_eq!(served_after(first).await, [false, true, false]);
    assert_eq!(served_after(second).await, [true, true, false]);
}

/// The fifth waiter's attempt fails, and its next one is slow to reach the store.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn waiter_that_was_overtaken_does_not_have_to_race_for_the_last_permit() {
    let site = Site::new();
    let writer = site.near.lock("k").acquire().await.unwrap();
    let permit = site.far.semaphore("k", 8).fairness(Fairness::Race);
    let mut waiters = Vec::new();
    for _ in 0..12 {
        waiters.push(tokio::spawn(permit.clone().retry(Backoff::fixed(10 * SECOND)).acquire()));
        sleep(5 * ROUND_TRIP).await;
    }

    let usual = Fault::DelayAnswer(ROUND_TRIP);
    site.faults.next(Verb::TryAcquire, 4, usual.clone());
    site.faults.next(Verb::TryAcquire, 1, Fault::unavailable());
    site.faults.next(Verb::TryAcquire, 3, usual);
    site.faults.next(Verb::TryAcquire, 1, Fault::Late(3 * ROUND_TRIP));
    writer.release().await.unwrap();
    sleep(SECOND).await;

    let served: Vec<_> = (0..12).filter(|number| waiters[*number].is_finished()).collect();
    assert_eq!(served, Vec::from_iter(0..8));
}
