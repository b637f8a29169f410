//! Releases and undos that are late or fail on some nodes, and the attempts that follow them.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Attempt, Effect};
use lock_core::{LockClient, LockProvider};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_quorum::Quorum;

use crate::fixtures::{claim, granted, held, three};

/// Covers U1, Q1.
#[tokio::test(start_paused = true)]
async fn owner_released_on_a_majority_is_rejected() {
    let minute = Duration::from_secs(60);
    let stores = [MemoryProvider::new(), MemoryProvider::new(), MemoryProvider::new()];
    let faults = Faults::new();
    let late = Faults::new();
    late.always(Verb::TryAcquire, Fault::DelayAnswer(Duration::from_millis(50)));
    let [one, two, three] = stores.clone();
    let nodes = [faults.around(one), late.around(two), faults.around(three)];
    let gone = claim(minute);
    for store in &stores[..2] {
        let _ = store.lock(gone.clone()).release().await.unwrap();
    }
    let other = stores[2].lock(claim(minute)).try_acquire().await;
    assert_matches!(other, Ok(Attempt::Granted(_)));
    let result = Quorum::new(nodes).unwrap().lock(gone).try_acquire().await;
    assert_matches!(result, Ok(Attempt::Undone));
}

/// A release that arrives after expiry leaves a tombstone, even if it only undoes a failed attempt.
///
/// Covers U1, Q1.
#[tokio::test(start_paused = true)]
async fn late_undo_is_not_mistaken_for_a_release_by_the_owner() {
    let second = Duration::from_secs(1);
    let stores = [MemoryProvider::new(), MemoryProvider::new(), MemoryProvider::new()];
    let faults = Faults::new();
    faults.always(Verb::Release, Fault::Late(second / 10));
    let nodes = stores.clone().map(|store| faults.around(store));
    let quorum = Quorum::new(nodes).unwrap().node_timeout(second).unwrap();
    let lock = quorum.lock(claim(second / 20));
    for lone in [0, 1] {
        let others: Vec<_> = stores
            .iter()
            .enumerate()
            .filter(|(node, _)| *node != lone)
            .map(|(_, store)| store.lock(claim(second * 60)))
            .collect();
        for other in &others {
            assert_matches!(other.try_acquire().await, Ok(Attempt::Granted(_)));
        }
        let result = lock.try_acquire().await;
        assert!(!matches!(result, Ok(Attempt::Undone | Attempt::Granted(_))), "{result:?}");
        for other in &others {
            let _ = other.release().await.unwrap();
        }
    }
    let error = lock.try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("earlier attempt"), "{error}");
    tokio::time::sleep(second * 61).await;
    assert_matches!(lock.try_acquire().await, Ok(Attempt::Granted(_)));
}

/// Covers U1, Q1.
#[tokio::test(start_paused = true)]
async fn failed_release_is_resent_to_the_node() {
    for fault in [Fault::unavailable(), Fault::LoseAnswer] {
        let ([_, _, store], [_, _, third], quorum) = three();
        let lock = quorum.lock(claim(Duration::from_secs(60)));
        assert!(granted(&lock.try_acquire().await));
        third.next(Verb::Release, 3, fault);
        let _ = lock.release().await.unwrap();
        drop(lock);
        tokio::time::sleep(Duration::from_secs(5)).await;
        let next = store.lock(claim(Duration::from_secs(1))).try_acquire().await;
        assert!(granted(&next), "{next:?}");
    }
}

/// Covers U1, Q1.
#[tokio::test(start_paused = true)]
async fn failing_release_is_not_resent_forever() {
    let (_, [_, _, third], quorum) = three();
    let lock = quorum.lock(claim(Duration::from_secs(60)));
    assert!(granted(&lock.try_acquire().await));
    third.always(Verb::Release, Fault::unavailable());
    let _ = lock.release().await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    let requests = third.count(Verb::Release);
    assert!((5..20).contains(&requests), "sent {requests} times");
}

/// Covers G4, Q1.
#[tokio::test(start_paused = true)]
async fn failed_release_completed_in_the_background_is_not_a_loss() {
    let (_, faults, quorum) = three();
    let locks = LockClient::new(quorum);
    let guard = locks.lock("k").ttl(Duration::from_secs(60)).acquire().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await; // let the last node respond
    for node in &faults {
        node.next(Verb::Release, 1, Fault::unavailable());
    }
    let failed = guard.release_or_keep().await.unwrap_err();
    let effect = failed.error().effect();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(locks.inspect("k").await.unwrap().is_free());
    failed.into_guard().unwrap().release().await.unwrap();
    assert_eq!(effect, Effect::Unknown);
}

/// Covers U1, Q1, B-Q9.
#[tokio::test(start_paused = true)]
async fn dropped_attempt_still_processes_node_responses() {
    let (stores, [_, second, third], quorum) = three();
    for late in [&second, &third] {
        late.always(Verb::TryAcquire, Fault::DelayAnswer(Duration::from_millis(100)));
    }
    let lock = quorum.lock(claim(Duration::from_secs(60)));
    let short = tokio::time::timeout(Duration::from_millis(50), lock.try_acquire()).await;
    assert!(short.is_err());
    let _ = lock.release().await.unwrap();
    drop(lock);
    tokio::time::sleep(Duration::from_secs(1)).await;
    for store in stores {
        assert!(granted(&store.lock(claim(Duration::from_secs(1))).try_acquire().await));
    }
}

