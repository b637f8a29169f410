//! Nodes that respond only after the node timeout, in virtual time.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Renewal, Ttl};
use lock_core::{LockClient, LockProvider};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_quorum::Quorum;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn quorum() -> (Quorum, [Faults; 3]) {
    let faults = [(); 3].map(|()| Faults::new());
    let nodes = faults.iter().map(|faults| faults.around(MemoryProvider::new()));
    (Quorum::new(nodes).unwrap(), faults)
}

/// Covers G6, Q1.
#[tokio::test(start_paused = true)]
async fn quorum_without_a_majority_keeps_listening() {
    let (quorum, faults) = quorum();
    for (faults, verb) in
        faults.iter().flat_map(|one| [(one, Verb::TryAcquire), (one, Verb::Release)])
    {
        faults.always(verb, Fault::DelayAnswer(SECOND));
        faults.always(Verb::Renew, Fault::DelayAnswer(4 * SECOND));
    }
    let guard = LockClient::new(quorum).lock("k").try_acquire().await.unwrap();
    sleep(300 * SECOND).await;
    guard.release().await.unwrap();
}

/// Covers I1, A1.
#[tokio::test(start_paused = true)]
async fn slow_quorum_can_be_inspected() {
    let (quorum, faults) = quorum();
    let locks = LockClient::new(quorum);
    let guard = locks.lock("k").acquire().await.unwrap();
    faults.iter().for_each(|node| node.always(Verb::Inspect, Fault::DelayAnswer(SECOND / 3)));
    assert_eq!(locks.inspect("k").await.unwrap().holder().unwrap().owner(), guard.owner());
    assert!(locks.revoke("k", guard.fencing_token().unwrap()).await.unwrap());
}

