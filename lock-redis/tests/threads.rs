//! The threads of a process whose server has stopped. No other test may share this process.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use lock_core::LockClient;
use lock_core::backend::ProviderUrl;
use lock_harness::redis::Server;
use lock_redis::{RedisConfig, RedisProvider};
use tokio::task::JoinSet;

/// Acquires 10,000 locks, stops their server, and returns the most threads until all are lost.
async fn most_threads(stop: impl FnOnce(&mut Server)) -> usize {
    let mut server = Server::start();
    let config = RedisConfig::from_url(&ProviderUrl::parse(&server.url()).unwrap()).unwrap();
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());

    let mut guards = Vec::new();
    for round in 0..100 {
        let acquire = |number| locks.lock(format!("{round}/{number}")).acquire();
        let acquired = (0..100).map(acquire).collect::<JoinSet<_>>().join_all().await;
        guards.extend(acquired.into_iter().map(Result::unwrap));
    }
    stop(&mut server);

    let mut most = 0;
    while guards.iter().any(|guard| guard.is_held()) {
        most = most.max(std::fs::read_dir("/proc/self/task").unwrap().count());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    most
}

#[tokio::test]
async fn locks_on_a_dead_or_frozen_server_need_few_threads() {
    let (dead, frozen) =
        tokio::join!(most_threads(Server::kill), most_threads(|server| server.freeze()));
    assert!(dead.max(frozen) <= 16, "{dead} and {frozen} threads");
}
