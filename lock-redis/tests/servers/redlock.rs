//! Quorums of real servers, some of which are frozen, dead, wiped or listed twice.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use lock_core::LockClient;
use lock_core::backend::ProviderUrl;
use lock_core::registry::ProviderRegistry;
use lock_harness::redis::Server;
use lock_redis::RedlockConfig;

use crate::support::contest::Contest;
use crate::support::{Connect as _, until};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than a healthy server needs on a loaded machine, but shorter than the test timeouts.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn servers<const N: usize>() -> [Server; N] {
    std::array::from_fn(|_| Server::start())
}

fn config(servers: &[Server]) -> RedlockConfig {
    RedlockConfig::new(servers.iter().map(Server::config)).node_timeout(NODE_TIMEOUT)
}

async fn client(servers: &[Server]) -> LockClient {
    LockClient::new(config(servers).connect().await.unwrap())
}

fn holds(server: &Server, key: &str) -> bool {
    server.send(&["EXISTS", key]).starts_with(":1")
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_minority_is_never_waited_for() {
    let servers = servers::<5>();
    let quorum = config(&servers).node_timeout(TIMEOUT).connect().await.unwrap();
    let locks = LockClient::builder(quorum).request_timeout(TIMEOUT * 2).build().unwrap();
    servers[1].freeze();
    servers[3].freeze();
    let began = Instant::now();
    for _ in 0..20 {
        let guard = locks.lock("k").acquire().await.unwrap();
        guard.renew_to(ms(10_000)).await.unwrap();
        guard.release().await.unwrap();
    }
    assert!(began.elapsed() < TIMEOUT, "the client waited for a frozen server");
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_minority_does_not_delay_connecting() {
    let servers = servers::<5>();
    drop(client(&servers).await); // the first connection needs all nodes
    servers[1].freeze();
    servers[3].freeze();
    let began = Instant::now();
    let locks = client(&servers).await;
    assert!(began.elapsed() < TIMEOUT / 2, "{:?}", began.elapsed()); // `TIMEOUT` is allowed
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
    // A node that responds but fails the checks is reported even if a majority is healthy.
    servers[3].thaw();
    servers[4].command("CONFIG SET maxmemory-policy volatile-ttl");
    let error = config(&servers).connect().await.unwrap_err();
    assert!(error.is_misconfigured(), "{error}");
    assert!(began.elapsed() < TIMEOUT, "{:?}", began.elapsed());
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_quorum_waits_for_a_node_that_is_slow_to_connect() {
    let servers = servers::<3>();
    servers[2].freeze();
    let connecting = tokio::spawn(config(&servers).node_timeout(ms(50)).connect());
    // After the node timeout, the client finds that the other nodes are unmarked.
    until(|| servers[0].calls("eval") + servers[0].calls("evalsha") > 0).await;
    assert!(!connecting.is_finished());
    servers[2].thaw();
    connecting.await.unwrap().unwrap();
    assert!(servers.iter().all(has_mark));
}

/// Covers Q1, B-Q2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_grant_from_a_frozen_node_is_undone() {
    let servers = servers::<3>();
    let locks = client(&servers).await;
    servers[2].freeze();
    locks.lock("k").ttl(ms(50_000)).acquire().await.unwrap().release().await.unwrap();
    servers[2].thaw();
    until(|| received_both_requests(&servers[2])).await;
    until(|| !holds(&servers[2], "k")).await;
    drop(locks.lock("k").no_wait().acquire().await.unwrap());
}

fn has_mark(server: &Server) -> bool {
    server.command("KEYS *settled").contains("settled")
}

/// Returns whether both requests of an acquire-release cycle have arrived.
fn received_both_requests(server: &Server) -> bool {
    server.calls("evalsha") >= 2
}

/// Covers Q1, B-Q4, R-37.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_majority_is_unavailable_in_bounded_time() {
    let servers = servers::<5>();
    let config = config(&servers).node_timeout(ms(300)).connect().await.unwrap();
    let locks = LockClient::builder(config).unavailable_after(ms(1)).build().unwrap();
    servers[..3].iter().for_each(Server::freeze);
    for _ in 0..3 {
        let began = Instant::now();
        let error = locks.lock("k").acquire().await.unwrap_err();
        assert!(error.is_unavailable(), "{error}");
        assert!(error.to_string().contains("need 3 of 5 nodes"), "{error}");
        assert!(began.elapsed() < ms(5_000), "{:?}", began.elapsed());
    }
    servers[..3].iter().for_each(Server::thaw);
    let recovered = async { while locks.lock("k").acquire().await.is_err() {} };
    tokio::time::timeout(TIMEOUT, recovered).await.expect("the client did not recover");
}

/// Covers Q1, R-37.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_minority_does_not_affect_locks() {
    let mut servers = servers::<3>();
    drop(client(&servers).await); // the first connection needs all nodes
    servers[0].kill();
    let locks = client(&servers).await;
    let guard = locks.lock("k").ttl(ms(20_000)).acquire().await.unwrap();
    let token = guard.fencing_token();
    servers[0].start_again(); // it has lost its data, so it is excluded
    guard.renew_to(ms(20_000)).await.unwrap();
    assert!(guard.is_held() && guard.fencing_token() == token);
    guard.release().await.unwrap();
    servers[1].kill();
    let error = locks.lock("k").no_wait().acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
}

