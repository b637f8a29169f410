//! Listing the locks of distant and silent nodes, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Claim, List, Page, ProviderInfo, async_trait};
use lock_core::{Lock, LockClient, LockKey, LockProvider, Result, forward};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_quorum::Quorum;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// A store that applies the faults for `inspect` to `list` too, which has no [`Verb`].
#[derive(Debug)]
struct Node(Arc<dyn LockProvider>);

impl LockProvider for Node {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }

    fn as_list(&self) -> Option<&dyn List> {
        Some(self)
    }

    forward!(|this| this.0 => Inspect);
}

#[async_trait]
impl List for Node {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        self.0.as_inspect().unwrap().inspect(&LockKey::new("any")?).await?;
        self.0.as_list().unwrap().list(prefix, page).await
    }
}

fn quorum() -> (Quorum, [Faults; 3]) {
    let faults = [(); 3].map(|()| Faults::new());
    let nodes = faults.iter().map(|faults| Node(Arc::new(faults.around(MemoryProvider::new()))));
    (Quorum::new(nodes).unwrap(), faults)
}

/// Two nodes are distant. The third is distant too, down or silent.
///
/// Covers I1, I2.
#[tokio::test(start_paused = true)]
async fn only_the_request_timeout_limits_a_listing_or_an_inspection() {
    let distant = || Fault::DelayAnswer(3 * SECOND);
    for odd_node in 0..3 {
        for fault in [distant(), Fault::unavailable(), Fault::DelayAnswer(600 * SECOND)] {
            let (quorum, faults) = quorum();
            let builder = LockClient::builder(quorum).ttl(600 * SECOND);
            let locks = builder.request_timeout(20 * SECOND).build().unwrap();
            let _writer = locks.lock("a").acquire().await.unwrap();
            let _reader = locks.lock("b").shared().acquire().await.unwrap();
            sleep(SECOND).await;
            for (number, node) in faults.iter().enumerate() {
                node.always(
                    Verb::Inspect,
                    if number == odd_node { fault.clone() } else { distant() },
                );
            }

            let mut listing = locks.list("");
            let mut listed = 0;
            while let Some(page) = listing.next_page().await.unwrap() {
                listed += page.len();
            }
            assert_eq!(listed, 2, "node {odd_node}: {fault:?}");
            for key in ["a", "b"] {
                assert_eq!(locks.inspect(key).await.unwrap().live(), 1);
            }
        }
    }
}

/// Covers I2.
#[tokio::test(start_paused = true)]
async fn listing_skips_a_silent_node_within_the_default_timeout() {
    for distance in [0, 150, 300].map(Duration::from_millis) {
        let (quorum, faults) = quorum();
        let locks = LockClient::new(quorum);
        let _guard = locks.lock("k").acquire().await.unwrap();
        for (node, delay) in faults.iter().zip([600 * SECOND, distance, distance]) {
            node.always(Verb::Inspect, Fault::DelayAnswer(delay));
        }

        let mut listing = locks.list("");
        let mut listed = 0;
        while let Some(page) = listing.next_page().await.unwrap() {
            listed += page.len();
        }
        assert_eq!(listed, 1, "{distance:?}");
    }
}
