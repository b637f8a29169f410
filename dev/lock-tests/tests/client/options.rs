//! The effect of acquisition options on the guard.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime};

use lock_core::LockClient;
use lock_core::loss::Loss;
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::time::{Instant, sleep};

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Automatic renewal uses the acquisition's settings even if it is started later.
///
/// Covers G3.
#[tokio::test(start_paused = true)]
async fn successful_renewal_resets_the_failure_count() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let thrice = NonZeroU32::new(3).unwrap();
    let acquire = locks.lock("k").ttl(secs(10)).renew_every(secs(2)).max_renewal_failures(thrice);
    let guard = acquire.no_renewal().acquire().await.unwrap();
    guard.auto_renew();
    for _ in 0..3 {
        faults.next(Verb::Renew, 2, Fault::unavailable());
        sleep(secs(60)).await;
        assert!(guard.is_held(), "two consecutive failures are below the limit");
    }
    faults.always(Verb::Renew, Fault::unavailable());
    let loss = guard.lost().await.unwrap();
    assert!(matches!(loss, Loss::GaveUp { failures: 3, .. }), "{loss:?}");
    assert!(guard.release().await.unwrap_err().is_lost());
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn renewal_shortly_before_max_hold_does_not_end_the_hold_early() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let acquire = locks.lock("k").max_hold(secs(1)).max_renewal_failures(NonZeroU32::MIN);
    let guard = acquire.acquire().await.unwrap();
    let began = Instant::now();
    faults.always(Verb::Renew, Fault::DelayAnswer(Duration::from_millis(600)));

    guard.renew().await.unwrap();
    assert!(guard.renew().await.unwrap_err().is_lost());
    assert_eq!(began.elapsed(), secs(1));
    let loss = guard.lost().await.unwrap();
    assert!(matches!(loss, Loss::MaxHold), "{loss:?}");
}

/// Covers W3.
#[tokio::test(start_paused = true)]
async fn only_a_lease_that_ran_out_without_automatic_renewal_names_it() {
    let store = MemoryProvider::new();
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(store.clone()));
    let lock = |key| locks.lock(key).ttl(secs(1));
    let released = lock("released").acquire().await.unwrap();
    let renewed = lock("renewed").acquire().await.unwrap();
    let passed_on = lock("passed on").acquire().await.unwrap();
    let automatic = lock("automatic").auto_renew().acquire().await.unwrap();
    let limited = lock("limited").ttl(secs(9)).max_hold(secs(1)).acquire().await.unwrap();
    let taken = lock("taken").ttl(secs(9)).acquire().await.unwrap();
    store.take_over(taken.key()).unwrap();
    faults.always(Verb::Renew, Fault::unavailable());
    sleep(secs(2)).await;

    for error in [
        released.release().await.unwrap_err(),
        renewed.renew().await.unwrap_err(),
        renewed.release().await.unwrap_err(),
        passed_on.pass_on().await.unwrap_err().into(),
    ] {
        let says = |text| error.to_string().contains(text);
        assert!(error.is_lost() && says("`auto_renew`") && says("another owner may"), "{error}");
    }
    for error in [
        automatic.release().await.unwrap_err(),
        limited.renew().await.unwrap_err(),
        taken.release().await.unwrap_err(),
    ] {
        assert!(error.is_lost() && !error.to_string().contains("auto_renew"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_respects_its_timeout() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let limit = Duration::from_millis(300);
    let guard = locks.lock("k").renewal_timeout(limit).acquire().await.unwrap();
    faults.next(Verb::Renew, 1, Fault::DelayAnswer(secs(5)));
    let began = Instant::now();
    assert!(guard.renew().await.unwrap_err().is_unavailable());
    assert_eq!(began.elapsed(), limit);
}

#[tokio::test(start_paused = true)]
async fn lease_reports_wall_clock_times() {
    let locks = LockClient::new(MemoryProvider::new());
    let before = SystemTime::now();
    let guard = locks.lock("k").ttl(secs(8)).acquire().await.unwrap();
    let from = guard.acquired_at();
    let until = guard.expires_at().unwrap();
    let after = SystemTime::now();
    assert!(before <= from && from <= after, "{from:?}");
    // The safety margin is 82 ms.
    assert!(until > before + secs(7) && until < after + secs(8), "{until:?}");
}