/// The node grants nothing for the `settle` period.
///
/// Covers E1, Q1, R-5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_lost_data_is_excluded_until_it_settles() {
    let mut servers = servers::<3>();
    let connect = || config(&servers).settle(Some(ms(10_000))).connect();
    let locks = LockClient::new(connect().await.unwrap());
    let too_long = locks.lock("k").ttl(ms(10_001)).acquire().await.unwrap_err();
    assert!(too_long.is_invalid(), "{too_long}");
    // The snapshot contains the mark but not the lease granted afterwards.
    servers.iter().for_each(|server| drop(server.command("SAVE")));
    let first = locks.lock("k").ttl(ms(10_000)).no_renewal().acquire().await.unwrap();
    let token = first.fencing_token();
    servers[0].start_again();
    assert!(has_mark(&servers[0]));
    // The restarted node and one that never received the lease would form a majority.
    servers[1].command("DEL k");
    let other =
        LockClient::builder(config(&servers).settle(Some(ms(10_000))).connect().await.unwrap())
            .ttl(ms(2_000))
            .build()
            .unwrap();
    let error = other.lock("k").no_wait().acquire().await.unwrap_err();
    assert!(error.is_contended(), "{error}");
    let next = other.lock("k").wait_at_most(TIMEOUT).acquire().await.unwrap();
    assert!(!first.is_held(), "two holders");
    assert!(next.fencing_token() > token);
    servers[2].kill();
    drop(next);
    // The settled node is now needed for a majority.
    let last = other.lock("k").wait_at_most(TIMEOUT).acquire().await.unwrap();
    assert!(last.is_held());
}

/// Covers T1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settle_time_below_the_default_ttl_is_rejected() {
    let servers = servers::<3>();
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port)).join(",");
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    let url = |settle| format!("redlock://{hosts}/?connect_timeout=30s&settle={settle}");
    let error = registry.connect(&url("2s")).await.unwrap_err();
    assert!(error.is_invalid(), "{error:?}");
    assert!(error.to_string().contains("supports 1ms to 2s"), "{error}");
    registry.connect(&url("30s")).await.unwrap();
}

/// Covers Q1, R-36.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_listed_twice_is_rejected() {
    let servers = servers::<2>();
    let url = |ports: [u16; 3]| {
        let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        ProviderUrl::parse(&format!("redlock://{hosts}/?prefix=app:")).unwrap()
    };
    let [one, two] = [servers[0].port, servers[1].port];
    let twice = RedlockConfig::from_url(&url([one, two, one])).unwrap();
    let error = twice.connect().await.unwrap_err();
    assert!(error.is_misconfigured(), "{error}");
    assert!(error.to_string().contains("this is the same server as node "), "{error}");
}

/// Covers Q1, R-36.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_is_rejected() {
    let servers = servers::<3>();
    servers[2].command(&format!("REPLICAOF 127.0.0.1 {}", servers[0].port));
    let error = config(&servers).connect().await.unwrap_err();
    assert!(error.is_misconfigured(), "{error}");
    assert!(error.to_string().contains("connect to its master"), "{error}");
}

/// Covers U1, Q1, B-Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minority_grants_are_undone() {
    let servers = servers::<5>();
    let locks = client(&servers).await;
    for server in &servers[..3] {
        server.send(&["SET", "k", "somebody", "PX", "60000"]);
    }
    let error = locks.lock("k").ttl(ms(60_000)).no_wait().acquire().await.unwrap_err();
    assert!(error.is_contended(), "{error}");
    until(|| !holds(&servers[3], "k") && !holds(&servers[4], "k")).await;
    assert!(servers[..3].iter().all(|server| holds(server, "k")));
}

