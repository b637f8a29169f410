//! A violated expectation fails the test, wherever the client makes the call.

use std::sync::Arc;
use std::time::Duration;

use leasehold::backend::{Attempt, ProviderInfo, Release, Renewal};
use leasehold::memory::ManualClock;
use leasehold::testkit::{MockLock, MockLockProvider, with_mock};
use leasehold::{Capability, LockClient};
use tokio::time::sleep;

const HOUR: Duration = Duration::from_hours(1);

/// Returns a store that grants one lock, on which `expect` sets further expectations.
fn granting(expect: impl FnOnce(&mut MockLock)) -> MockLockProvider {
    let mut lock = MockLock::new();
    lock.expect_try_acquire().once().returning(|| Ok(Attempt::granted(None)));
    expect(&mut lock);
    let mut store = MockLockProvider::new();
    store.expect_lock().once().return_once(|_| Arc::new(lock));
    store
}

fn never_released(lock: &mut MockLock) {
    lock.expect_release().never();
}

fn released(lock: &mut MockLock) {
    lock.expect_release().once().returning(|| Ok(Release::Released));
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "MockLock::release")]
async fn forbidden_release_fails_the_test() {
    with_mock(granting(never_released), async |store| {
        let _ = LockClient::new(store).lock("k").run(async |_| ()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[should_panic(expected = "MockLock::release")]
async fn forbidden_release_on_another_thread_fails_the_test() {
    with_mock(granting(never_released), async |store| {
        let locks = LockClient::new(store);
        drop(locks.lock("k").acquire().await);
        locks.drain().await;
    })
    .await;
}

/// In real time, a busy machine could use up the second for which `with_mock` waits.
#[tokio::test(start_paused = true)]
#[should_panic(expected = "MockLock::release")]
async fn forbidden_release_of_a_dropped_guard_fails_the_test() {
    with_mock(granting(never_released), async |store| {
        drop(LockClient::new(store).lock("k").acquire().await);
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "MockLock::renew")]
async fn unexpected_renewal_stops_a_test_that_would_never_end() {
    let test = with_mock(granting(released), async |store| {
        let _guard = LockClient::new(store).lock("k").acquire().await;
        std::future::pending::<()>().await;
    });
    let _ = tokio::time::timeout(HOUR, test).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "MockLockProvider::lock")]
async fn unexpected_acquisition_in_another_task_fails_the_test() {
    with_mock(MockLockProvider::new(), async |store| {
        let _ = tokio::spawn(LockClient::new(store).lock("k").try_acquire()).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "fewer than expected")]
async fn missing_release_fails_the_test_although_the_guard_has_leaked() {
    with_mock(granting(released), async |store| {
        let guard = LockClient::new(store).lock("k").acquire().await.unwrap();
        tokio::spawn(async move {
            sleep(HOUR).await;
            drop(guard);
        });
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn release_of_a_dropped_guard_meets_its_expectation() {
    let began = tokio::time::Instant::now();
    with_mock(granting(released), async |store| {
        let locks = LockClient::new(store);
        assert!(!locks.capabilities().has(Capability::Queue));
        drop(locks.lock("k").acquire().await.unwrap());
    })
    .await;
    assert_eq!(began.elapsed(), Duration::ZERO, "nothing was left to wait for");
}

#[tokio::test(start_paused = true)]
async fn mock_is_renewed_in_paused_time() {
    let store = granting(|lock| {
        lock.expect_renew().once().returning(|_| Ok(Renewal::Lost));
        lock.expect_release().returning(|| Ok(Release::NotHeld));
    });
    let export = async |store| LockClient::new(store).lock("k").run(|_| sleep(HOUR)).await;
    assert!(with_mock(store, export).await.unwrap_err().is_lost());
}

#[tokio::test]
async fn info_and_clock_of_the_mock_take_precedence() {
    let clock = ManualClock::new();
    let mut store = MockLockProvider::new();
    store.expect_info().return_const(ProviderInfo::new("own").with_clock(Arc::new(clock.clone())));
    with_mock(store, async |store| {
        clock.jump(HOUR);
        assert_eq!(store.info().name(), "own");
        assert_eq!(store.info().clock().unwrap().now().since_start(), HOUR);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn client_that_outlives_the_closure_gets_a_clear_error() {
    let locks = with_mock(MockLockProvider::new(), async |store| LockClient::new(store)).await;
    let error = locks.lock("k").try_acquire().await.unwrap_err();
    assert!(format!("{error:#}").contains("after `with_mock` returned"), "{error:#}");
}
