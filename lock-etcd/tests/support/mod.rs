//! Connects providers to the clusters of `lock-harness`, and looks at their keys.

#![allow(dead_code, unused_imports, reason = "each test target uses different helpers")]

mod admin;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use admin::Admin;
use lock_core::backend::{Attempt, Claim, Grant, Release, Renewal};
use lock_core::{Lock, LockProvider as _, Result};
use lock_etcd::{EtcdConfig, EtcdProvider};
use lock_harness::etcd::PREFIX;
use lock_harness::{Proxy, allow_for_load, is_soak};
use tokio::time::{Instant, sleep};

/// Long enough for anything on a machine that stalls.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// A TTL that outlasts any test.
pub(crate) const TTL: Duration = Duration::from_hours(1);

/// Returns a prefix that the user `app` may use, and that no other test has.
pub(crate) fn unique_prefix() -> String {
    format!("{PREFIX}{:016x}/", fastrand::u64(..))
}

pub(crate) fn config(ports: &[u16], prefix: &str) -> EtcdConfig {
    let endpoints = ports.iter().map(|port| format!("127.0.0.1:{port}"));
    let config = EtcdConfig::new(endpoints).prefix(prefix).user("app", "s3cret");
    allow_for_load(config, |config| config.connect_timeout(TIMEOUT))
}

pub(crate) async fn provider(ports: &[u16], prefix: &str) -> EtcdProvider {
    connect(config(ports, prefix)).await
}

/// Connects once the cluster is available. In a soak run, the first attempt must succeed.
pub(crate) async fn connect(config: EtcdConfig) -> EtcdProvider {
    let connect = async || EtcdProvider::connect(config.clone()).await;
    if is_soak() { connect().await.unwrap() } else { when_available(connect).await }
}

/// Connects to the first port, however slow it is. The others are behind the returned proxies.
pub(crate) async fn provider_on_first(ports: &[u16]) -> (EtcdProvider, Vec<Proxy>) {
    let others: Vec<_> = ports[1..].iter().map(|port| Proxy::to(*port)).collect();
    others.iter().for_each(|proxy| proxy.refuse(true));
    let ports: Vec<_> = [ports[0]].into_iter().chain(others.iter().map(|one| one.port)).collect();
    let store = provider(&ports, PREFIX).await;
    others.iter().for_each(|proxy| proxy.refuse(false));
    (store, others)
}

pub(crate) fn claim(key: &str) -> Claim {
    Claim::mint(key, TTL).unwrap()
}

/// Waits for the cluster to serve a request, which it does not while it elects a leader or applies
/// a backlog after a stall.
pub(crate) async fn when_available<T>(mut request: impl AsyncFnMut() -> Result<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match request().await {
            Err(error) if error.is_unavailable() && Instant::now() < deadline => {
                sleep(Duration::from_millis(50)).await;
            }
            result => return result.unwrap(),
        }
    }
}

/// Waits until a condition holds.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) async fn attempt(lock: &dyn Lock) -> Attempt {
    when_available(async || lock.try_acquire().await).await
}

/// Acquires a free key, without a client.
pub(crate) async fn grant(store: &EtcdProvider, key: &str) -> (Arc<dyn Lock>, Grant) {
    let lock = store.lock(claim(key));
    match attempt(&*lock).await {
        Attempt::Granted(grant) => (lock, grant),
        other => panic!("`{key}` should be free, but got {other:?}"),
    }
}

pub(crate) async fn renew(lock: &dyn Lock) -> Renewal {
    when_available(async || lock.renew(TTL.try_into()?).await).await
}

/// Releases a lock that must be held.
pub(crate) async fn release(lock: &dyn Lock) {
    let mut requests = 0;
    let request = async || {
        requests += 1;
        lock.release().await
    };
    let response = when_available(request).await;
    // A request that failed may have been applied.
    assert!(response == Release::Released || requests > 1, "{response:?}");
}