/// Covers A1.
#[tokio::test(start_paused = true)]
async fn only_the_request_timeout_limits_a_revocation() {
    let (quorum, faults) = quorum();
    let locks = LockClient::builder(quorum).request_timeout(20 * SECOND).build().unwrap();
    let guard = locks.lock("k").acquire().await.unwrap();
    for (node, delay) in faults.iter().zip([2, 2, 100]) {
        node.always(Verb::Inspect, Fault::DelayAnswer(delay * SECOND));
    }
    assert!(locks.revoke("k", guard.fencing_token().unwrap()).await.unwrap());
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn retry_does_not_wait_for_an_overdue_renewal() {
    let (quorum, faults) = quorum();
    let guard = LockClient::new(quorum).lock("k").acquire().await.unwrap();
    sleep(SECOND).await;
    faults.iter().for_each(|node| node.next(Verb::Renew, 1, Fault::DelayAnswer(100 * SECOND)));
    guard.renew().await.unwrap_err();
    let began = Instant::now();
    guard.renew().await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}

/// The short renewal reaches the third node after the long one, which the first node has missed.
/// Only one node would then keep the long lease.
///
/// Covers G1, Q1.
#[tokio::test(start_paused = true)]
async fn node_does_not_vouch_for_a_ttl_that_a_late_renewal_may_shorten() {
    let (quorum, [first, _, third]) = quorum();
    let lock = quorum.lock(Claim::mint("k", 10 * SECOND).unwrap());
    let renew = async |seconds| lock.renew(Ttl::new(seconds * SECOND).unwrap()).await;
    let _ = lock.try_acquire().await.unwrap();
    third.next(Verb::Renew, 1, Fault::Late(SECOND / 10));
    assert_matches!(renew(10).await, Ok(Renewal::Renewed(_)));
    sleep(SECOND / 100).await;
    first.always(Verb::Renew, Fault::unavailable());
    assert!(renew(100).await.unwrap_err().is_unavailable());
}

/// The first node still has the grant of a failed attempt, whose rollback is on its way. It would
/// confirm a renewal, and then free the key.
///
/// Covers G1, Q1.
#[tokio::test(start_paused = true)]
async fn node_with_a_delayed_rollback_does_not_confirm_a_renewal() {
    let (quorum, [first, second, third]) = quorum();
    let claim = Claim::mint("k", 30 * SECOND).unwrap();
    let lock = quorum.lock(claim.clone());
    second.next(Verb::TryAcquire, 1, Fault::unavailable());
    third.next(Verb::TryAcquire, 1, Fault::unavailable());
    first.always(Verb::Release, Fault::Late(20 * SECOND));
    lock.try_acquire().await.unwrap_err();
    assert_matches!(lock.try_acquire().await, Ok(Attempt::Granted(_)));
    sleep(2 * SECOND).await; // until the first node is asked again, despite its timeout
    third.always(Verb::Renew, Fault::unavailable());
    assert!(lock.renew(claim.ttl()).await.unwrap_err().is_unavailable());
}

/// Covers E3.
#[tokio::test(start_paused = true)]
async fn renewal_waits_for_a_cancelled_release_and_reports_the_loss() {
    let (quorum, nodes) = quorum();
    let claim = Claim::mint("k", 30 * SECOND).unwrap();
    let lock = quorum.lock(claim.clone());
    assert_matches!(lock.try_acquire().await, Ok(Attempt::Granted(_)));
    for node in &nodes {
        node.always(Verb::Release, Fault::DelayAnswer(SECOND / 100));
    }
    timeout(SECOND / 200, lock.release()).await.unwrap_err();
    assert_eq!(lock.renew(claim.ttl()).await.unwrap(), Renewal::Lost);
}

/// Each writer reaches one node long before the others, and the reader arrives in between.
///
/// Covers Q1.
#[tokio::test(start_paused = true)]
async fn reader_is_rejected_while_writers_split_the_vote() {
    let nodes = [(); 3].map(|()| MemoryProvider::new());
    let writer = |near: usize| {
        let link = |(index, node): (usize, &MemoryProvider)| {
            let faults = Faults::new();
            if index != near {
                faults.always(Verb::TryAcquire, Fault::Late(Duration::from_millis(100)));
            }
            faults.around(node.clone())
        };
        let locks = LockClient::new(Quorum::new(nodes.iter().enumerate().map(link)).unwrap());
        tokio::spawn(locks.lock("k").try_acquire())
    };
    let writers = [writer(0), writer(1)];
    tokio::time::sleep(Duration::from_millis(1)).await;
    let reader = LockClient::new(Quorum::new(nodes.clone()).unwrap());
    assert!(reader.inspect("k").await.unwrap().holder().is_none());
    let error = reader.lock("k").shared().try_acquire().await.unwrap_err();
    assert!(error.is_contended(), "{error}");
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    reader.lock("k").shared().acquire().await.unwrap().release().await.unwrap();
}

/// The nearest node is free, so every round is a split vote.
///
/// Covers W3.
#[tokio::test(start_paused = true)]
async fn contention_is_not_reported_as_an_outage() {
    let stores = [(); 3].map(|()| MemoryProvider::new());
    let holder = LockClient::new(Quorum::new(stores.clone()).unwrap());
    let _held = holder.lock("k").ttl(600 * SECOND).acquire().await.unwrap();
    sleep(SECOND).await; // the last node responds
    stores[2].expire_now("k");
    let nodes = stores.into_iter().zip([40, 40, 4]).map(|(store, millis)| {
        let faults = Faults::new();
        for verb in [Verb::TryAcquire, Verb::Release] {
            faults.always(verb, Fault::DelayAnswer(Duration::from_millis(millis)));
        }
        faults.around(store)
    });
    let locks = LockClient::new(Quorum::new(nodes).unwrap());
    for wait in (1..50).map(Duration::from_millis) {
        locks.lock("other").acquire().await.unwrap().release().await.unwrap();
        let error = locks.lock("k").wait_at_most(wait).acquire().await.unwrap_err();
        assert!(error.is_timed_out(), "{error:#}");
        sleep(SECOND / 4).await;
    }
}

/// The lease counts from the first round, so a grant in a late one would have no time left.
///
/// Covers W3, G6.
#[tokio::test(start_paused = true)]
async fn split_votes_do_not_use_up_a_short_lease() {
    let ttl = SECOND / 2;
    let stores = [(); 3].map(|()| MemoryProvider::new());
    for store in &stores[..2] {
        let _ = store.lock(Claim::mint("k", ttl).unwrap()).try_acquire().await.unwrap();
    }
    let nodes = stores.into_iter().zip([60, 60, 20]).map(|(store, millis)| {
        let faults = Faults::new();
        for verb in [Verb::TryAcquire, Verb::Release] {
            faults.always(verb, Fault::DelayAnswer(Duration::from_millis(millis)));
        }
        faults.around(store)
    });
    let locks = LockClient::new(Quorum::new(nodes).unwrap());
    let began = Instant::now();
    let error = locks.lock("k").ttl(ttl).try_acquire().await.unwrap_err();
    assert!(error.is_contended(), "{error:#}");
    assert!(began.elapsed() < ttl * 2 / 3, "{:?}", began.elapsed());
}

/// A third of such a TTL is over before the first round is, so the vote would never be repeated.
///
/// Covers T1.
#[tokio::test(start_paused = true)]
async fn a_split_vote_is_repeated_for_a_lease_of_a_few_milliseconds() {
    let millis = Duration::from_millis;
    // The backoff is random.
    for _ in 0..20 {
        let stores = [(); 3].map(|()| MemoryProvider::new());
        // The first node grants before the others refuse, so the vote is split.
        for store in &stores[1..] {
            let _ = store.lock(Claim::mint("k", millis(6)).unwrap()).try_acquire().await.unwrap();
        }
        let lock = Quorum::new(stores).unwrap().lock(Claim::mint("k", millis(3)).unwrap());
        let attempt = lock.try_acquire().await.unwrap();
        assert_matches!(attempt, Attempt::Granted(_));
    }
}
