//! Sets of several permits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lock_core::backend::{Claim, ProviderInfo};
use lock_core::{Fairness, Lease, Lock, LockClient, LockProvider};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_recipes::{LockSet, SetLease};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a client with some latency, so that the requests of several clients interleave.
fn client(store: &MemoryProvider) -> LockClient {
    let faults = Faults::new();
    faults.always(Verb::TryAcquire, Fault::DelayAnswer(SECOND / 100));
    LockClient::new(faults.around(store.clone()))
}

/// Covers S1, S2, P1.
#[tokio::test(start_paused = true)]
async fn callers_that_each_need_several_permits_all_get_them() {
    let store = MemoryProvider::new();
    let caller = |count| {
        LockSet::permits(&client(&store), "s", 8, count).run(async move |set: SetLease| {
            let seats: BTreeSet<_> = set.leases().iter().map(Lease::seat).collect();
            assert!(seats.len() == count as usize && !seats.contains(&None), "{seats:?}");
            sleep(SECOND).await;
        })
    };
    try_join_all([3, 3, 3, 3, 5, 8, 1, 6].map(caller)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn large_request_is_not_starved_by_small_ones() {
    let store = MemoryProvider::new();
    for index in 0..8 {
        let locks = client(&store);
        tokio::spawn(async move {
            sleep(index * SECOND / 7).await;
            loop {
                let _ = locks.semaphore("s", 4).run(|_| sleep(SECOND)).await;
            }
        });
    }
    sleep(5 * SECOND).await;
    let began = Instant::now();
    let all = LockSet::permits(&client(&store), "s", 4, 4).wait_forever().acquire();
    let all = timeout(60 * SECOND, all).await.unwrap().unwrap();
    assert!(all.leases().len() == 4 && began.elapsed() < 20 * SECOND, "{:?}", began.elapsed());
}

/// Covers S1.
#[tokio::test(start_paused = true)]
async fn set_that_times_out_keeps_no_permit_and_no_gate() {
    let locks = client(&MemoryProvider::new());
    let held = LockSet::permits(&locks, "s", 4, 2).and(&locks, ["a", "z"]).acquire().await.unwrap();
    assert!(locks.inspect("s/gate").await.unwrap().is_free());
    let keys: Vec<_> = held.leases().iter().map(|lease| lease.key().as_str()).collect();
    assert_eq!(keys, ["a", "s", "s", "z"]);
    let error = LockSet::permits(&locks, "s", 4, 3).acquire().await.unwrap_err();
    assert!(error.is_timed_out() && error.to_string().contains("permits are held"), "{error}");
    assert_eq!(locks.inspect("s").await.unwrap().live(), 2);
    assert!(locks.inspect("s/gate").await.unwrap().is_free());
}

#[tokio::test(start_paused = true)]
async fn impossible_requests_are_rejected() {
    let locks = client(&MemoryProvider::new());
    let permits = |limit, count| LockSet::permits(&locks, "s", limit, count);
    for set in [permits(4, 0), permits(4, 5), permits(0, 1), permits(4, 2).and(&locks, ["s"])] {
        assert!(set.acquire().await.unwrap_err().is_invalid());
    }
}

#[derive(Debug)]
struct WithoutInspect(MemoryProvider, ProviderInfo);

impl LockProvider for WithoutInspect {
    fn info(&self) -> &ProviderInfo {
        &self.1
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

/// Makes a set of four permits wait with two, queues a rival behind it, and frees the other six.
async fn assert_both_get_through(sets: &LockClient, rival: lock_core::Acquire) {
    let busy = LockSet::permits(sets, "s", 8, 6).acquire().await.unwrap();
    let set = LockSet::permits(sets, "s", 8, 4).wait_forever();
    let set = tokio::spawn(set.run(async |set: SetLease| set.leases().len()));
    sleep(SECOND / 4).await;
    let rival = tokio::spawn(rival.wait_forever().run(|_| sleep(SECOND)));
    sleep(SECOND / 4).await;

    busy.release().await.unwrap();
    assert_eq!(timeout(5 * SECOND, set).await.unwrap().unwrap().unwrap(), 4);
    timeout(5 * SECOND, rival).await.unwrap().unwrap().unwrap();
}

/// A released `until_free` queues as a reader.
///
/// Covers S2.
#[tokio::test(start_paused = true)]
async fn set_does_not_deadlock_with_a_waiter_for_the_whole_key_or_a_lower_limit() {
    let rivals =
        |locks: &LockClient| [locks.lock("s"), locks.lock("s").shared(), locks.semaphore("s", 2)];
    let store = MemoryProvider::new();
    for fairness in [Fairness::Turns, Fairness::Fifo, Fairness::Race] {
        let plain = LockClient::builder(store.clone()).fairness(fairness);
        let blind = LockClient::builder(WithoutInspect(store.clone(), store.info().clone()))
            .fairness(fairness);
        for sets in [plain.build().unwrap(), blind.build().unwrap()] {
            for rival in rivals(&sets).into_iter().chain(rivals(&client(&store))) {
                assert_both_get_through(&sets, rival).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn set_is_not_starved_by_callers_that_take_the_whole_semaphore() {
    let store = MemoryProvider::new();
    for _ in 0..3 {
        let locks = client(&store);
        tokio::spawn(async move {
            loop {
                locks.lock("s").run(|_| sleep(SECOND)).await.unwrap();
            }
        });
    }
    sleep(5 * SECOND).await;

    let set = LockSet::permits(&client(&store), "s", 8, 5).wait_at_most(15 * SECOND);
    assert_eq!(set.acquire().await.unwrap().leases().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn set_keeps_its_permits_while_the_semaphore_is_full() {
    let store = MemoryProvider::new();
    let locks = client(&store);
    let _busy = LockSet::permits(&locks, "s", 4, 2).acquire().await.unwrap();
    tokio::spawn(LockSet::permits(&locks, "s", 4, 3).wait_forever().acquire());
    sleep(SECOND).await;

    let single = client(&store).semaphore("s", 4).wait_at_most(60 * SECOND).acquire().await;
    assert!(single.unwrap_err().is_timed_out());
}

#[tokio::test(start_paused = true)]
async fn set_that_waits_for_another_key_leaves_the_free_permits_to_others() {
    let locks = client(&MemoryProvider::new());
    let _model = locks.lock("t").acquire().await.unwrap();
    tokio::spawn(LockSet::permits(&locks, "s", 8, 2).and(&locks, ["t"]).wait_forever().acquire());
    sleep(SECOND).await;

    let other = LockSet::permits(&locks, "s", 8, 6).wait_at_most(SECOND).acquire().await.unwrap();
    assert_eq!(other.leases().len(), 6);
}

#[tokio::test(start_paused = true)]
async fn set_asks_for_all_of_its_permits_together() {
    let locks = client(&MemoryProvider::new());
    for wait in [Duration::ZERO, 60 * SECOND] {
        let began = Instant::now();
        LockSet::permits(&locks, "s", 80, 24).wait_at_most(wait).run(async |_| ()).await.unwrap();
        assert_eq!(began.elapsed(), 2 * SECOND / 100, "one attempt is for the gate");
    }
}

/// Covers S1.
#[tokio::test(start_paused = true)]
async fn wait_of_zero_gets_free_permits_that_take_many_round_trips() {
    let faults = Faults::new();
    faults.always(Verb::TryAcquire, Fault::DelayAnswer(SECOND / 20));
    let store = MemoryProvider::new();
    let info = store.info().clone().with_max_requests(10);
    let locks = LockClient::new(faults.around(WithoutInspect(store, info)));
    let set = LockSet::permits(&locks, "s", 200, 200);
    assert_eq!(set.wait_at_most(Duration::ZERO).acquire().await.unwrap().leases().len(), 200);
}

/// Covers S1.
#[tokio::test(start_paused = true)]
async fn set_waits_as_long_as_its_most_patient_client() {
    let named = |name: &str| LockClient::builder(MemoryProvider::new()).name(name);
    let hasty = named("a").wait_at_most(SECOND).build().unwrap();
    let usual = named("b").build().unwrap();
    let _held = hasty.lock("k").acquire().await.unwrap();

    let alone = LockSet::new(&hasty, ["k"]);
    for (set, wait) in [(alone.clone(), 1), (alone.and(&usual, ["k"]), 60)] {
        let began = Instant::now();
        assert!(set.acquire().await.unwrap_err().is_timed_out());
        assert_eq!(began.elapsed().as_secs(), wait);
    }
}

/// Covers S1.
#[tokio::test(start_paused = true)]
async fn sets_that_do_not_wait_share_an_empty_pool_and_keep_nothing_of_a_full_one() {
    let store = MemoryProvider::new();
    let request = |count| LockSet::permits(&client(&store), "s", 8, count).no_wait().acquire();
    let _held = try_join_all([2, 2, 2].map(request)).await.unwrap();

    let began = Instant::now();
    assert!(request(3).await.unwrap_err().is_contended());
    assert_eq!(began.elapsed(), SECOND / 100);
    assert_eq!(client(&store).inspect("s").await.unwrap().live(), 6);
}

/// Covers S1.
#[tokio::test(start_paused = true)]
async fn set_that_does_not_wait_tries_each_key_once() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for (held, attempts) in [("b", 2), ("f", 8)] {
        let _held = locks.lock(held).acquire().await.unwrap();
        faults.forget_calls();
        let error = LockSet::new(&locks, keys).no_wait().acquire().await.unwrap_err();
        assert!(error.is_contended() && error.key() == Some(held), "{error}");
        assert_eq!(faults.count(Verb::TryAcquire), attempts);

        let found = join_all(keys.map(|key| locks.inspect(key))).await;
        assert_eq!(found.into_iter().flatten().filter(|key| key.is_free()).count(), 7);
    }
}

#[tokio::test(start_paused = true)]
async fn sets_that_do_not_wait_starve_no_patient_one() {
    for fairness in [Fairness::Turns, Fairness::Race] {
        let store = MemoryProvider::new();
        let permits = |count| {
            LockSet::permits(&client(&store), "s", 16, count).each(move |it| it.fairness(fairness))
        };
        for index in 0..16 {
            let hasty = permits(2).no_wait();
            tokio::spawn(async move {
                sleep(index * SECOND / 7).await;
                while hasty
                    .clone()
                    .run(|_| sleep(SECOND))
                    .await
                    .err()
                    .is_none_or(|error| error.is_contended())
                {}
            });
        }

        sleep(5 * SECOND).await;
        let patient = permits(16).wait_at_most(5 * SECOND);
        assert_eq!(patient.acquire().await.unwrap().leases().len(), 16, "{fairness:?}");
    }
}
