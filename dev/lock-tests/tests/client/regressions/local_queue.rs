//! Regressions in the local wait queue, hand-over and the store's queue.

use lock_core::{Backoff, Error, ErrorKind, Fairness, LockClient};
use lock_memory::{Fault, MemoryProvider, Verb};
use lock_testkit::internals::hand_overs::assert_repeats_are_marked;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use super::{ms, s, setup};

fn spin(client: LockClient, hold: Duration, pause: Duration, count: Arc<AtomicUsize>) {
    tokio::spawn(async move {
        loop {
            let g = client.lock("k").wait_forever().acquire().await.unwrap();
            sleep(hold).await;
            count.fetch_add(1, Ordering::SeqCst);
            g.release().await.unwrap();
            sleep(pause).await;
        }
    });
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn two_tasks_of_one_client_do_not_starve_another_client() {
    let store = MemoryProvider::new();
    let one = LockClient::new(store.clone());
    let two = LockClient::new(store);
    let count = Arc::<AtomicUsize>::default();
    for _ in 0..2 {
        spin(one.clone(), ms(10), ms(1), count.clone());
    }
    sleep(ms(100)).await;
    let before = count.load(Ordering::SeqCst);
    let got =
        timeout(s(60), two.lock("k").fairness(Fairness::Turns).wait_forever().acquire()).await;
    let passed = count.load(Ordering::SeqCst) - before;
    assert!(got.is_ok(), "starved while the other client was served {passed} times");
    assert!(passed <= usize::from(Fairness::TURN) + 1, "{passed}");
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn many_tasks_of_one_client_do_not_starve_another_client() {
    let store = MemoryProvider::new();
    let one = LockClient::new(store.clone());
    let two = LockClient::new(store);
    let count = Arc::<AtomicUsize>::default();
    for _ in 0..5 {
        spin(one.clone(), ms(10), ms(1), count.clone());
    }
    sleep(ms(100)).await;
    let before = count.load(Ordering::SeqCst);
    let got =
        timeout(s(60), two.lock("k").fairness(Fairness::Turns).wait_forever().acquire()).await;
    let passed = count.load(Ordering::SeqCst) - before;
    assert!(got.is_ok() && passed <= usize::from(Fairness::TURN) + 1, "{passed}");
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn an_undo_does_not_begin_a_new_turn() {
    let (store, faults, one) = setup();
    let two = LockClient::new(store);
    let count = Arc::<AtomicUsize>::default();
    for _ in 0..5 {
        spin(one.clone(), ms(10), ms(1), count.clone());
    }
    sleep(ms(100)).await;
    // Another task makes occasional single attempts and cancels them early.
    let asker = one.clone();
    tokio::spawn(async move {
        loop {
            faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(ms(20)));
            let _ = timeout(ms(5), asker.lock("k").try_acquire()).await;
            sleep(ms(30)).await;
        }
    });
    let before = count.load(Ordering::SeqCst);
    let got =
        timeout(s(60), two.lock("k").fairness(Fairness::Turns).wait_forever().acquire()).await;
    let passed = count.load(Ordering::SeqCst) - before;
    assert!(
        got.is_ok() && passed <= usize::from(Fairness::TURN) + 12,
        "the waiter was overtaken {passed} times"
    );
}

/// The hand-over arrives after the waiter has acquired the lock with its own request.
///
/// Covers G1.
#[tokio::test(start_paused = true)]
async fn late_handover_preserves_exclusion() {
    let (store, faults, client) = setup();
    let a = client.lock("k").ttl(s(3)).acquire().await.unwrap();
    let c = client.clone();
    let b = tokio::spawn(async move {
        c.lock("k").ttl(s(5)).wait_forever().retry(Backoff::fixed(s(100))).acquire().await.unwrap()
    });
    sleep(ms(2900)).await; // a's lease expires at 3 s, which is when b tries
    faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(ms(1)));
    faults.next(Verb::HandOver, 1, Fault::Late(ms(1500)));
    let dropped = tokio::spawn(async move {
        sleep(ms(50)).await;
        drop(a);
    });
    let b = b.await.unwrap(); // acquired by its own request after a's lease expired
    dropped.await.unwrap();
    b.renew_to(s(60)).await.unwrap();
    sleep(s(10)).await; // the hand-over arrived at 4.4 s and set b's lease to 5 s
    let other = LockClient::new(store).lock("k").try_acquire().await;
    let other = other.map_err(|error| assert!(error.is_contended(), "{error}"));
    assert!(!(other.is_ok() && b.is_held()), "two holders");
}

/// Covers W1.
#[tokio::test(start_paused = true)]
async fn waiter_behind_a_failing_head_times_out_on_time() {
    let (_store, faults, client) = setup();
    faults.always(Verb::TryAcquire, Fault::DelayAnswer(s(100)));
    let c = client.clone();
    tokio::spawn(async move { drop(c.lock("k").wait_forever().acquire().await) });
    sleep(ms(2100)).await; // its first attempt has failed
    let began = Instant::now();
    let r = client.lock("k").wait_at_most(ms(300)).acquire().await;
    let took = began.elapsed();
    // The backend has never responded, so the attempt at the deadline gets half a second.
    assert!(took <= ms(810), "waited {took:?} of 300 ms: {r:?}");
}

/// Covers W3.
#[tokio::test(start_paused = true)]
async fn old_failure_does_not_mark_a_working_backend_unavailable() {
    let (_store, faults, client) = setup();
    let a = client.lock("k").ttl(s(300)).acquire().await.unwrap();
    faults.next(Verb::TryAcquire, 1, Fault::unavailable());
    let slow = || Backoff::fixed(s(20));
    let c = client.clone();
    let b = tokio::spawn(async move {
        c.lock("k").ttl(s(300)).wait_forever().retry(slow()).acquire().await.unwrap()
    });
    sleep(ms(10)).await; // b's only attempt has failed, and it is in the local queue
    let c = client.clone();
    let d = tokio::spawn(async move {
        c.lock("k").ttl(s(300)).wait_forever().retry(slow()).acquire().await
    });
    sleep(ms(10)).await;
    a.release().await.unwrap(); // a successful hand-over shows that the backend works
    let b = b.await.unwrap();
    for _ in 0..19 {
        sleep(s(1)).await;
        b.renew_to(s(300)).await.unwrap();
    } // and so do these renewals
    faults.next(Verb::TryAcquire, 1, Fault::unavailable()); // one failure
    sleep(s(30)).await;
    assert!(!d.is_finished(), "the backend was reported unavailable: {:?}", d.await.unwrap());
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn detached_lock_released_elsewhere_wakes_local_waiters() {
    let (store, _faults, client) = setup();
    let slow = || Backoff::fixed(s(600));
    let first = client.lock("k").ttl(s(300)).acquire().await.unwrap();
    let task = |c: LockClient| {
        tokio::spawn(async move {
            c.lock("k").ttl(s(300)).wait_forever().retry(slow()).acquire().await.unwrap()
        })
    };
    let a = task(client.clone());
    sleep(ms(10)).await;
    let b = task(client.clone());
    sleep(ms(10)).await;
    first.release().await.unwrap();
    let token = a.await.unwrap().detach().await;
    sleep(s(1)).await;
    let elsewhere = LockClient::new(store);
    elsewhere
        .lock("k")
        .owner_token(token)
        .ttl(s(300))
        .resume()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    let began = Instant::now();
    let woken = timeout(s(10), b).await;
    assert!(
        woken.is_ok(),
        "the key has been free for {:?}, but its only waiter is still asleep",
        began.elapsed()
    );
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn expiry_of_a_forgotten_lock_wakes_local_waiters() {
    let (_store, _faults, client) = setup();
    let slow = || Backoff::fixed(s(600));
    let first = client.lock("k").ttl(s(300)).acquire().await.unwrap();
    let task = |c: LockClient, ttl| {
        tokio::spawn(async move {
            c.lock("k").ttl(ttl).wait_forever().retry(slow()).acquire().await.unwrap()
        })
    };
    let a = task(client.clone(), s(2));
    sleep(ms(10)).await;
    let b = task(client.clone(), s(300));
    sleep(ms(10)).await;
    first.release().await.unwrap();
    a.await.unwrap().forget(); // its lease expires in 2 s
    let woken = timeout(s(30), b).await;
    assert!(woken.is_ok(), "the key has been free for 28 s, but its only waiter is still asleep");
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn rejected_handover_wakes_local_waiters() {
    let (_store, faults, client) = setup();
    faults.always(Verb::Subscribe, Fault::MuteSubscription); // guarantee N1
    let a = client.lock("k").ttl(s(300)).acquire().await.unwrap();
    let slow = || Backoff::fixed(s(100));
    let c = client.clone();
    let b =
        tokio::spawn(
            async move { c.lock("k").wait_forever().retry(slow()).acquire().await.map(drop) },
        );
    sleep(ms(10)).await;
    let c = client.clone();
    let d =
        tokio::spawn(
            async move { c.lock("k").wait_forever().retry(slow()).acquire().await.map(drop) },
        );
    sleep(ms(10)).await;
    faults.next(Verb::HandOver, 1, Fault::Late(ms(100)));
    let r = tokio::spawn(async move { a.release().await.unwrap() });
    sleep(ms(10)).await;
    b.abort(); // undone before the hand-over lands
    drop(r.await);
    let began = Instant::now();
    d.await.unwrap().unwrap();
    assert!(began.elapsed() < s(1), "the key was free for {:?}", began.elapsed());
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn lost_lock_with_a_live_guard_wakes_local_waiters() {
    let (_store, _faults, client) = setup();
    let first = client.lock("k").ttl(s(300)).acquire().await.unwrap();
    let task = |c: LockClient, ttl| {
        let lock = c.lock("k").ttl(ttl).no_renewal().wait_forever();
        tokio::spawn(async move { lock.acquire().await.unwrap() })
    };
    let a = task(client.clone(), s(2));
    sleep(ms(10)).await;
    let b = task(client.clone(), s(300));
    sleep(ms(10)).await;
    first.release().await.unwrap();
    let a = a.await.unwrap();
    let began = Instant::now();
    let b = b.await.unwrap();
    assert!(began.elapsed() <= s(4), "the key is free after 2 s: {:?}", began.elapsed());
    drop((a, b));
}

/// Covers G1.
#[tokio::test(start_paused = true)]
async fn late_handover_after_a_retried_release_preserves_exclusion() {
    let (store, faults, client) = setup();
    let a = client.lock("k").ttl(s(60)).acquire().await.unwrap();
    let c = client.clone();
    let b = tokio::spawn(async move {
        c.lock("k")
            .ttl(s(5))
            .wait_forever()
            .retry(Backoff::fixed(ms(1900)))
            .acquire()
            .await
            .unwrap()
    });
    sleep(ms(1)).await;
    // The hand-over is delayed in transit, so the background task retries.
    faults.next(Verb::HandOver, 1, Fault::Late(s(8)));
    drop(a);
    // b's next request is in flight while a's retry finds no successor and releases.
    faults.next(Verb::TryAcquire, 1, Fault::Late(ms(500)));
    let b = b.await.unwrap();
    b.renew_to(s(60)).await.unwrap();
    sleep(s(20)).await;
    let other = LockClient::new(store).lock("k").try_acquire().await;
    let other = other.map_err(|error| assert!(error.is_contended(), "{error}"));
    assert!(!(other.is_ok() && b.is_held()), "two holders");
}

/// The next waiter gets the lock regardless of timing.
///
/// Covers G5.
#[tokio::test(start_paused = true)]
async fn waiter_cancelled_during_a_handover_does_not_block_the_next() {
    for late in 0..12u64 {
        for cut in 0..12u64 {
            for kind in 0..3 {
                let (_store, faults, client) = setup();
                let a = client.lock("k").ttl(s(300)).acquire().await.unwrap();
                let wait = |c: LockClient| {
                    tokio::spawn(async move {
                        c.lock("k")
                            .ttl(s(300))
                            .wait_forever()
                            .acquire()
                            .await
                            .unwrap()
                            .release()
                            .await
                            .unwrap();
                    })
                };
                let b = wait(client.clone());
                sleep(ms(3)).await;
                let d = wait(client.clone());
                sleep(ms(3)).await;
                faults.next(
                    Verb::HandOver,
                    1,
                    match kind {
                        0 => Fault::Late(ms(late)),
                        1 => Fault::DelayAnswer(ms(late)),
                        _ => Fault::LoseAnswer,
                    },
                );
                faults.next(Verb::Release, 1, Fault::Late(ms(4)));
                let r = tokio::spawn(async move {
                    if late % 2 == 0 {
                        drop(a);
                    } else {
                        let _ = timeout(ms(3), a.release()).await;
                    }
                });
                sleep(ms(cut)).await;
                b.abort();
                let began = Instant::now();
                r.await.unwrap();
                let ok = timeout(s(10), d).await;
                assert!(
                    ok.is_ok() && began.elapsed() < ms(200),
                    "late {late} cut {cut} kind {kind}: {:?}",
                    began.elapsed()
                );
            }
        }
    }
}

/// Each release happens at a different point of the delay, and no waiter is notified.
///
/// Covers N1, B-P1, R-41.
#[tokio::test(start_paused = true)]
async fn lost_notification_costs_one_fallback_interval() {
    let (store, faults, deaf) = setup();
    faults.always(Verb::Subscribe, Fault::MuteSubscription);
    let other = LockClient::new(store);
    let interval = s(2); // the maximum delay of `Backoff::beside_hints`, the default here
    let mut longest = Duration::ZERO;
    for round in 0..600 {
        let holder = other.lock("k").acquire().await.unwrap();
        let waiter = tokio::spawn(deaf.lock("k").acquire());
        sleep(ms(round % 300 + 1)).await;
        let freed = Instant::now();
        holder.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();
        longest = longest.max(freed.elapsed());
        faults.forget_calls();
    }
    assert!(longest <= interval + ms(2), "waited {longest:?}");
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn timeouts_do_not_make_waiters_bypass_a_responsive_head() {
    let (store, faults, client) = setup();
    let _holder = LockClient::new(store).lock("k").ttl(s(900)).acquire().await.unwrap();
    for _ in 0..100 {
        let c = client.clone();
        tokio::spawn(async move { drop(c.lock("k").wait_forever().acquire().await) });
    }
    let c = client.clone();
    tokio::spawn(async move {
        loop {
            drop(c.lock("k").wait_at_most(s(1)).acquire().await);
        }
    });
    sleep(s(60)).await; // every delay has reached its maximum
    faults.forget_calls();
    sleep(s(60)).await;
    // One request per second from expiring waits, plus one every second or two from the head.
    let requests = faults.count(Verb::TryAcquire);
    assert!(requests <= 200, "{requests} requests in a minute");
}

/// The enqueue request was denied or lost.
///
/// Covers W2.
#[tokio::test(start_paused = true)]
async fn release_wakes_a_waiter_that_failed_to_enqueue() {
    let denied = Fault::Fail(Error::new(ErrorKind::Denied, "this user may not queue"));
    for fault in [denied, Fault::unavailable()] {
        let (_store, faults, client) = setup();
        let holder = client.lock("k").ttl(s(900)).acquire().await.unwrap();
        faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(ms(1)));
        faults.next(Verb::TryAcquire, 1, fault.clone()); // the enqueue request
        let waiter = client.lock("k").fairness(Fairness::Fifo).retry(Backoff::fixed(s(600)));
        let waiter = tokio::spawn(async move { waiter.wait_forever().acquire().await.unwrap() });
        sleep(s(1)).await;
        holder.release().await.unwrap();
        let woken = timeout(s(1), waiter).await;
        assert!(woken.is_ok(), "after {fault:?}, the waiter slept although the key was free");
    }
}

/// The waiter has won the key by itself, and its response is on its way, when the former holder
/// tries to hand the key to it.
///
/// Covers G4.
#[tokio::test(start_paused = true)]
async fn hand_over_to_the_new_holder_reports_the_loss() {
    let (store, faults, client) = setup();
    let holder = client.lock("k").ttl(s(900)).acquire().await.unwrap();
    let waiter = tokio::spawn(client.lock("k").wait_forever().acquire());
    sleep(s(1)).await;
    faults.always(Verb::TryAcquire, Fault::DelayAnswer(s(1)));
    store.expire_now("k");
    while LockClient::new(store.clone()).inspect("k").await.unwrap().is_free() {
        sleep(ms(10)).await;
    }
    assert!(holder.release().await.unwrap_err().is_lost());
    assert_eq!(faults.count(Verb::HandOver), 1);
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

/// Covers G4.
#[tokio::test(start_paused = true)]
async fn hand_over_that_releases_nothing_is_marked() {
    assert_repeats_are_marked(&MemoryProvider::new()).await;
}
