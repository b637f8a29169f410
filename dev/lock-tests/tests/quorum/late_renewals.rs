//! Changes of TTL on a quorum, while earlier renewals may still take effect on some nodes.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Renewal};
use lock_core::{LockClient, LockGuard, LockProvider as _};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_quorum::Quorum;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the faults of three nodes, a lock on them, and a client that those faults spare.
async fn held(ttl: Duration) -> ([Faults; 3], LockGuard, LockClient) {
    let stores = [(); 3].map(|()| MemoryProvider::new());
    let faults = [(); 3].map(|()| Faults::new());
    let nodes = faults.iter().zip(&stores).map(|(faults, store)| faults.around(store.clone()));
    let locks = LockClient::new(Quorum::new(nodes).unwrap());
    let guard = locks.lock("k").ttl(ttl).acquire().await.unwrap();
    sleep(SECOND / 10).await; // the last node responds
    (faults, guard, LockClient::new(Quorum::new(stores).unwrap()))
}

/// The nodes apply the shorter TTL, lose their responses, and then accept no connections.
///
/// Covers G1, Q1.
#[tokio::test(start_paused = true)]
async fn failed_shortening_beside_an_overdue_renewal_counts() {
    let (faults, guard, rival) = held(60 * SECOND).await;
    for node in &faults {
        node.next(Verb::Renew, 1, Fault::DelayAnswer(3 * SECOND));
        node.next(Verb::Renew, 1, Fault::LoseAnswer);
        node.always(Verb::Renew, Fault::unavailable());
    }
    guard.renew().await.unwrap_err();
    guard.renew_to(8 * SECOND).await.unwrap_err();
    let _next = rival.lock("k").wait_forever().acquire().await.unwrap();
    assert!(!guard.is_held());
}

/// Covers G6, Q1.
#[tokio::test(start_paused = true)]
async fn node_with_a_lost_response_still_counts_for_a_longer_ttl() {
    let (faults, guard, _) = held(6 * SECOND).await;
    faults[0].next(Verb::Renew, 1, Fault::LoseAnswer);
    guard.renew().await.unwrap();
    guard.renew_to(12 * SECOND).await.unwrap();
    faults[1].set_down(true);
    for _ in 0..120 {
        sleep(SECOND).await;
        let _ = guard.renew().await;
    }
    guard.check(10 * SECOND).unwrap();
}

/// The first node can guarantee only the old TTL, and each wait for the silent node times out.
///
/// Covers G3, Q1.
#[tokio::test(start_paused = true)]
async fn short_renewal_timeout_settles_for_the_old_ttl() {
    let faults = [(); 3].map(|()| Faults::new());
    let nodes = faults.iter().map(|faults| faults.around(MemoryProvider::new()));
    let locks = LockClient::new(Quorum::new(nodes).unwrap());
    let lock = locks.lock("k").ttl(6 * SECOND).renewal_timeout(SECOND / 2);
    let guard = lock.acquire().await.unwrap();
    sleep(SECOND / 10).await; // the last node responds

    faults[0].next(Verb::Renew, 1, Fault::LoseAnswer);
    guard.renew().await.unwrap();
    guard.renew_to(12 * SECOND).await.unwrap();
    faults[1].always(Verb::Renew, Fault::DelayAnswer(60 * SECOND));
    sleep(120 * SECOND).await;
    guard.check(SECOND).unwrap();
}

/// Those releases may still arrive, so no renewal is sent to their nodes.
///
/// Covers E3, Q1.
#[tokio::test(start_paused = true)]
async fn renewal_after_releases_without_a_response_reports_the_loss() {
    let faults = Faults::new();
    let quorum = Quorum::new([(); 3].map(|()| faults.around(MemoryProvider::new()))).unwrap();
    let claim = Claim::mint("k", 60 * SECOND).unwrap();
    let lock = quorum.lock(claim.clone());
    assert_matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_));
    faults.next(Verb::Release, 2, Fault::LoseAnswer);
    lock.release().await.unwrap_err();
    let _ = lock.release().await.unwrap();
    assert_eq!(lock.renew(claim.ttl()).await.unwrap(), Renewal::Lost);
}
