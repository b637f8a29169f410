//! The timeout for checking a server's settings.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Claim, Examine, Finding, ProviderInfo, async_trait};
use lock_core::{Lock, LockClient, LockProvider, Result};
use lock_memory::MemoryProvider;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// A store whose examination takes this long.
#[derive(Debug)]
struct Examined(MemoryProvider, Duration);

impl LockProvider for Examined {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(self)
    }
}

#[async_trait]
impl Examine for Examined {
    async fn examine(&self) -> Result<Vec<Finding>> {
        sleep(self.1).await;
        Ok(vec![Finding::fine("healthy")])
    }
}

#[tokio::test(start_paused = true)]
async fn examination_has_time_for_many_requests_but_ends() {
    let client = |takes| {
        let store = Examined(MemoryProvider::new(), takes);
        LockClient::builder(store).request_timeout(SECOND).build().unwrap()
    };
    assert_eq!(client(14 * SECOND).examine().await.unwrap().len(), 1);

    let began = Instant::now();
    assert!(client(3_600 * SECOND).examine().await.unwrap_err().is_unavailable());
    assert_eq!(began.elapsed().as_secs(), 15);
}
