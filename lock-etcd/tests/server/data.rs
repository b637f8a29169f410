//! A full quota, lost and restored data, and large listings.

use std::assert_matches;
use std::process::Command;
use std::time::{Duration, SystemTime};

use lock_core::backend::{Attempt, BatchOperation, BatchResponse, Mode, Release, Renewal, Ttl};
use lock_core::{FencedValue, FencingToken, LockClient, LockProvider as _, ValueVersion};
use lock_harness::etcd::{Cluster, PREFIX};
use lock_harness::{Proxy, directory};

use crate::support::{
    Admin, TIMEOUT, attempt, claim, grant, provider, release, renew, unique_prefix, until,
    when_available,
};

/// A renewal that has to move the lock fails, since it needs a new lease.
///
/// Covers W3, G4.
#[tokio::test]
async fn locks_are_renewed_and_released_while_the_quota_is_full() {
    let cluster = Cluster::single(&["--quota-backend-bytes=500000"]);
    let port = cluster.members[0].port;
    let store = provider(&[port], PREFIX).await;
    let admin = Admin::new(port);
    let (holder, granted) = grant(&store, "k").await;
    let (_revoked, stuck) = grant(&store, "stuck").await;
    let batched = claim("batched");
    when_available(async || store.lock(batched.clone()).try_acquire().await.map(drop)).await;
    let waiter = store.lock(claim("k"));
    let queue = waiter.as_queue().unwrap();
    let _subscription = queue.subscribe().await.unwrap();
    when_available(async || queue.try_acquire_or_enqueue().await.map(drop)).await;

    let version = ValueVersion::new(FencingToken::new(1).unwrap(), 1);
    let large = FencedValue::new(version, vec![0; FencedValue::MAX_LEN]);
    for number in 0.. {
        let key = format!("value {number}").try_into().unwrap();
        let written = store.as_values().unwrap().swap_value(&key, None, &large, Ttl::MAX).await;
        if written.is_err_and(|error| error.to_string().contains("quota")) {
            break;
        }
        assert!(number < 10_000, "the quota is still not full");
    }

    until("an acquisition names the remedy", async || {
        let error = store.lock(claim("other")).try_acquire().await.unwrap_err();
        assert!(error.is_unavailable(), "{error}");
        error.to_string().contains("alarm disarm")
    })
    .await;
    let findings = when_available(async || store.as_examine().unwrap().examine().await).await;
    assert!(findings.iter().any(|finding| finding.what.contains("NOSPACE")), "{findings:?}");
    assert_eq!(renew(&*holder).await, Renewal::Renewed(granted));
    assert_eq!(when_available(async || waiter.release().await).await, Release::NotHeld);
    release(&*holder).await;
    let mixed = [BatchOperation::Acquire(claim("other")), BatchOperation::Release(batched)];
    let responses = store.as_batch().unwrap().apply_batch(&mixed).await.unwrap();
    assert_eq!(responses, [None, Some(BatchResponse::Released)]);
    let key = "stuck".try_into().unwrap();
    let revoke = async || store.as_revoke().unwrap().revoke(&key, stuck.fencing.unwrap()).await;
    when_available(async || revoke().await.map(drop)).await;
    assert_eq!(
        [admin.keys(&format!("{PREFIX}k/")), admin.keys(&format!("{PREFIX}stuck/"))],
        [[], []]
    );
}

/// Covers F1, R-5.
#[tokio::test]
async fn tokens_grow_on_a_rebuilt_cluster_and_after_the_documented_restore() {
    let old = Cluster::single(&[]);
    let mut new = Cluster::single(&[]);
    let proxy = Proxy::to(old.members[0].port);
    let store = provider(&[proxy.port], PREFIX).await;
    let cycles = async |count| {
        let mut token = None;
        for _ in 0..count {
            let (lock, granted) = grant(&store, "k").await;
            release(&*lock).await;
            token = granted.fencing;
        }
        token
    };
    let before_loss = cycles(10).await;
    let (holder, _) = grant(&store, "held").await;

    proxy.redirect(new.members[0].port);
    proxy.cut();
    assert!(cycles(1).await > before_loss);
    assert_eq!(renew(&*holder).await, Renewal::Lost);

    let backup = directory();
    let copy = |from: &std::path::Path, to: &std::path::Path| {
        std::fs::remove_dir_all(to).unwrap();
        assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
    };
    new.kill(0);
    copy(&new.data(0), backup.path());
    new.restart(0);
    let before_restore = cycles(10).await;
    new.kill(0);
    copy(backup.path(), &new.data(0));
    new.restart(0);
    assert!(cycles(1).await < before_restore, "the revision should have been set back");
    new.run(&format!("del {PREFIX}%store/base"));
    assert!(cycles(1).await > before_restore);
}

/// The other stores' tokens follow the clock, so this is how locks move here from one of them.
///
/// Covers F1.
#[tokio::test]
async fn deleting_the_base_makes_tokens_catch_up_with_the_clock() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let store = provider(&[port], &prefix).await;
    let token = async |key| u128::from(grant(&store, key).await.1.fencing.unwrap().as_u64());
    token("first").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let elsewhere = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros();
    assert!(token("behind").await < elsewhere);
    Admin::new(port).delete(&format!("{prefix}%store/base"));
    assert!(token("ahead").await > elsewhere);
}

/// Covers I2.
#[tokio::test]
async fn listing_spans_pages_and_skips_other_keys() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let store = provider(&[port], &prefix).await;
    // One name sorts before the internal keys, and the readers of another straddle a page.
    let mut expected = vec![("#first".to_owned(), 1), ("readers".to_owned(), 20)];
    expected.extend((0..120).map(|number| (format!("lock/{number:03}"), 1)));
    expected.push(("z".to_owned(), 1));
    for (key, holders) in &expected {
        for _ in 0..*holders {
            let reader = store.lock(claim(key).with_mode(Mode::Shared));
            assert_matches!(attempt(&*reader).await, Attempt::Granted(_));
        }
    }
    Admin::new(port).replace(&format!("{prefix}settings/"), "not a lock", None);

    let locks = LockClient::builder(store).request_timeout(TIMEOUT).build().unwrap();
    let list = async || {
        let mut listing = locks.list("");
        let mut found = Vec::new();
        while let Some(page) = listing.next_page().await? {
            found.extend(page.iter().map(|(key, held)| (key.to_string(), held.live())));
        }
        Ok(found)
    };
    expected.sort();
    assert_eq!(when_available(list).await, expected);
}