/// Covers E1, F1, Q1, B-Q3, R-38.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_split_the_votes_are_all_served() {
    let servers = servers::<5>();
    let inside = Arc::new(AtomicU64::new(0));
    let last = Arc::new(AtomicU64::new(0));
    let mut workers = Vec::new();
    for _ in 0..6 {
        let locks = client(&servers).await;
        let inside = Arc::clone(&inside);
        let last = Arc::clone(&last);
        workers.push(tokio::spawn(async move {
            for _ in 0..10 {
                let guard = locks.lock("k").wait_at_most(TIMEOUT).acquire().await.unwrap();
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                let token = guard.fencing_token().unwrap().as_u64();
                assert!(last.swap(token, Ordering::SeqCst) < token, "a fencing token decreased");
                tokio::time::sleep(ms(1)).await;
                inside.fetch_sub(1, Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        }));
    }
    for worker in workers {
        tokio::time::timeout(TIMEOUT, worker).await.expect("a worker starved").unwrap();
    }
}

/// Covers Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_and_release_take_one_round_trip_each() {
    let servers = servers::<5>();
    let locks = client(&servers).await;
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
    let before: Vec<_> = servers.iter().map(|server| server.calls("evalsha")).collect();
    for _ in 0..100 {
        locks.lock("k").acquire().await.unwrap().release().await.unwrap();
    }
    let total = || {
        let sent = servers.iter().zip(&before).map(|(server, n)| server.calls("evalsha") - n);
        sent.sum::<u64>()
    };
    until(|| total() >= 1_000).await;
    // One acquisition and one release per node, plus a token raise whenever the machine stalled.
    assert!(total() <= 1_050, "{} commands for 100 cycles on 5 nodes", total());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_saves_its_data_keeps_its_mark() {
    let servers = servers::<3>();
    let locks = client(&servers).await;
    let mark = || servers[0].send(&["GET", "\u{1f}settled"]).lines().nth(1).unwrap().to_owned();
    let first = mark();
    assert!(first.ends_with(" 0 0"), "{first:?}");
    for _ in 0..2 {
        // The last save time is recorded in the mark once it is two seconds old.
        let known = mark();
        let deadline = Instant::now() + TIMEOUT;
        while mark() == known {
            assert!(Instant::now() < deadline, "the save was never recorded");
            locks.lock("k").acquire().await.unwrap().release().await.unwrap();
        }
        servers.iter().for_each(|server| drop(server.command("SAVE")));
        locks.lock("k").no_wait().acquire().await.unwrap().release().await.unwrap();
    }
    let process = |mark: &str| mark.split(' ').next().unwrap().to_owned();
    assert_eq!(process(&mark()), process(&first));
}

/// Covers F1, R-14.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contenders_continue_while_connections_are_killed() {
    let servers = servers::<3>();
    let mut contest = Contest::new(TIMEOUT);
    for _ in 0..3 {
        let quorum = config(&servers).connect().await.unwrap();
        contest.enter(LockClient::builder(quorum).unavailable_after(TIMEOUT).build().unwrap());
    }
    contest.until_all_held(1).await;
    contest.cut_off(&servers, 20).await;
    contest.end().await;
}

/// The future is dropped after one poll, then after two, and so on.
///
/// Covers G5.
#[tokio::test]
async fn cancelled_connect_leaves_a_new_quorum_usable() {
    let servers = servers::<3>();
    let mut polls = 0;
    let mut completed = false;
    while !completed {
        polls += 1;
        // A new prefix makes this a new quorum.
        let prefix = format!("app{polls}:");
        let nodes = || servers.iter().map(|server| server.config().prefix(&*prefix));
        let connect = || RedlockConfig::new(nodes()).node_timeout(NODE_TIMEOUT).connect();
        completed = polled(polls, connect()).await;
        let locks = LockClient::new(connect().await.unwrap());
        locks.lock("k").wait_at_most(TIMEOUT).acquire().await.unwrap().release().await.unwrap();
    }
    assert!(polls > 3, "too few polls to cancel while connecting and marking");
}

/// Polls a future up to `times` times, once per wake-up, then drops it. Returns whether it
/// completed.
async fn polled(times: usize, future: impl Future) -> bool {
    let mut future = pin!(future);
    let mut left = times;
    let polled = poll_fn(|context| {
        left -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(true),
            Poll::Pending if left == 0 => Poll::Ready(false),
            Poll::Pending => Poll::Pending,
        }
    });
    polled.await
}
