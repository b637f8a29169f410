//! The stored format: a plain string, as other lock libraries write it, plus sibling keys.

use std::time::Duration;

use lock_core::{FencingToken, LockClient, Metadata, OwnerToken};
use lock_harness::redis::Server;
use lock_redis::RedisProvider;

use crate::support::Connect as _;

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn number(reply: &str) -> u64 {
    let text = reply.trim_start_matches(':').trim_end();
    text.parse().unwrap_or_else(|_| panic!("{reply:?} is not a number"))
}

#[tokio::test]
async fn stores_token_and_metadata_under_the_prefixed_key() {
    let server = Server::start();
    let config = server.config().prefix("app:");
    let locks = LockClient::new(RedisProvider::connect(config).await.unwrap());
    let token = OwnerToken::mint().unwrap();
    let acquire = locks.lock("invoice/42").owner_token(token).metadata("worker-7");
    let guard = acquire.ttl(Duration::from_secs(30)).acquire().await.unwrap();
    let value = format!("{}\u{1f}worker-7", token.expose());
    assert_eq!(server.command("GET app:invoice/42"), bulk(&value));
    let left = number(&server.command("PTTL app:invoice/42"));
    assert!((1..=30_000).contains(&left), "{left}");
    let fence = server.send(&["GET", "app:invoice/42\u{1f}fence{app:invoice/42}"]);
    assert_eq!(fence, bulk(&guard.fencing_token().unwrap().as_u64().to_string()));
    guard.release().await.unwrap();
    assert_eq!(server.command("EXISTS app:invoice/42"), ":0\r\n");
}

/// Covers X1.
#[tokio::test]
async fn plain_string_locks_and_ours_exclude_each_other() {
    let server = Server::start();
    let locks = server.client().await;
    // Nearly every library sends this.
    assert_eq!(server.command("SET k theirs NX PX 60000"), "+OK\r\n");
    assert!(locks.lock("k").try_acquire().await.is_err_and(|e| e.is_contended()));
    let holder = locks.inspect("k").await.unwrap().holder().cloned().expect("a holder");
    assert!(holder.remaining().is_some() && holder.fencing().is_none());
    assert!(!format!("{holder:?}").contains("theirs"), "a foreign token is also a secret");
    server.command("DEL k");
    let guard = locks.lock("k").acquire().await.unwrap();
    assert_eq!(server.command("SET k theirs NX PX 60000"), "$-1\r\n");
    guard.release().await.unwrap();
    // A value shorter than an owner token is foreign regardless of its prefix.
    server.command("SET k AAAA NX PX 60000");
    assert!(locks.lock("k").try_acquire().await.is_err_and(|e| e.is_contended()));
}

/// Covers F1, B-F3.
#[tokio::test]
async fn fencing_token_is_the_server_time_and_outlives_the_lease() {
    let server = Server::start();
    let locks = server.client().await;
    let now = || std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let before = now().as_micros();
    let guard = locks.lock("k").ttl(Duration::from_secs(30)).acquire().await.unwrap();
    let token = u128::from(guard.fencing_token().unwrap().as_u64());
    assert!(before <= token && token <= now().as_micros(), "{token} is not the time in µs");
    guard.release().await.unwrap();
    let left = number(&server.send(&["PTTL", "k\u{1f}fence{k}"]));
    let hour = 60 * 60 * 1000;
    assert!(left > hour && left <= hour + 30_000, "{left}");
}

/// Covers F1.
#[tokio::test]
async fn tokens_increase_after_the_clock_is_set_back() {
    let server = Server::start();
    let locks = server.client().await;
    // The counter left by a server whose clock was 36 hours ahead.
    let ahead = 36 * 60 * 60 * 1_000_000_u64;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let future = u64::try_from(now.as_micros()).unwrap() + ahead;
    let fence = "k\u{1f}fence{k}";
    server.send(&["SET", fence, &future.to_string(), "PX", "60000"]);
    let guard = locks.lock("k").acquire().await.unwrap();
    assert_eq!(guard.fencing_token(), FencingToken::new(future + 1));
    // The counter persists until the clock catches up with it.
    let left = number(&server.send(&["PTTL", fence]));
    assert!(left > 36 * 60 * 60 * 1000, "{left}");
    guard.renew_to(Duration::from_secs(60)).await.unwrap();
    assert!(number(&server.send(&["PTTL", fence])) > 36 * 60 * 60 * 1000, "renewal shortened it");
    guard.release().await.unwrap();
}

/// Covers U1.
#[tokio::test]
async fn an_undo_leaves_a_tombstone_that_expires() {
    let server = Server::start();
    let locks = server.client().await;
    let token = OwnerToken::mint().unwrap();
    let detached = locks.lock("k").owner_token(token).acquire().await.unwrap();
    server.command("DEL k");
    assert!(detached.release().await.unwrap_err().is_lost());
    let owner = token.expose();
    let tombstone = format!("k\u{1f}undone\u{1f}{owner}{{k}}");
    let left = number(&server.send(&["PTTL", &tombstone]));
    assert!((30_000..=60_000).contains(&left), "{left}");
    let error = locks.lock("k").owner_token(token).acquire().await.unwrap_err();
    assert!(error.is_invalid() && error.to_string().contains("needs a fresh one"), "{error}");
}

#[tokio::test]
async fn the_largest_metadata_and_key_fit() {
    let server = Server::start();
    let locks = server.client().await;
    let metadata = vec![0xff; Metadata::MAX_LEN];
    let key = "k".repeat(lock_core::LockKey::MAX_LEN);
    let guard = locks.lock(&key).metadata(metadata.clone()).acquire().await.unwrap();
    let holder = locks.inspect(&key).await.unwrap().holder().cloned().expect("a holder");
    assert_eq!(holder.metadata().as_bytes(), metadata);
    guard.release().await.unwrap();
}

/// A real cluster node computes the slots.
///
/// Covers K1, B-L33.
#[tokio::test]
async fn all_keys_of_a_lock_share_a_cluster_slot() {
    let node = Server::with(&["--cluster-enabled", "yes", "--cluster-port", "BUS"]);
    let slot = |key: &str| number(&node.send(&["CLUSTER", "KEYSLOT", key]));
    let server = Server::start();
    let locks = server.client().await;
    for key in ["a", "{a}", "x{a}y{b}", "{", "}", "{}", "{}a", "}a{", "a}b", "a{b", "{{a}}"] {
        let guard = locks.lock(key).acquire().await.unwrap();
        server.send(&["DEL", key]);
        assert!(guard.release().await.unwrap_err().is_lost());
        let keys = server.command("KEYS *");
        let siblings: Vec<_> = keys.lines().filter(|line| line.contains('\u{1f}')).collect();
        assert_eq!(siblings.len(), 2, "{siblings:?}");
        for sibling in siblings {
            assert_eq!(slot(sibling), slot(key), "{key:?} {sibling:?}");
        }
        server.command("FLUSHALL");
    }
}
