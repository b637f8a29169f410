//! Running work under a lock that the caller already holds.

use std::time::Duration;

use lock_core::{LockClient, OwnerToken};
use lock_memory::MemoryProvider;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn guard_is_renewed_during_its_work_and_then_released() {
    let locks = LockClient::new(MemoryProvider::new());
    let guard = locks.lock("k").no_renewal().acquire().await.unwrap();
    sleep(25 * SECOND).await;
    let work = async |_| {
        sleep(100 * SECOND).await;
        7
    };
    assert_eq!(guard.run(work).await.unwrap(), 7);
    assert!(locks.inspect("k").await.unwrap().is_free());
}

#[tokio::test(start_paused = true)]
async fn work_under_a_guard_stops_at_a_loss_and_never_starts_after_one() {
    let store = MemoryProvider::new();
    let locks = LockClient::new(store.clone());
    let guard = locks.lock("k").acquire().await.unwrap();
    let began = Instant::now();
    store.expire_now("k");
    assert!(guard.run(|_| sleep(100 * SECOND)).await.unwrap_err().is_lost());
    assert!(began.elapsed() < 12 * SECOND);

    let guard = locks.lock("k").no_renewal().acquire().await.unwrap();
    sleep(28 * SECOND).await;
    let result = guard.run(async |_| panic!("the work has started")).await;
    assert!(result.is_err_and(|error| error.is_lost()));
}

#[tokio::test(start_paused = true)]
async fn holder_does_not_wait_behind_its_own_clients_waiters() {
    let locks = LockClient::new(MemoryProvider::new());
    let token = locks.lock("k").acquire().await.unwrap().detach().await;
    let first = tokio::spawn(locks.lock("k").acquire());
    sleep(SECOND).await;
    let stranger = tokio::spawn(locks.lock("k").owner_token(OwnerToken::from_text("x")).acquire());
    sleep(SECOND).await;
    let began = Instant::now();
    locks.lock("k").owner_token(token).run(async |_| ()).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);

    let guard = first.await.unwrap().unwrap();
    assert!(!stranger.is_finished());
    guard.release().await.unwrap();
    stranger.await.unwrap().unwrap().release().await.unwrap();
}
