//! Slot migration and master failover in Redis Cluster while locks are held.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim};
use lock_core::loss::Loss;
use lock_core::registry::ProviderRegistry;
use lock_core::{Backoff, LockClient, LockKey, LockProvider, OwnerToken};
use lock_harness::redis::{Cluster, PASSWORD, Server};
use lock_harness::{Tls, ca, wait_until};
use lock_redis::{RedisConfig, RedisProvider};

use crate::support::contest::Contest;
use crate::support::{Connect as _, released, until};

/// Longer than any failover takes on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(20);
/// How long a master may be unresponsive before it is considered failed, in milliseconds.
const NODE_TIMEOUT: u32 = 1_500;

async fn soon<T>(event: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, event).await.expect("timed out")
}

/// Connects a client that waits out a failover.
async fn client(cluster: &Cluster) -> LockClient {
    let provider = RedisProvider::connect(cluster.config()).await.unwrap();
    LockClient::builder(provider).unavailable_after(TIMEOUT).build().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn url_of_seed_nodes_connects_and_keys_are_distributed() {
    let cluster = Cluster::start(NODE_TIMEOUT);
    let registry = ProviderRegistry::new().register(lock_redis::factory()).unwrap();
    let locks = registry.connect(&cluster.url()).await.unwrap();
    let mut homes = [0; 3];
    for number in 0..30 {
        let key = format!("k{number}");
        let guard = locks.lock(&key).acquire().await.unwrap();
        homes[cluster.home(&key)] += 1;
        assert_eq!(cluster.servers[cluster.home(&key)].send(&["EXISTS", &key]), ":1\r\n");
        guard.release().await.unwrap();
    }
    assert!(homes.iter().all(|count| *count > 0), "{homes:?}");
    let database = format!("{}/3", cluster.url());
    let error = registry.connect(&database).await.unwrap_err();
    assert!(error.to_string().contains("database 0"), "{error}");
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_connects_over_tls_by_host_name() {
    let cluster = Cluster::tls(Tls::ANY);
    let nodes = || cluster.servers.iter().map(|server| ("localhost", server.port));
    let config = RedisConfig::cluster(nodes()).over_tls().connect_timeout(TIMEOUT);
    assert!(
        RedisProvider::connect(config.clone()).await.is_err(),
        "the private CA should not be trusted"
    );
    let locks = LockClient::new(RedisProvider::connect(config.ca(ca())).await.unwrap());
    for number in 0..10 {
        let guard = locks.lock(format!("k{number}")).acquire().await.unwrap();
        guard.release().await.unwrap();
    }
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_migrate_with_their_slot() {
    let cluster = Cluster::start(NODE_TIMEOUT);
    let from = cluster.home("app:k");
    let slot = cluster.slot("app:k");
    let to = (from + 1) % 3;
    let [source, target] = [from, to].map(|number| &cluster.servers[number]);
    // This user has only the permissions that are documented as required.
    let config = || cluster.config().user("locks").password(PASSWORD).prefix("app:");
    let connect = async || LockClient::new(RedisProvider::connect(config()).await.unwrap());
    let locks = connect().await;
    let other = connect().await;
    let acquire = locks.lock("k").ttl(TTL).renew_every(Duration::from_millis(10));
    let guard = acquire.acquire().await.unwrap();
    let waiter = tokio::spawn(async move { other.lock("k").wait_forever().acquire().await });
    wait_until(|| source.send(&["EXISTS", "app:k\u{1f}queue{app:k}"]) == ":1\r\n");
    target.ok(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &cluster.id(from)]);
    source.ok(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &cluster.id(to)]);
    let port = target.port.to_string();
    // Keys migrate one at a time, so each node has only some of them for a while.
    let keys = source.send(&["CLUSTER", "GETKEYSINSLOT", &slot, "100"]);
    for key in keys.lines().filter(|line| line.starts_with("app:k")) {
        source.ok(&["MIGRATE", "127.0.0.1", &port, key, "0", "5000"]);
        // A renewal may succeed or be unavailable, but must never report a loss.
        let renewed = guard.renew_to(TTL).await;
        assert!(renewed.is_ok() || renewed.is_err_and(|error| error.is_unavailable()));
    }
    for server in [target, source] {
        server.ok(&["CLUSTER", "SETSLOT", &slot, "NODE", &cluster.id(to)]);
    }
    guard.renew_to(TTL).await.unwrap();
    assert!(guard.is_held());
    assert_eq!(target.send(&["EXISTS", "app:k"]), ":1\r\n");
    let token = guard.fencing_token();
    released(guard).await;
    let next = soon(waiter).await.unwrap().unwrap();
    assert!(next.fencing_token() > token);
    released(next).await;
}

/// When a channel moves, the server sends an unsolicited message, which the driver mistakes for the
/// next reply.
///
/// Covers E1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_stay_matched_to_requests_when_channels_move() {
    let cluster = Cluster::start(60_000);
    for server in &cluster.servers {
        server.ok(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]);
    }
    let home = &cluster.servers[cluster.home("{t}")];
    let slot = cluster.slot("{t}");
    let holder = client(&cluster).await;
    let provider = RedisProvider::connect(cluster.config()).await.unwrap();
    let claim = |key: &str| {
        let ttl = lock_core::backend::Ttl::new(TIMEOUT * 4).unwrap();
        Claim::new(LockKey::new(key).unwrap(), OwnerToken::mint().unwrap(), ttl)
    };
    let mut held = Vec::new();
    for number in 0..3 {
        let acquire = holder.lock(format!("{{t}}held{number}")).ttl(TIMEOUT * 4);
        held.push(acquire.acquire().await.unwrap());
    }
    let locks = LockClient::new(provider.clone());
    let waiters: Vec<_> = (0..3)
        .map(|number| {
            let lock = locks.lock(format!("{{t}}held{number}"));
            tokio::spawn(async move { lock.wait_forever().acquire().await })
        })
        .collect();
    let traffic: Vec<_> = (0..20)
        .map(|task| {
            let provider = provider.clone();
            tokio::spawn(async move {
                for turn in 0.. {
                    let is_held = turn % 2 == 0;
                    let key = if is_held {
                        "{t}held0".to_owned()
                    } else {
                        format!("{{t}}free{task}/{turn}")
                    };
                    let result = provider.lock(claim(&key)).try_acquire().await;
                    match result {
                        Ok(Attempt::Granted(_)) if is_held => return "a held key was granted",
                        Ok(Attempt::Held { .. }) if !is_held => return "a free key was denied",
                        Err(error) if !error.is_unavailable() => return "unexpected error kind",
                        _ => {}
                    }
                }
                unreachable!()
            })
        })
        .collect();
    let listens = || home.command("PUBSUB SHARDCHANNELS").contains("{t}held");
    for _ in 0..20 {
        wait_until(listens);
        home.ok(&["CLUSTER", "DELSLOTS", &slot]);
        home.ok(&["CLUSTER", "ADDSLOTS", &slot]);
        home.command("CLIENT KILL TYPE pubsub");
    }
    for task in traffic {
        task.abort();
        if let Ok(wrong) = task.await {
            panic!("{wrong}");
        }
    }
    waiters.iter().for_each(tokio::task::JoinHandle::abort);
    for guard in held {
        released(guard).await;
    }
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_wake_waiters_and_unused_channels_close() {
    let cluster = Cluster::start(60_000);
    let provider = RedisProvider::connect(cluster.config()).await.unwrap();
    let other = RedisProvider::connect(cluster.config()).await.unwrap();
    // Only a notification wakes these waiters in time, so their first attempt must not time out.
    let slow_poller = LockClient::builder(other).request_timeout(TIMEOUT);
    let slow_poller = slow_poller.retry(Backoff::fixed(TIMEOUT * 2)).build().unwrap();
    let locks = LockClient::new(provider);
    let channels = || {
        let count = |server: &Server| {
            server
                .command("PUBSUB SHARDCHANNELS")
                .lines()
                .filter(|line| line.starts_with('k'))
                .count()
        };
        cluster.servers.iter().map(count).sum::<usize>()
    };
    let mut peak = 0;
    for number in 0..130 {
        let key = format!("k{number}");
        let guard = locks.lock(&key).ttl(TIMEOUT * 2).acquire().await.unwrap();
        let home = &cluster.servers[cluster.home(&key)];
        let queue = format!("{key}\u{1f}queue{{{key}}}");
        let waiter = tokio::spawn(slow_poller.lock(&key).ttl(TIMEOUT * 2).wait_forever().acquire());
        until(|| home.send(&["EXISTS", &queue]) == ":1\r\n").await;
        released(guard).await;
        released(soon(waiter).await.unwrap().unwrap()).await;
        peak = peak.max(channels());
    }
    assert!((50..=110).contains(&peak), "up to {peak} channels were open");
}

