//! The effect of acquisition options on the guard.

use std::assert_matches;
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
    assert_matches!(loss, Loss::GaveUp { failures: 3, .. });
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
    assert_matches!(loss, Loss::MaxHold);
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn every_guard_is_renewed_unless_it_says_otherwise() {
    let locks = LockClient::new(MemoryProvider::new());
    let token = locks.lock("resumed").acquire().await.unwrap().detach().await;
    let ticket = locks.lock("redeemed").acquire().await.unwrap().pass_on().await.unwrap();
    let renewed = [
        locks.lock("acquired").acquire().await,
        locks.lock("tried").ttl(secs(1)).try_acquire().await,
        locks.lock("read").shared().acquire().await,
        locks.semaphore("permit", 2).acquire().await,
        locks.resume("resumed", token).await,
        locks.redeem(&ticket).await,
        locks.lock("changed back").no_renewal().auto_renew().acquire().await,
    ];
    let expiring = locks.lock("expiring").no_renewal().acquire().await.unwrap();

    sleep(3 * LockClient::DEFAULT_TTL).await;
    for guard in renewed {
        guard.unwrap().release().await.unwrap();
    }
    assert!(expiring.release().await.unwrap_err().is_lost());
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
