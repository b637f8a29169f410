//! What every store must do while its server accepts no further connection.

use std::time::Duration;

use lock_core::{LockClient, LockProvider};
use tokio::task::JoinSet;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Long enough for a request to try opening a connection in every way that it has.
const BUSY_FOR: Duration = Duration::from_millis(800);

/// Builds a client whose requests do not time out on a loaded machine.
pub fn client(provider: impl LockProvider) -> LockClient {
    LockClient::builder(provider).request_timeout(TIMEOUT).ttl(10 * TIMEOUT).build().unwrap()
}

/// Asserts that more concurrent calls succeed than the client has connections.
pub async fn assert_calls_take_turns(locks: &LockClient) {
    let cycle = |number| {
        let lock = locks.lock(format!("full/{number}"));
        async move {
            let guard = lock.try_acquire().await?;
            guard.renew().await?;
            guard.release().await
        }
    };
    for result in (0..100).map(cycle).collect::<JoinSet<_>>().join_all().await {
        result.expect("an open connection works");
    }
}

/// Asserts that a lock is renewed while its runtime is blocked, and can be released afterwards. The
/// caller's runtime must have a single thread, and the user must be allowed a single connection.
pub async fn assert_blocked_runtime_gives_up_its_connection(provider: impl LockProvider) {
    let lock = LockClient::new(provider).lock("full").renew_every(Duration::from_millis(100));
    let guard = lock.acquire().await.unwrap();

    let before = guard.held_until();
    while guard.is_held() && guard.held_until() == before {
        std::thread::sleep(Duration::from_millis(10));
    }
    guard.release().await.expect("the lock was renewed on a new connection");
}

/// Asserts that a renewal waits for the application to return a connection to its pool.
///
/// `occupy` makes the server full, and takes the pool's open connections.
pub async fn assert_renewal_waits_for_the_pool<T>(
    locks: &LockClient,
    occupy: impl AsyncFnOnce() -> T,
) {
    let guard = locks.lock("full").try_acquire().await.unwrap();
    let in_use = occupy().await;
    let give_back = async {
        sleep(BUSY_FOR).await;
        drop(in_use);
    };
    tokio::join!(guard.renew(), give_back).0.expect("the pool's connection works");
    guard.release().await.unwrap();
}