/// The lock is lost with the master, and its holder is notified.
///
/// Covers G2, F1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreplicated_lock_is_lost_in_a_failover() {
    let mut cluster = Cluster::start(NODE_TIMEOUT);
    let home = cluster.home("k");
    let locks = client(&cluster).await;
    let other = client(&cluster).await;
    cluster.servers[home + 3].freeze();
    // Disconnect the replica, or it would find the data in its socket buffer after thawing.
    cluster.servers[home].command("CLIENT KILL TYPE replica");
    let acquire = locks.lock("k").ttl(TIMEOUT).renew_every(Duration::from_millis(100));
    let guard = acquire.acquire().await.unwrap();
    cluster.servers[home].kill();
    cluster.servers[home + 3].thaw();
    let loss = soon(guard.lost()).await;
    assert_matches!(loss, Some(Loss::NotYours));
    let next = soon(other.lock("k").wait_forever().acquire()).await.unwrap();
    assert!(next.fencing_token() > guard.fencing_token());
    drop(guard);
    released(next).await;
}

/// No single request waits long enough to detect that the master is unresponsive.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_master_is_abandoned_despite_short_request_timeouts() {
    let cluster = Cluster::start(NODE_TIMEOUT);
    let provider =
        RedisProvider::connect(cluster.config().connect_timeout(TIMEOUT / 30)).await.unwrap();
    let builder = LockClient::builder(provider).request_timeout(Duration::from_millis(300));
    let locks = builder.unavailable_after(TIMEOUT).build().unwrap();
    released(locks.lock("k").acquire().await.unwrap()).await;
    cluster.servers[cluster.home("k")].freeze();
    released(soon(locks.lock("k").acquire()).await.unwrap()).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_master_is_abandoned_for_its_successor() {
    let cluster = Cluster::start(NODE_TIMEOUT);
    let home = cluster.home("k");
    let locks = client(&cluster).await;
    let acquire = locks.lock("k").ttl(TTL).renew_every(Duration::from_millis(10));
    let guard = acquire.acquire().await.unwrap();
    cluster.servers[home + 3].ok(&["CLUSTER", "FAILOVER"]);
    wait_until(|| cluster.servers[home + 3].command("INFO replication").contains("role:master"));
    guard.renew_to(TTL).await.unwrap();
    let token = guard.fencing_token();
    released(guard).await;
    let next = soon(locks.lock("k").wait_forever().acquire()).await.unwrap();
    assert!(next.fencing_token() > token);
}

