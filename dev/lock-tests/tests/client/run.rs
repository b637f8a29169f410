//! How work passed to `run` is told to stop, and when it is dropped.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::{Acquire, CancellationToken, Lease, LockClient, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const TTL: Duration = Duration::from_secs(10);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Records when it is dropped.
struct Dropped(Instant, Arc<Mutex<Option<Duration>>>);

impl Drop for Dropped {
    fn drop(&mut self) {
        *self.1.lock().unwrap() = Some(self.0.elapsed());
    }
}

/// Runs endless work with the given grace period, and returns how long it took to be notified and
/// to be dropped.
async fn stopped(
    grace: Duration,
    lose: impl FnOnce(&MemoryProvider, &Faults),
    limits: impl FnOnce(Acquire) -> Acquire,
) -> [Duration; 2] {
    let store = MemoryProvider::new();
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(store.clone()));
    lose(&store, &faults);
    let notified = Arc::default();
    let dropped = Arc::default();
    let notified_slot = Arc::clone(&notified);
    let dropped_slot = Arc::clone(&dropped);
    let work = async |lease: lock_core::Lease| {
        let began = Instant::now();
        let _dropped = Dropped(began, dropped_slot);
        lease.lost().await;
        let notified = began.elapsed();
        *Mutex::lock(&notified_slot).unwrap() = Some(notified);
        std::future::pending::<()>().await;
    };
    let error = limits(locks.lock("k").ttl(TTL).grace(grace)).run(work).await.unwrap_err();
    assert!(error.is_lost(), "{error}");
    let notified: Option<Duration> = *notified.lock().unwrap();
    let dropped: Option<Duration> = *dropped.lock().unwrap();
    [notified.unwrap_or_default(), dropped.expect("dropped")]
}

fn unreachable(_: &MemoryProvider, faults: &Faults) {
    faults.always(Verb::Renew, Fault::unavailable());
}

/// The grace period starts when the work is notified of the loss.
///
/// Covers G2.
#[tokio::test(start_paused = true)]
async fn grace_period_ends_when_the_lease_may_have_expired() {
    // The stop margin is a tenth of the TTL, and the lease may expire at 9.898 s.
    for (grace, dropped) in [(ms(0), ms(8_898)), (ms(300), ms(9_198)), (TTL * 9, ms(9_898))] {
        let [notified, after] = stopped(grace, unreachable, |acquire| acquire).await;
        assert_eq!(after, dropped, "with a grace of {grace:?}");
        if !grace.is_zero() {
            assert_eq!(notified, ms(8_898));
        }
    }
}

/// Covers G2.
#[tokio::test(start_paused = true)]
async fn no_grace_period_when_another_owner_has_the_lock() {
    let taken_over = |store: &MemoryProvider, _: &Faults| {
        let store = store.clone();
        tokio::spawn(async move {
            sleep(ms(100)).await;
            store.take_over("k").unwrap();
        });
    };
    let [_, dropped] = stopped(TTL * 9, taken_over, |acquire| acquire).await;
    assert!(
        dropped <= TTL / 3 * 11 / 10,
        "should stop at the next renewal, stopped after {dropped:?}"
    );
}

/// There is no grace period after `max_hold`, however.
///
/// Covers G2.
#[tokio::test(start_paused = true)]
async fn grace_period_applies_after_renewal_gives_up() {
    let once = NonZeroU32::MIN;
    let give_up = |acquire: Acquire| acquire.max_renewal_failures(once).renew_every(ms(1_000));
    let [notified, dropped] = stopped(TTL * 9, unreachable, give_up).await;
    assert!(notified <= ms(1_100), "{notified:?}");
    assert_eq!(dropped, ms(9_898), "should stop when the lease may have expired");
    let [_, dropped] = stopped(TTL * 9, |_, _| {}, |acquire| acquire.max_hold(ms(500))).await;
    assert_eq!(dropped, ms(500));
}

/// Covers G2.
#[tokio::test(start_paused = true)]
async fn cleanup_within_the_grace_period_completes() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    unreachable(&MemoryProvider::new(), &faults);
    let clean = Arc::new(Mutex::new(false));
    let cleaning = Arc::clone(&clean);
    let error = locks
        .lock("k")
        .ttl(TTL)
        .grace(ms(500))
        .run(|lease| async move {
            lease.lost().await;
            sleep(ms(400)).await;
            *cleaning.lock().unwrap() = true;
        })
        .await
        .unwrap_err();
    assert!(error.is_lost() && *clean.lock().unwrap());
}

