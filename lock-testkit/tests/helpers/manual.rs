//! The example of the mocks in `docs/testing.md`.

use std::sync::Arc;

use leasehold::LockClient;
use leasehold::backend::{Attempt, Release};
use leasehold::testkit::{MockLock, MockLockProvider, with_mock};

#[tokio::test(start_paused = true)]
async fn export_releases_its_lock() -> leasehold::Result<()> {
    let mut lock = MockLock::new();
    lock.expect_try_acquire().once().returning(|| Ok(Attempt::granted(None)));
    lock.expect_release().once().returning(|| Ok(Release::Released));
    let mut store = MockLockProvider::new();
    store.expect_lock().return_once(|_claim| Arc::new(lock));

    with_mock(store, async |store| {
        let locks = LockClient::new(store);
        locks.lock("export").run(async |_lease| ()).await
    })
    .await
}
