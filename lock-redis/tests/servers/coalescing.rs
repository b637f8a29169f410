//! Acquiring and releasing many locks in one script call.

use std::time::Duration;

use lock_core::backend::BatchOperation::{Acquire, Release};
use lock_core::backend::{BatchOperation, BatchResponse, Claim, MAX_BATCH, Mode};
use lock_core::{LockClient, LockProvider as _};
use lock_harness::redis::{Cluster, Server};
use lock_redis::{RedisOptions, RedisProvider, RedlockConfig};
use lock_testkit::internals::batches::held;
use tokio::task::JoinSet;

use crate::support::{Connect as _, config_of, soon, without_info_fields};

const TTL: Duration = Duration::from_secs(600);

fn acquire(key: &str) -> BatchOperation {
    Acquire(Claim::mint(key, TTL).unwrap())
}

async fn release(provider: &RedisProvider, key: &str) -> BatchOperation {
    Release(held(provider, key, Mode::Exclusive).await)
}

/// Sends a batch and names the result of each operation.
async fn apply(provider: &RedisProvider, batch: &[BatchOperation]) -> Vec<&'static str> {
    let responses = soon(provider.as_batch().unwrap().apply_batch(batch)).await.unwrap();
    let name = |response| match response {
        Some(BatchResponse::Granted(_)) => "granted",
        Some(BatchResponse::Held(_)) => "held",
        Some(BatchResponse::Released) => "released",
        None => "skipped",
    };
    responses.into_iter().map(name).collect()
}

fn sibling(key: &str, name: &str) -> String {
    format!("{key}\u{1f}{name}{{{key}}}")
}

/// Covers T4.
#[tokio::test]
async fn full_batch_reads_and_deletes_once() {
    let server = Server::start();
    let provider = server.provider().await;
    let mut batch = Vec::new();
    for number in 0..MAX_BATCH / 2 {
        batch.push(acquire(&format!("new{number}")));
        batch.push(release(&provider, &format!("old{number}")).await);
    }
    apply(&provider, &[acquire("loads the script")]).await;
    server.command("CONFIG RESETSTAT");
    assert_eq!(apply(&provider, &batch).await, ["granted", "released"].repeat(MAX_BATCH / 2));
    let calls = ["evalsha", "mget", "exists", "time", "del", "set"].map(|name| server.calls(name));
    assert_eq!(calls, [1, 1, 1, 1, 1, MAX_BATCH as u64]);
}

/// Covers T4.
#[tokio::test]
async fn concurrent_tasks_share_commands() {
    let server = Server::start();
    let locks = LockClient::builder(server.provider().await).request_timeout(TTL).build().unwrap();
    let task = |number| {
        let lock = locks.lock(format!("k{number}"));
        async move {
            for _ in 0..10 {
                lock.clone().acquire().await.unwrap().release().await.unwrap();
            }
        }
    };
    soon((0..64).map(task).collect::<JoinSet<_>>().join_all()).await;
    let commands = server.calls("evalsha");
    assert!(commands < 2 * 640 / 4, "640 cycles took {commands} commands");
}

/// Covers T4, F1.
#[tokio::test]
async fn batched_grant_is_stored_like_a_single_one() {
    let server = Server::start();
    let config = server.config().fencing_ttl(Duration::from_secs(6_000));
    let provider = RedisProvider::connect(config).await.unwrap();
    let claim = Claim::mint("k", TTL).unwrap().with_metadata("host-3".try_into().unwrap());
    let batch = [Acquire(Claim::mint("other", TTL / 10).unwrap()), Acquire(claim.clone())];
    let responses = provider.as_batch().unwrap().apply_batch(&batch).await.unwrap();
    let Some(BatchResponse::Granted(grant)) = responses[1] else { panic!("{responses:?}") };

    let get = |key: &str| server.send(&["GET", key]).lines().nth(1).unwrap().to_owned();
    assert_eq!(get("k"), format!("{}\u{1f}host-3", claim.owner_token().expose()));
    assert_eq!(get(&sibling("k", "fence")), grant.fencing.unwrap().as_u64().to_string());
    for (key, ttl) in [("k".to_owned(), 600), (sibling("k", "fence"), 6_600)] {
        let left: u64 = server.send(&["TTL", &key]).trim()[1..].parse().unwrap();
        assert!((ttl - 120..=ttl).contains(&left), "{key:?} expires in {left} s");
    }
}