/// The lock is released before `run` returns.
#[tokio::test(start_paused = true)]
async fn cancelled_work_is_dropped_after_the_grace_period() {
    for (grace, needs, ends) in [(0, 0, false), (500, 400, true), (500, 600, false)] {
        let locks = LockClient::new(MemoryProvider::new());
        let token = CancellationToken::new();
        let seen = token.clone();
        let running =
            locks.lock("k").grace(ms(grace)).cancelled_by(token.clone()).run(async |_| {
                seen.cancelled().await;
                if grace == 0 {
                    std::future::pending::<()>().await;
                }
                sleep(ms(needs)).await;
                needs
            });
        let stop = async {
            sleep(LockClient::DEFAULT_TTL * 3).await; // spans several renewals
            token.cancel();
        };
        let began = Instant::now();
        let (result, ()) = tokio::join!(running, stop);
        let after = began.elapsed() - LockClient::DEFAULT_TTL * 3;
        match result {
            Ok(output) => assert!(ends && output == needs && after == ms(needs)),
            Err(error) => {
                assert!(!ends && error.is_cancelled(), "{error}");
                assert_eq!(after, ms(grace));
                assert_eq!(error.to_string(), "`k` on memory: the caller cancelled the work");
            }
        }
        drop(locks.lock("k").try_acquire().await.expect("released before `run` returned"));
    }
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn dropped_run_keeps_its_lock_until_its_tasks_have_ended() {
    let locks = LockClient::new(MemoryProvider::new());
    let run = locks.lock("key").ttl(TTL).run(async |lease| {
        lease.spawn(sleep(2 * TTL));
        lease.spawn(async {
            sleep(3 * TTL).await;
            panic!("on purpose");
        });
        std::future::pending::<()>().await;
    });
    let began = Instant::now();
    tokio::time::timeout(ms(100), run).await.unwrap_err();
    locks.lock("key").wait_at_most(10 * TTL).acquire().await.unwrap().forget();
    assert!((3 * TTL..3 * TTL + ms(100)).contains(&began.elapsed()), "{:?}", began.elapsed());
}

/// Starts a run whose work awaits a task of five seconds.
fn run_with_task(locks: &LockClient, token: &CancellationToken) -> JoinHandle<Result<()>> {
    let lock = locks.lock("k").ttl(ms(1_000)).cancelled_by(token.clone());
    tokio::spawn(lock.run(async |lease| lease.spawn(sleep(ms(5_000))).await.unwrap()))
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn cancelled_run_returns_at_once_but_its_task_keeps_the_lock() {
    let locks = LockClient::new(MemoryProvider::new());
    let token = CancellationToken::new();
    let began = Instant::now();
    let run = run_with_task(&locks, &token);
    sleep(ms(100)).await;
    token.cancel();
    assert!(run.await.unwrap().unwrap_err().is_cancelled());
    assert_eq!(began.elapsed(), ms(100));
    let _next = locks.lock("k").acquire().await.unwrap();
    assert_eq!(began.elapsed(), ms(5_000));
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn drain_waits_for_the_task_of_a_dropped_run() {
    let locks = LockClient::new(MemoryProvider::new());
    let began = Instant::now();
    let run = run_with_task(&locks, &CancellationToken::new());
    sleep(ms(100)).await;
    run.abort();
    run.await.unwrap_err();
    locks.drain().await;
    assert_eq!(began.elapsed(), ms(5_000));
    assert!(locks.inspect("k").await.unwrap().is_free());
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn work_that_returns_waits_for_its_task() {
    let locks = LockClient::new(MemoryProvider::new());
    let began = Instant::now();
    let work = |lease: Lease| drop(lease.spawn(sleep(3 * TTL)));

    locks.lock("k").ttl(TTL).run(async |lease| work(lease)).await.unwrap();
    assert_eq!(began.elapsed(), 3 * TTL);
    locks.lock("k").ttl(TTL).no_wait().run_blocking(work).await.unwrap();
    assert_eq!(began.elapsed(), 6 * TTL);

    let guard = locks.lock("k").try_acquire().await.unwrap();
    work(guard.lease());
    guard.release().await.unwrap();
    assert_eq!(began.elapsed(), 6 * TTL, "an explicit release does not wait");
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn max_hold_and_the_grace_period_cut_the_wait_for_a_task_short() {
    let locks = LockClient::new(MemoryProvider::new());
    let token = CancellationToken::new();
    let work = async |lease: Lease| {
        token.cancel();
        lease.spawn(sleep(9 * TTL));
    };

    let began = Instant::now();
    let stopped = locks.lock("a").cancelled_by(token.clone()).grace(TTL).run(work).await;
    assert!(stopped.unwrap_err().is_cancelled());
    assert_eq!(began.elapsed(), TTL);
    assert!(locks.lock("a").try_acquire().await.unwrap_err().is_held_by_another());

    assert!(locks.lock("b").max_hold(TTL).run(work).await.unwrap_err().is_lost());
    assert_eq!(began.elapsed(), 2 * TTL);
}
