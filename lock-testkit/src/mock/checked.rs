//! Runs a test against a mock, and brings the mock's panics back to the test's thread.

use std::any::Any;
use std::fmt;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl};
use lock_core::clock::TokioClock;
use lock_core::{Error, ErrorKind, Lock, LockProvider, Result};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::MockLockProvider;
use crate::base::failure::catch_panic;

/// How long to wait for background work, such as the release of a dropped guard, after the test.
const BACKGROUND_WAIT: Duration = Duration::from_secs(1);

/// Runs a test against a mock, and fails it if any of the mock's expectations is violated.
///
/// A client catches its backend's panics, and calls it from background tasks, so mockall cannot
/// fail a test by itself. The closure receives a provider that stands in for the mock. Build a
/// client on it, or on the wrapper that you are testing. It differs from the bare mock in these
/// ways:
///
/// * A panic in the mock or in one of its locks stops the closure, and is raised in the caller.
/// * Clients use a [`TokioClock`], so they renew locks and time out in paused time. A clock that
///   you set through `expect_info` takes precedence.
/// * `expect_info` is optional. By default the store has no fencing, metadata or shared modes.
/// * The mock is asked for a lock at that lock's first request, so `expect_lock` does not see the
///   claims with which a client discovers capabilities. The locks expose no optional traits.
///
/// Once the closure has returned, this function waits up to a second for its clients and guards to
/// be dropped, so that releases in the background reach the mock. It then checks that every
/// expected call was made, and returns the closure's output.
///
/// Work that runs for long enough also renews its lock, about every third of the TTL. Allow for
/// that with `lock.expect_renew().returning(|_ttl| Ok(Renewal::Renewed(Grant::new(None))))`, or
/// return [`Renewal::Lost`] to take the lock away. Both types are in `leasehold::backend`.
///
/// # Panics
///
/// Panics if the mock gets a call that it does not expect, or misses one that it does.
///
/// # Examples
///
/// ```
/// use std::sync::Arc;
/// use std::time::Duration;
///
/// use leasehold::LockClient;
/// use leasehold::backend::{Attempt, Release, Renewal};
/// use leasehold::testkit::{MockLock, MockLockProvider, with_mock};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// // In a test with `#[tokio::test(start_paused = true)]`:
/// let mut lock = MockLock::new();
/// lock.expect_try_acquire().once().returning(|| Ok(Attempt::granted(None)));
/// lock.expect_renew().once().returning(|_| Ok(Renewal::Lost));
/// lock.expect_release().returning(|| Ok(Release::NotHeld));
/// let mut store = MockLockProvider::new();
/// store.expect_lock().return_once(|_| Arc::new(lock));
///
/// let result = with_mock(store, async |store| {
///     let an_hour = Duration::from_hours(1);
///     LockClient::new(store).lock("export").run(|_| tokio::time::sleep(an_hour)).await
/// })
/// .await;
/// assert!(result.unwrap_err().is_lost());
/// # }
/// ```
pub async fn with_mock<T>(
    mut mock: MockLockProvider,
    test: impl AsyncFnOnce(Arc<dyn LockProvider>) -> T,
) -> T {
    // mockall uses the first expectation that matches, so the caller's own comes before this one.
    mock.expect_info().return_const(ProviderInfo::new("mock"));
    let mut info = mock.info().clone();
    if info.clock().is_none() {
        info = info.with_clock(Arc::new(TokioClock::new()));
    }
    let mocks = Arc::new(Mocks { provider: mock, locks: Mutex::default() });
    let (sender, mut panics) = unbounded_channel();
    let link = Link { mocks: Arc::downgrade(&mocks), panics: sender };

    let output = tokio::select! {
        biased;
        Some(panic) = panics.recv() => resume_unwind(panic),
        output = test(Arc::new(CheckedProvider { info, link })) => output,
    };
    // The channel closes as soon as the provider and all of its locks have been dropped.
    if let Ok(Some(panic)) = timeout(BACKGROUND_WAIT, panics.recv()).await {
        resume_unwind(panic);
    }
    drop(mocks);
    output
}

/// mockall reports a missing call when its mock is dropped. Only [`with_mock`] keeps these alive,
/// so that happens on the test's thread, even if a task still holds a lock.
struct Mocks {
    provider: MockLockProvider,
    locks: Mutex<Vec<Arc<dyn Lock>>>,
}

/// The way from a client's side back to the running test.
#[derive(Clone)]
struct Link {
    mocks: Weak<Mocks>,
    panics: UnboundedSender<Box<dyn Any + Send>>,
}

struct CheckedProvider {
    info: ProviderInfo,
    link: Link,
}

impl LockProvider for CheckedProvider {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(CheckedLock { claim, mock: OnceLock::new(), link: self.link.clone() })
    }
}

struct CheckedLock {
    claim: Claim,
    mock: OnceLock<Weak<dyn Lock>>,
    link: Link,
}

impl CheckedLock {
    /// Returns the mock's lock for this claim, or an error once the test has ended.
    fn mock(&self) -> Result<Arc<dyn Lock>> {
        let ended = || {
            let message = "the mock was used after `with_mock` returned; use it inside the closure";
            Error::new(ErrorKind::Misconfigured, message)
        };
        let mocks = self.link.mocks.upgrade().ok_or_else(ended)?;
        let lock = self.mock.get_or_init(|| {
            let lock = mocks.provider.lock(self.claim.clone());
            let weak = Arc::downgrade(&lock);
            mocks.locks.lock().unwrap().push(lock);
            weak
        });
        lock.upgrade().ok_or_else(ended)
    }

    async fn checked<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        match catch_panic(request).await {
            Ok(response) => response,
            Err(panic) => {
                let _ = self.link.panics.send(panic);
                // An error could make the test fail first, with a less useful message.
                pending().await
            }
        }
    }
}

#[async_trait]
impl Lock for CheckedLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.checked(async { self.mock()?.try_acquire().await }).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.checked(async { self.mock()?.renew(ttl).await }).await
    }

    async fn release(&self) -> Result<Release> {
        self.checked(async { self.mock()?.release().await }).await
    }
}

impl fmt::Debug for CheckedProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MockLockProvider")
    }
}

impl fmt::Debug for CheckedLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MockLock")
    }
}
