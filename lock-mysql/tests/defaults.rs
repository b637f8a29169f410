//! Fault scenarios with default settings, which take longer than the default TTL of 30 seconds.
//!
//! Run them with `cargo test -p lock-mysql --test defaults -- --nocapture` to see the figures.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stdout, reason = "the scenarios report what they measured")]

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lock_harness::Proxy;
use lock_harness::mysql::Server;
use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::prelude::Queryable as _;
use support::{Connect as _, client};
use tokio::time::sleep;

mod support;
#[path = "support/switchover.rs"]
mod switchover;

/// Long enough for a lock that is not renewed to expire.
const DURATION: Duration = Duration::from_secs(45);

/// Covers E1, R-28.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_never_has_two_holders() {
    let moved = switchover::switch_over(|lock| lock, DURATION).await;
    println!("time from the promotion until each client used the new primary: {moved:.2?}");
}

/// Covers M2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_distant_readers_keep_their_locks() {
    let server = Server::start();
    let distance = Proxy::distant(server.port);
    let mut guards = Vec::new();
    for _ in 0..5 {
        let locks = client(MysqlConfig::new(server.opts_via(&distance))).await;
        guards.push(locks.lock("k").shared().acquire().await.unwrap());
    }
    let began = Instant::now();
    let come_and_go = async |_| {
        let locks = client(server.config()).await;
        let mut holds = 0;
        while began.elapsed() < DURATION {
            let hold = async |_| sleep(Duration::from_millis(20)).await;
            locks.lock("k").shared().run(hold).await.unwrap();
            holds += 1;
        }
        holds
    };
    let holds: u64 = join_all((0..4).map(come_and_go)).await.into_iter().sum();
    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    println!("{lost} of 5 readers lost, with {} nearby holds a second", holds / DURATION.as_secs());
    assert_eq!(lost, 0);
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_idle_connections_cost_no_lock() {
    let server = Server::start();
    let proxy = Proxy::to(server.port);
    let mut guards = Vec::new();
    for (number, config) in support::configs(server.opts_via(&proxy)).into_iter().enumerate() {
        let locks = client(config).await;
        let burst = (0..100).map(|job| locks.lock(format!("{number}/{job}")).run(async |_| ()));
        join_all(burst).await.into_iter().for_each(Result::unwrap);
        guards.push(locks.lock(number.to_string()).acquire().await.unwrap());
    }
    let silent = proxy.accepted();
    proxy.blackhole();
    sleep(DURATION).await;
    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    println!("{lost} of 2 locks lost after {silent} connections went silent");
    assert_eq!(lost, 0);
}

/// Covers G5, R-25.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_row_does_not_exhaust_the_server() {
    let server = Server::start();
    client(server.config()).await.lock("k").run(async |_| ()).await.unwrap();
    let mut operator = server.root().await;
    let mut waiters = tokio::task::JoinSet::new();
    operator.query_drop("BEGIN; DELETE FROM lock_records WHERE name = 'k'").await.unwrap();
    for _ in 0..4 {
        let locks = client(server.config()).await;
        waiters.spawn(async move { while locks.lock("k").acquire().await.is_err() {} });
    }
    let bystander = client(server.config()).await;
    let mut monitor = server.root().await;
    let began = Instant::now();
    let mut peak = 0;
    while began.elapsed() < DURATION {
        bystander.lock("free").run(async |_| ()).await.unwrap();
        let sql = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'app'";
        peak = peak.max(monitor.query_first(sql).await.unwrap().unwrap_or(0));
        sleep(Duration::from_millis(100)).await;
    }
    println!("four blocked clients and one other had at most {peak} sessions");
    assert!(peak <= 5 * 10);
}
