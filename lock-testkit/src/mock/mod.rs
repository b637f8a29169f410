//! Mocks of the two traits that every backend implements.

#![allow(missing_docs, reason = "mockall generates the methods")]

mod checked;

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl};
use lock_core::{Lock, Result};

pub use checked::with_mock;

mockall::mock! {
    /// A [mockall](https://docs.rs/mockall) mock of [`LockProvider`](lock_core::LockProvider),
    /// which hands out a [`MockLock`] for each acquisition.
    ///
    /// **Pass it to [`with_mock`], not directly to a client.** A client turns a backend's panics
    /// into errors, so the test could pass although an expectation was violated.
    ///
    /// Use the mocks to check the exact requests that reach a store, or to script a response. For
    /// most tests of code that takes locks, prefer [`MemoryProvider`](lock_memory::MemoryProvider):
    /// it behaves like a real store, whereas a mock will grant one key to two holders.
    ///
    /// | method | sets |
    /// |---|---|
    /// | `expect_lock` | the lock for each [`Claim`], which has the key, the TTL and the mode |
    /// | `expect_info` | the store's name and capabilities, such as fencing. Optional with [`with_mock`] |
    ///
    /// The mocks have no optional traits, so `inspect`, `list` and fenced values are unsupported.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::Arc;
    ///
    /// use leasehold::LockClient;
    /// use leasehold::backend::Attempt;
    /// use leasehold::testkit::{MockLock, MockLockProvider, with_mock};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() {
    /// let mut lock = MockLock::new();
    /// lock.expect_try_acquire().once().returning(|| Ok(Attempt::held(None)));
    /// let mut store = MockLockProvider::new();
    /// store
    ///     .expect_lock()
    ///     .withf(|claim| claim.key().as_str() == "invoice/42")
    ///     .return_once(|_| Arc::new(lock));
    ///
    /// with_mock(store, async |store| {
    ///     let attempt = LockClient::new(store).lock("invoice/42").try_acquire().await;
    ///     assert!(attempt.unwrap_err().is_contended());
    /// })
    /// .await;
    /// # }
    /// ```
    pub LockProvider {}

    impl lock_core::LockProvider for LockProvider {
        fn info(&self) -> &ProviderInfo;
        fn lock(&self, claim: Claim) -> Arc<dyn Lock>;
    }
}

mockall::mock! {
    /// A [mockall](https://docs.rs/mockall) mock of [`Lock`](lock_core::Lock): the store's
    /// responses to one acquisition.
    ///
    /// Return it from [`MockLockProvider::expect_lock`], and run the test in [`with_mock`], which
    /// has a complete example.
    ///
    /// | method | the client calls the operation |
    /// |---|---|
    /// | `expect_try_acquire` | for each attempt, so repeatedly while it waits |
    /// | `expect_renew` | about every third of the TTL, unless `no_renewal` is set |
    /// | `expect_release` | to release the lock, and to undo an attempt that may have taken effect |
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::backend::{Attempt, Release, Renewal};
    /// use leasehold::testkit::MockLock;
    ///
    /// /// Returns a lock that is granted, may be renewed, and must be released.
    /// fn free_lock() -> MockLock {
    ///     let mut lock = MockLock::new();
    ///     lock.expect_try_acquire().once().returning(|| Ok(Attempt::granted(None)));
    ///     lock.expect_renew().returning(|_ttl| Ok(Renewal::renewed(None)));
    ///     lock.expect_release().once().returning(|| Ok(Release::Released));
    ///     lock
    /// }
    /// ```
    pub Lock {}

    #[async_trait]
    impl lock_core::Lock for Lock {
        async fn try_acquire(&self) -> Result<Attempt>;
        async fn renew(&self, ttl: Ttl) -> Result<Renewal>;
        async fn release(&self) -> Result<Release>;
    }
}

impl fmt::Debug for MockLockProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MockLockProvider")
    }
}

impl fmt::Debug for MockLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MockLock")
    }
}
