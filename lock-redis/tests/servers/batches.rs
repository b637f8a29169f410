//! Renewing many locks in one script call.

use std::time::Duration;

use lock_core::LockProvider as _;
use lock_core::backend::{Attempt, Claim, MAX_BATCH, Mode, RenewBatch as _, Renewal};
use lock_harness::redis::{Cluster, Server};
use lock_redis::{RedisProvider, RedlockConfig};
use lock_testkit::internals::batches::{confirmed, full_batch, held};

use crate::support::{Connect as _, soon, until};

/// Covers T3, R-26.
#[tokio::test]
async fn batch_is_one_command_and_works_when_out_of_memory() {
    let server = Server::start();
    let provider = server.provider().await;
    let claims = full_batch(&provider).await;
    confirmed(&provider, &claims).await; // loads the script
    server.command("CONFIG SET maxmemory 1");
    server.command("CONFIG RESETSTAT");
    assert_eq!(confirmed(&provider, &claims).await, [true; MAX_BATCH]);
    assert_eq!((server.calls("evalsha"), server.calls("eval")), (1, 0));
}

/// Covers T3, R-34, R-35.
#[tokio::test]
async fn damaged_data_does_not_stop_other_renewals() {
    let server = Server::start();
    let provider = server.provider().await;
    let claims = full_batch(&provider).await;
    server.send(&["DEL", "k0\u{1f}fence{k0}"]);
    server.send(&["SET", "k1\u{1f}ends{k1}", "no sorted set"]);
    assert_eq!(confirmed(&provider, &claims[..4]).await, [false, false, true, true]);
}

/// Covers T3, R-9.
#[tokio::test]
async fn batch_confirms_nothing_without_replica_acknowledgement() {
    let server = Server::start();
    let claims = full_batch(&server.provider().await).await;
    let config = server.config().replicas(1, Duration::from_millis(50));
    let provider = RedisProvider::connect(config).await.unwrap();
    assert!(provider.renew_batch(&claims).await.unwrap_err().is_unavailable());
    server.send(&["DEL", "k0"]);
    assert_eq!(confirmed(&provider, &claims).await, [false; MAX_BATCH]);
}

/// Covers T3, B-L33.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_batches_are_grouped_by_slot() {
    let cluster = Cluster::start(15_000);
    let provider = RedisProvider::connect(cluster.config().prefix("app:")).await.unwrap();
    let mut claims = Vec::new();
    for key in ["{tenant}1", "{tenant}2", "plain", "}a{"] {
        let claim = held(&provider, key, Mode::Shared).await;
        assert_eq!(provider.group(claim.key()).to_string(), cluster.slot(&format!("app:{key}")));
        claims.push(claim);
    }
    assert_eq!(confirmed(&provider, &claims[..2]).await, [true; 2]);
}

/// A single-node cluster stands in for a sharded service behind one address.
///
/// Covers T3, B-L33.
#[tokio::test]
async fn cross_slot_error_switches_to_batches_per_slot() {
    let server = Server::with(&["--cluster-enabled", "yes", "--cluster-port", "BUS"]);
    server.command("CLUSTER ADDSLOTSRANGE 0 16383");
    until(|| server.command("CLUSTER INFO").contains("cluster_state:ok")).await;
    let provider = server.provider().await;
    let claims = full_batch(&provider).await;
    let are_one_group = || provider.group(claims[0].key()) == provider.group(claims[1].key());
    assert!(are_one_group());
    assert_eq!(confirmed(&provider, &claims).await, [false; MAX_BATCH]);
    assert!(!are_one_group());
}

/// Each server in turn loses the key, then grants it again with a different token.
///
/// Covers T3, Q1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batching_resumes_after_each_quorum_node_is_repaired() {
    let servers = [(); 3].map(|()| Server::start());
    let config = RedlockConfig::new(servers.iter().map(Server::config));
    let quorum = config.node_timeout(Duration::from_secs(30)).connect().await.unwrap();
    let claims = [Claim::mint("k", Duration::from_secs(600)).unwrap()];
    let lock = quorum.lock(claims[0].clone());
    let Attempt::Granted(grant) = lock.try_acquire().await.unwrap() else { panic!("not granted") };
    let renew =
        async || assert_eq!(lock.renew(claims[0].ttl()).await.unwrap(), Renewal::Renewed(grant));
    let holds = |server: &Server| server.command("EXISTS k").starts_with(":1");
    until(|| servers.iter().all(holds)).await;
    soon(async {
        for server in &servers {
            server.expire("k");
            while !holds(server) {
                renew().await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let batches = quorum.as_renew_batch().unwrap();
            while batches.renew_batch(&claims).await.unwrap() != [Some(grant)] {
                renew().await;
            }
        }
    })
    .await;
}