/// Covers T4, F1, X1.
#[tokio::test]
async fn unusual_keys_are_skipped_and_left_unchanged() {
    let server = Server::start();
    let provider = server.provider().await;
    for key in ["held", "contested", "fenceless"] {
        held(&provider, key, Mode::Exclusive).await;
    }
    held(&provider, "read", Mode::Shared).await;
    let marked = release(&provider, "awaited").await;
    server.send(&["SET", "foreign", "another library's token"]);
    server.send(&["HSET", "hash", "a", "b"]);
    server.send(&["HSET", &sibling("fence type", "fence"), "a", "b"]);
    server.send(&["ZADD", &sibling("queued", "queue"), "1", "waiter"]);
    server.send(&["DEL", &sibling("fenceless", "fence")]);
    let fences = [
        ("foreign", "7"),
        ("garbled", "1e3"),
        ("ahead", "9000000000000000"),
        ("marked", "7*"),
        ("awaited", "7*"),
        ("contested", "7*9000000000000"),
    ];
    for (key, fence) in fences {
        server.send(&["SET", &sibling(key, "fence"), fence]);
    }
    let keys = "foreign,hash,fence type,queued,garbled,ahead,marked,contested,fenceless,read";
    let mut batch: Vec<_> = keys.split(',').map(acquire).collect();
    batch.extend([marked, Acquire(Claim::mint("reader", TTL).unwrap().with_mode(Mode::Shared))]);

    let changes = || server.field("INFO persistence", "rdb_changes_since_last_save").unwrap();
    let before = changes();
    let mut expected = vec!["skipped"; batch.len()];
    assert_eq!(apply(&provider, &batch).await, expected);
    assert_eq!(changes(), before);

    batch.extend([acquire("free"), acquire("held")]);
    expected.extend(["granted", "held"]);
    assert_eq!(apply(&provider, &batch).await, expected);
}

/// Covers T4, R-26.
#[tokio::test]
async fn batch_releases_but_does_not_grant_when_out_of_memory() {
    let server = Server::start();
    let provider = server.provider().await;
    let batch = [release(&provider, "a").await, acquire("b"), release(&provider, "c").await];
    server.command("CONFIG SET maxmemory 1");
    assert_eq!(apply(&provider, &batch).await, ["released", "skipped", "released"]);
    assert_eq!(server.command("EXISTS a b c").trim(), ":0");
}

/// Covers T4, R-9.
#[tokio::test]
async fn grants_that_need_replicas_are_not_batched() {
    let server = Server::start();
    let config = server.config().replicas(1, Duration::from_millis(50));
    assert!(RedisProvider::connect(config).await.unwrap().as_batch().is_none());
}

/// It could be a proxy that runs each script on the shard of its first key.
///
/// Covers T4, E1.
#[tokio::test]
async fn unchecked_server_gets_no_batches() {
    let server = Server::start();
    let config = server.config().server_checks(false);
    assert!(RedisProvider::connect(config).await.unwrap().as_batch().is_none());
}

/// Covers T4.
#[tokio::test]
async fn batch_with_a_release_bypasses_an_exhausted_pool() {
    let server = Server::start();
    let mut config = deadpool_redis::Config::from_url(server.url());
    config.pool = Some(deadpool_redis::PoolConfig::new(1));
    let pool = config.create_pool(Some(deadpool_redis::Runtime::Tokio1)).unwrap();
    let provider = RedisProvider::with_pool(pool.clone(), RedisOptions::new()).await.unwrap();
    let batch = [acquire("a"), release(&provider, "b").await];
    let _taken = pool.get().await.unwrap();
    assert_eq!(apply(&provider, &batch).await, ["granted", "released"]);
}

/// Covers T4, B-L33.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_applies_a_batch_unless_its_slot_is_migrating() {
    let cluster = Cluster::start(15_000);
    let provider = cluster.provider().await;
    let batch = [acquire("{t}a"), release(&provider, "{t}b").await];
    assert_eq!(apply(&provider, &batch).await, ["granted", "released"]);

    let batch = [acquire("{t}c"), release(&provider, "{t}d").await];
    let from = cluster.home("{t}");
    let slot = cluster.slot("{t}");
    let to = (from + 1) % 3;
    cluster.servers[to].ok(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &cluster.id(from)]);
    cluster.servers[from].ok(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &cluster.id(to)]);
    assert_eq!(apply(&provider, &batch).await, ["skipped"; 2]);
}

/// Envoy reports the same, and runs each script on the shard of its first key.
///
/// Covers T4, E1.
#[tokio::test]
async fn server_that_reports_a_cluster_gets_no_batches_outside_one() {
    let node = Cluster::single_node();
    assert!(node.provider().await.as_batch().is_none());

    let pool = deadpool_redis::Config::from_url(node.url()).create_pool(None).unwrap();
    let pooled = RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap();
    assert!(pooled.as_batch().is_none());

    // The cluster would accept this batch, because its keys are in one slot.
    let quorum = RedlockConfig::new([node.config()]).connect().await.unwrap();
    let batch = [acquire("{t}a"), acquire("{t}b")];
    let responses = soon(quorum.as_batch().unwrap().apply_batch(&batch)).await.unwrap();
    assert_eq!(responses, [None, None]);
}

/// A single-node cluster that does not say so stands in for a sharded service behind one address.
///
/// Covers T4, B-L33.
#[tokio::test]
async fn cross_slot_error_skips_the_batch_and_splits_the_group() {
    let node = Cluster::single_node();
    let service = without_info_fields(&node, &["cluster_enabled"]);
    let provider = RedisProvider::connect(config_of(&service)).await.unwrap();
    let batch = [acquire("a"), release(&provider, "b").await];
    assert_eq!(apply(&provider, &batch).await, ["skipped"; 2]);
    let [one, other] = batch.map(|one| provider.as_batch().unwrap().group(one.claim().key()));
    assert_ne!(one, other);
}