/// Covers F1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_increase_and_contenders_continue_across_a_failover() {
    let mut cluster = Cluster::start(NODE_TIMEOUT);
    let mut contest = Contest::new(TIMEOUT);
    for _ in 0..4 {
        contest.enter(client(&cluster).await);
    }
    contest.until_all_held(5).await;
    let home = cluster.home("k");
    cluster.servers[home].kill();
    contest.until_all_held(5).await;
    contest.end().await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contenders_continue_after_a_frozen_master_is_replaced() {
    let cluster = Cluster::start(NODE_TIMEOUT);
    let mut contest = Contest::new(TIMEOUT);
    for _ in 0..3 {
        // Reconnecting waits this long for the frozen node.
        let config = cluster.config().connect_timeout(Duration::from_secs(2));
        let provider = RedisProvider::connect(config).await.unwrap();
        contest.enter(LockClient::builder(provider).unavailable_after(TIMEOUT).build().unwrap());
    }
    contest.until_all_held(3).await;
    cluster.servers[cluster.home("k")].freeze();
    contest.until_all_held(3).await;
    contest.end().await;
}

/// Covers F1, R-14.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contenders_continue_while_connections_are_killed() {
    let cluster = Cluster::start(60_000);
    let mut contest = Contest::new(TIMEOUT);
    for _ in 0..3 {
        contest.enter(client(&cluster).await);
    }
    contest.until_all_held(1).await;
    contest.cut_off(&cluster.servers, 20).await;
    contest.end().await;
}
