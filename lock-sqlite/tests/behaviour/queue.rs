//! The option `queue`. The conformance suite tests the queue itself.

use std::time::Duration;

use lock_core::registry::ProviderRegistry;
use lock_core::{Capability, LockClient};
use tokio::time::{sleep, timeout};

const LONG: Duration = Duration::from_secs(120);

/// Covers M3.
#[tokio::test]
async fn a_reader_cannot_pass_a_queued_writer() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}/locks.db", directory.path().display());
    let registry = ProviderRegistry::new().register(lock_sqlite::factory()).unwrap();
    let connect = async |options: &str| {
        let provider = registry.provider(&format!("{url}{options}")).await.unwrap();
        LockClient::builder(provider).request_timeout(LONG).build().unwrap()
    };
    for options in ["?queue=off", "?queue=off&connect=lazy"] {
        assert!(!connect(options).await.capabilities().has(Capability::Queue), "{options}");
    }
    let eager = connect("").await;
    let lazy = connect("?connect=lazy").await;
    assert_eq!(eager.capabilities(), lazy.capabilities());

    let reader = eager.lock("k").shared().ttl(LONG).acquire().await.unwrap();
    let writer = tokio::spawn(lazy.lock("k").ttl(LONG).wait_at_most(LONG).acquire());
    let is_queued = async {
        while eager.inspect("k").await.ok().and_then(|key| key.waiting()) != Some(1) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LONG, is_queued).await.unwrap();
    let late = eager.lock("k").shared().try_acquire().await.unwrap_err();
    assert!(late.is_held_by_another(), "{late}");

    let token = reader.fencing_token();
    reader.release().await.unwrap();
    assert!(writer.await.unwrap().unwrap().fencing_token() > token);
}
