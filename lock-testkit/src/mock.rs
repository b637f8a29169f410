//! Mocks for unit-testing code that wraps a provider.
//!
//! To test code that takes locks, use `lock-memory` instead, because a mock upholds no guarantees.

#![allow(missing_docs, reason = "mockall generates the methods")]

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl};
use lock_core::{Lock, Result};

mockall::mock! {
    /// A mockall mock of `LockProvider`.
    pub LockProvider {}

    impl lock_core::LockProvider for LockProvider {
        fn info(&self) -> &ProviderInfo;
        fn lock(&self, claim: Claim) -> Arc<dyn Lock>;
    }
}

mockall::mock! {
    /// A mockall mock of `Lock`.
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
