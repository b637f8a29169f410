//! Connects providers to the servers that `lock-harness` starts.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(dead_code, reason = "each test target uses only some of these helpers")]

pub(crate) mod contest;
pub(crate) mod cutting_proxy;
pub(crate) mod foreign;
pub(crate) mod frozen_master;
pub(crate) mod hooks;
pub(crate) mod proxied;

use std::time::Duration;

use lock_core::{FencedValue, FencingToken, LockClient, ValueVersion};
use lock_harness::allow_for_load;
use lock_harness::redis::{Cluster, Sentinels, Server};
use lock_redis::{RedisConfig, RedisProvider};

/// Long enough for a handshake on a machine that runs dozens of tests concurrently.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A deployment that a provider can connect to.
pub(crate) trait Connect {
    fn config(&self) -> RedisConfig;

    async fn provider(&self) -> RedisProvider {
        RedisProvider::connect(self.config()).await.unwrap()
    }

    async fn client(&self) -> LockClient {
        LockClient::new(self.provider().await)
    }
}

impl Connect for Server {
    fn config(&self) -> RedisConfig {
        patient(RedisConfig::tcp("127.0.0.1", self.port))
    }
}

impl Connect for Cluster {
    fn config(&self) -> RedisConfig {
        patient(RedisConfig::cluster(addresses(&self.servers)))
    }
}

impl Connect for Sentinels {
    fn config(&self) -> RedisConfig {
        patient(RedisConfig::sentinel(Self::SERVICE, addresses(&self.sentinels)))
    }
}

fn patient(config: RedisConfig) -> RedisConfig {
    allow_for_load(config, |config| config.connect_timeout(TIMEOUT))
}

pub(crate) fn addresses(servers: &[Server]) -> impl Iterator<Item = (&'static str, u16)> {
    servers.iter().map(|server| ("127.0.0.1", server.port))
}

/// Waits for an event. The timeout is shorter than the leases and polling intervals in notification
/// tests, so that neither can mask a lost notification.
pub(crate) async fn soon<T>(event: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, event).await.expect("timed out")
}

/// Waits until a condition holds, with the same timeout as [`soon`].
pub(crate) async fn until(condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    soon(met).await;
}

/// Releases a lock, retrying while the server is unavailable.
pub(crate) async fn released(guard: lock_core::LockGuard) {
    let mut releasing = guard.release_or_keep().await;
    while let Err(failed) = releasing {
        assert!(!failed.is_lost(), "{failed}");
        releasing = failed.into_guard().unwrap().release_or_keep().await;
    }
}

/// Returns a fenced value with the fencing token 7.
pub(crate) fn value(nonce: u64) -> FencedValue {
    FencedValue::new(ValueVersion::new(FencingToken::new(7).unwrap(), nonce), "secret")
}
