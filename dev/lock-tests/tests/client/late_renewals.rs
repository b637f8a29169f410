//! Renewals that may still take effect, and what they mean for a change of TTL or of holder.

use std::time::Duration;

use lock_core::{LockClient, LockGuard};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_testkit::internals::batching::hold;
use tokio::time::sleep;

use crate::slow_stores::Simple;

const SECOND: Duration = Duration::from_secs(1);

async fn held(ttl: Duration) -> (Faults, LockGuard) {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    (faults, locks.lock("k").ttl(ttl).no_renewal().acquire().await.unwrap())
}

/// Covers G1.
#[tokio::test(start_paused = true)]
async fn answered_renewal_leaves_no_doubt_however_late() {
    let (faults, guard) = held(30 * SECOND).await;
    faults.next(Verb::Renew, 1, Fault::DelayAnswer(Duration::from_millis(2_200)));
    guard.renew().await.unwrap_err();
    sleep(SECOND).await;
    guard.renew_to(600 * SECOND).await.unwrap();
    guard.check(580 * SECOND).unwrap();
}

/// Covers G1.
#[tokio::test(start_paused = true)]
async fn later_failures_do_not_prolong_the_doubt_about_a_short_ttl() {
    let (faults, guard) = held(5 * SECOND).await;
    faults.next(Verb::Renew, 1, Fault::LoseAnswer);
    guard.renew().await.unwrap_err();
    for second in 1..=180 {
        sleep(SECOND).await;
        if second % 30 == 15 {
            faults.next(Verb::Renew, 1, Fault::LoseAnswer);
        }
        let _ = guard.renew_to(120 * SECOND).await;
    }
    guard.check(100 * SECOND).unwrap();
}

/// The batch waits for a connection, so it has not left the process when `detach` is called.
///
/// Covers G1, G6.
#[tokio::test(start_paused = true)]
async fn batch_is_not_sent_after_one_of_its_locks_was_detached() {
    let store = Simple::default();
    let mut guards = hold(&LockClient::new(store.clone()), "k", 200, 60 * SECOND).await;
    let connection = store.turn.lock().await;
    sleep(24 * SECOND).await;
    let other = LockClient::new(store.memory.clone());
    let mut resumed = Vec::new();
    let detaching: tokio::task::JoinSet<_> = guards
        .drain(100..)
        .map(|guard| async { (guard.key().clone(), guard.detach().await) })
        .collect();
    for (key, token) in detaching.join_all().await {
        resumed.push(other.lock(key).owner_token(token).ttl(600 * SECOND).resume().await.unwrap());
    }
    drop(connection);

    sleep(300 * SECOND).await;
    for guard in resumed.into_iter().chain(guards) {
        guard.release().await.unwrap();
    }
}

/// Covers G6.
#[tokio::test(start_paused = true)]
async fn chosen_interval_counts_from_the_request() {
    let faults = Faults::new();
    faults.always(Verb::Renew, Fault::DelayAnswer(Duration::from_millis(3_700)));
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let guard = locks.lock("k").ttl(12 * SECOND).renew_every(4 * SECOND).acquire().await.unwrap();
    sleep(600 * SECOND).await;
    guard.release().await.unwrap();
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn renewed_lock_survives_a_shortening_that_gets_no_response() {
    let (faults, guard) = held(30 * SECOND).await;
    guard.auto_renew();
    faults.next(Verb::Renew, 1, Fault::DelayAnswer(600 * SECOND));
    assert!(guard.renew_to(SECOND).await.unwrap_err().is_unavailable());
    sleep(120 * SECOND).await;
    guard.check(15 * SECOND).unwrap();
}

/// Each renewal fits the timeout of two seconds, but both together do not.
///
/// Covers G6.
#[tokio::test(start_paused = true)]
async fn waiting_for_a_successful_renewal_does_not_use_up_the_timeout() {
    let (faults, guard) = held(30 * SECOND).await;
    faults.always(Verb::Renew, Fault::DelayAnswer(Duration::from_millis(1_500)));
    sleep(SECOND).await;
    let (first, second) = tokio::join!(guard.renew(), guard.renew_to(60 * SECOND));
    first.unwrap();
    second.unwrap();
}