/// One node is unreachable, so both others are needed. One undo exceeds the node timeout.
///
/// Covers W3, Q1.
#[tokio::test(start_paused = true)]
async fn node_that_was_slow_to_undo_can_grant_again() {
    let ([_, second, _], [first, _, third], quorum) = three();
    third.always(Verb::TryAcquire, Fault::unavailable());
    let other = second.lock(claim(Duration::from_secs(60)));
    assert!(granted(&other.try_acquire().await));
    let lock = quorum.lock(claim(Duration::from_secs(60)));
    first.next(Verb::Release, 1, Fault::DelayAnswer(Duration::from_millis(300)));
    let result = lock.try_acquire().await;
    assert!(held(&result), "{result:?}");
    let result = lock.try_acquire().await;
    assert!(held(&result), "a responsive node reports the holder: {result:?}");
    let _ = other.release().await.unwrap();
    let result = lock.try_acquire().await;
    assert!(granted(&result), "{result:?}");
}

/// Covers W3, Q1.
#[tokio::test(start_paused = true)]
async fn a_node_that_was_slow_to_grant_is_not_freed_twice() {
    let ([_, second, _], [first, failing, third], quorum) = three();
    failing.next(Verb::TryAcquire, 1, Fault::unavailable()); // or the slow node would be awaited
    third.always(Verb::TryAcquire, Fault::unavailable());
    let other = second.lock(claim(Duration::from_secs(60)));
    let lock = quorum.lock(claim(Duration::from_secs(60)));
    first.next(Verb::TryAcquire, 1, Fault::DelayAnswer(Duration::from_millis(300)));
    let result = lock.try_acquire().await;
    assert!(result.as_ref().is_err_and(lock_core::Error::is_unavailable), "{result:?}");
    assert!(granted(&other.try_acquire().await));
    // The node granted the first attempt and grants the second, which is released exactly once.
    let result = lock.try_acquire().await;
    assert!(held(&result), "{result:?}");
    let _ = other.release().await.unwrap();
    let result = lock.try_acquire().await;
    assert!(granted(&result), "{result:?}");
}

/// The first node's grant for the first attempt arrives while the second attempt, which other nodes
/// rejected, is still being undone. Because the second attempt's response was lost, that grant is
/// released twice, and the second attempt waits for it.
///
/// Covers W3, Q1.
#[tokio::test(start_paused = true)]
async fn attempt_waits_for_the_release_of_an_earlier_attempt() {
    let milliseconds = Duration::from_millis;
    let ([_, second, third], [slow, undoing, _], quorum) = three();
    let others = [second, third].map(|store| store.lock(claim(Duration::from_secs(60))));
    for other in &others {
        assert!(granted(&other.try_acquire().await));
    }
    slow.next(Verb::TryAcquire, 1, Fault::DelayAnswer(milliseconds(50)));
    slow.next(Verb::TryAcquire, 1, Fault::LoseAnswer);
    slow.next(Verb::Release, 1, Fault::DelayAnswer(milliseconds(10)));
    slow.next(Verb::Release, 1, Fault::DelayAnswer(milliseconds(100)));
    undoing.next(Verb::Release, 1, Fault::DelayAnswer(milliseconds(100)));

    let lock = quorum.lock(claim(Duration::from_secs(60)));
    let result = lock.try_acquire().await;
    assert!(held(&result), "{result:?}");
    let _ = others[0].release().await.unwrap();
    let began = tokio::time::Instant::now();
    let result = lock.try_acquire().await;
    assert!(held(&result), "{result:?}");
    assert!(began.elapsed() >= milliseconds(160), "{:?}", began.elapsed());
}

/// Two attempts get the same grant from a slow node. A second release would leave a tombstone.
///
/// Covers G3, Q1.
#[tokio::test(start_paused = true)]
async fn grant_to_two_attempts_is_released_once() {
    let milliseconds = Duration::from_millis;
    let ([first, second, third], [slow, _, _], quorum) = three();
    let others = [second, third].map(|store| store.lock(claim(Duration::from_secs(60))));
    for other in &others {
        assert!(granted(&other.try_acquire().await));
    }
    slow.always(Verb::TryAcquire, Fault::DelayAnswer(milliseconds(50)));
    slow.always(Verb::Release, Fault::DelayAnswer(milliseconds(50)));

    let waiter = claim(Duration::from_secs(60));
    let lock = quorum.lock(waiter.clone());
    for _ in 0..2 {
        let result = lock.try_acquire().await;
        assert!(held(&result), "{result:?}");
        tokio::time::sleep(milliseconds(10)).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;

    assert_eq!(slow.count(Verb::TryAcquire), 2);
    assert_eq!(slow.count(Verb::Release), 1);
    let result = first.lock(waiter).try_acquire().await;
    assert!(granted(&result), "{result:?}");
}

/// One node is unreachable, so both others are needed, and one of them is retrying a release.
///
/// Covers W3, Q1.
#[tokio::test(start_paused = true)]
async fn attempt_waits_for_a_resent_release() {
    let milliseconds = Duration::from_millis;
    let (_, [slow, second, third], quorum) = three();
    third.always(Verb::TryAcquire, Fault::unavailable());
    second.next(Verb::TryAcquire, 1, Fault::unavailable()); // or the slow node would be awaited
    let denied = lock_core::Error::new(lock_core::ErrorKind::Denied, "no");
    slow.next(Verb::TryAcquire, 1, Fault::DelayAnswer(milliseconds(300)));
    slow.next(Verb::Release, 1, Fault::Fail(denied.with_effect(Effect::NotApplied)));
    slow.next(Verb::Release, 1, Fault::DelayAnswer(milliseconds(100)));

    let lock = quorum.lock(claim(Duration::from_secs(60)));
    let result = lock.try_acquire().await;
    assert!(result.as_ref().is_err_and(lock_core::Error::is_unavailable), "{result:?}");
    while slow.count(Verb::Release) < 2 {
        tokio::time::sleep(milliseconds(1)).await;
    }
    let result = lock.try_acquire().await;
    assert!(granted(&result), "{result:?}");
}
