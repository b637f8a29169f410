//! Acquisitions and releases that share a request.

mod isolation;
mod store;

use std::collections::HashSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::Poll;
use std::time::Duration;

use lock_core::backend::{BatchOperation, Prefixed, Ttl, Verb};
use lock_core::observe::{Event, EventKind, Observer, RequestOutcome};
use lock_core::{ErrorKind, LockClient, LockGuard, LockProvider, Result};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use self::store::{ONE_WAY, Store, Trouble};

const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = ONE_WAY.saturating_mul(2);
/// The longest that an operation waits for earlier requests.
const HELD_BACK: Duration = Duration::from_millis(1);

fn client(max_requests: usize) -> (Store, LockClient) {
    let store = Store::new(max_requests);
    (store.clone(), LockClient::new(store))
}

/// Starts one attempt for each of `count` keys. The first two are sent individually.
fn start(locks: &LockClient, prefix: &str, count: usize) -> Vec<JoinHandle<Result<LockGuard>>> {
    (0..count).map(|n| tokio::spawn(locks.lock(format!("{prefix}{n}")).try_acquire())).collect()
}

/// Polls a future once, and leaves it paused.
async fn begin<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_pending())).await);
    future
}

async fn finish<T>(tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.unwrap());
    }
    results
}

async fn acquire(locks: &LockClient, count: usize) -> Vec<LockGuard> {
    finish(start(locks, "k", count)).await.into_iter().map(Result::unwrap).collect()
}

async fn release(guards: Vec<LockGuard>) -> Vec<Result<()>> {
    finish(guards.into_iter().map(|guard| tokio::spawn(guard.release())).collect()).await
}

fn failed<T>(results: &[Result<T>]) -> Vec<(usize, ErrorKind)> {
    let errors = results.iter().map(|result| result.as_ref().err()).enumerate();
    errors.filter_map(|(index, error)| Some((index, error?.kind()))).collect()
}

/// Covers T4, G5.
#[tokio::test(start_paused = true)]
async fn a_burst_takes_few_requests() {
    for max_requests in [2, 10, 256] {
        let store = Store::new(max_requests);
        let locks = LockClient::new(Prefixed::new(store.clone(), "app:").unwrap());
        let mut guards = acquire(&locks, 2_000).await;
        assert_eq!((store.held().await, store.requests()), (2_000, 2 + 63));
        store.memory.expire_now("app:k7");
        drop(guards.split_off(1_000));
        assert_eq!(failed(&release(guards).await), [(7, ErrorKind::Lost)]);
        locks.drain().await;
        assert_eq!(store.held().await, 0);
        assert!(store.requests() < 140, "{}", store.requests());
    }
    sleep(HELD_BACK + crate::TIMER_IDLES).await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn one_or_two_callers_are_never_batched_or_delayed() {
    let (store, locks) = client(10);
    let began = Instant::now();
    for count in [1, 2] {
        assert_eq!(failed(&release(acquire(&locks, count).await).await), []);
    }
    assert_eq!((began.elapsed(), store.state().batches.len()), (4 * ROUND_TRIP, 0));
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn acquisitions_and_releases_share_a_request() {
    let (store, locks) = client(10);
    let guards = acquire(&locks, 10).await;
    let acquiring = start(&locks, "other", 10);
    assert_eq!(failed(&release(guards).await), []);
    assert_eq!(failed(&finish(acquiring).await), []);
    assert_eq!(store.state().batches.iter().map(Vec::len).collect::<Vec<_>>(), [8, 18]);
}

/// On a busy runtime, the members of a batch resume one by one.
///
/// Covers T4.
#[tokio::test(start_paused = true)]
async fn members_of_a_batch_share_their_next_request() {
    let (store, locks) = client(10);
    let _unbatched = start(&locks, "stuck", 2);
    let mut attempts = Vec::new();
    sleep(HELD_BACK).await;
    for n in 0..8 {
        attempts.push(begin(locks.lock(format!("k{n}")).try_acquire()).await);
    }
    let began = Instant::now();
    let mut releases = Vec::new();
    for attempt in attempts {
        releases.push(tokio::spawn(attempt.await.unwrap().release()));
        tokio::task::yield_now().await;
    }
    assert_eq!(failed(&finish(releases).await), []);
    assert_eq!(store.state().batches.iter().map(Vec::len).collect::<Vec<_>>(), [8, 8]);
    assert_eq!(began.elapsed(), 2 * ROUND_TRIP);
}

/// Covers T4, E1, F1.
#[tokio::test(start_paused = true)]
async fn each_member_gets_its_own_result() {
    let (store, locks) = client(10);
    store.memory.take_over("k5").unwrap();
    let results = finish(start(&locks, "k", 10)).await;
    assert_eq!((failed(&results), store.requests()), (vec![(5, ErrorKind::Contended)], 3));
    for guard in results.iter().flatten() {
        let stored = store.memory.as_inspect().unwrap().inspect(guard.key()).await.unwrap();
        assert_eq!(stored.holder().unwrap().fencing(), guard.fencing_token());
    }
}

/// Covers T4, E1.
#[tokio::test(start_paused = true)]
async fn a_batch_has_distinct_keys_and_only_exclusive_claims() {
    let (store, locks) = client(256);
    let first = start(&locks, "k", 10);
    let second = start(&locks, "k", 10);
    let reader = tokio::spawn(locks.lock("read").shared().try_acquire());
    let mut results = finish(first).await;
    results.extend(finish(second).await);
    assert_eq!(failed(&results).len(), 10);
    reader.await.unwrap().unwrap().forget();
    for batch in &store.state().batches {
        let keys: HashSet<_> = batch.iter().map(|one| one.claim().key().as_str()).collect();
        assert!(keys.len() == batch.len() && !keys.contains("read"), "{batch:?}");
    }
}

/// Covers T4, G1.
#[tokio::test(start_paused = true)]
async fn validity_counts_from_when_the_batch_was_sent() {
    let (store, locks) = client(2);
    store.state().trouble = Some(Trouble::ArrivesAfter(SECOND));
    let acquiring = (0..200).map(|n| {
        let lock = locks.lock(format!("k{n}")).ttl(3 * SECOND);
        let clock = Arc::clone(store.info().clock().unwrap());
        tokio::spawn(async move {
            let guard = lock.try_acquire().await.unwrap();
            guard.held_until().unwrap().since(clock.now())
        })
    });
    let left = finish(acquiring.collect()).await;
    let expected = Ttl::new(3 * SECOND).unwrap().validity() - SECOND - ONE_WAY;
    assert!(left[2..].iter().all(|left| *left == expected), "{left:?}");
}

/// Covers T4, G4, E2.
#[tokio::test(start_paused = true)]
async fn unusable_response_neither_fails_an_acquisition_nor_reports_a_loss() {
    use Trouble::{Denied, DisconnectsAfterCommit, FailsAfterCommit, LacksAResult, SwapsKinds};
    let corrupt = FailsAfterCommit(ErrorKind::Corrupt);
    for trouble in [Denied, corrupt, DisconnectsAfterCommit, LacksAResult, SwapsKinds] {
        let (store, locks) = client(10);
        store.memory.take_over("k5").unwrap();
        store.state().trouble = Some(trouble);
        let results = finish(start(&locks, "k", 10)).await;
        assert_eq!(failed(&results), [(5, ErrorKind::Contended)], "{trouble:?}");
        store.state().trouble = None;
        assert_eq!(failed(&release(results.into_iter().flatten().collect()).await), []);

        let guards = finish(start(&locks, "second", 10)).await.into_iter().flatten().collect();
        store.state().trouble = Some(trouble);
        assert_eq!(failed(&release(guards).await), [], "{trouble:?}");
        assert_eq!(store.held().await, 1, "{trouble:?}");
    }
}

/// Covers T4, U1, G4.
#[tokio::test(start_paused = true)]
async fn lost_response_is_undone_for_acquisitions_and_confirmed_for_releases() {
    let (store, locks) = client(10);
    let guards = acquire(&locks, 10).await;
    store.state().trouble = Some(Trouble::FailsAfterCommit(ErrorKind::Unavailable));
    let releasing = guards.into_iter().map(|guard| tokio::spawn(guard.release_or_keep()));
    let kept: Vec<_> =
        finish(releasing.collect()).await.into_iter().flat_map(Result::err).collect();
    assert_eq!(kept.len(), 8);
    for error in kept {
        error.into_guard().unwrap().release().await.unwrap();
    }
    assert_eq!(failed(&finish(start(&locks, "k", 10)).await).len(), 8);
    locks.drain().await;
    assert_eq!(store.held().await, 0);
}

/// Covers T4, G3, G4.
#[tokio::test(start_paused = true)]
async fn lease_is_renewed_until_its_release_is_sent_and_not_after() {
    let (store, locks) = client(1);
    let acquiring = (0..300).map(|n| locks.lock(format!("k{n}")).ttl(6 * SECOND));
    let guards = finish(acquiring.map(|lock| tokio::spawn(lock.acquire())).collect()).await;
    let guards: Vec<_> = guards.into_iter().map(Result::unwrap).collect();
    let early = guards[2].lease();
    let late = guards[299].lease();
    store.state().trouble = Some(Trouble::ArrivesAfter(SECOND));
    let releasing = tokio::spawn(release(guards));
    sleep(SECOND / 2).await;
    assert!(!early.is_held() && late.is_held());
    assert_eq!(failed(&releasing.await.unwrap()), []);
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn owners_that_wait_or_are_waited_for_stay_out_of_batches() {
    let (store, locks) = client(10);
    let guards = acquire(&locks, 10).await;
    let waiting = (0..10).map(|n| tokio::spawn(locks.lock(format!("k{n}")).acquire())).collect();
    sleep(SECOND).await;
    store.state().batches.clear();
    assert_eq!(failed(&release(guards).await), []);
    let guards = finish(waiting).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(failed(&release(guards).await), []);
    assert_eq!(store.state().batches, Vec::<Vec<BatchOperation>>::new());
}

#[derive(Debug)]
struct Requests(Sender<(Verb, RequestOutcome, Duration)>);

impl Observer for Requests {
    fn on_event(&self, event: &Event) {
        if let EventKind::Request { verb, outcome, took, .. } = event.kind()
            && event.key().as_str() == "k5"
        {
            let _ = self.0.send((*verb, *outcome, *took));
        }
    }
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn each_member_reports_its_own_request() {
    let (sender, events) = channel();
    let locks = LockClient::builder(Store::new(10)).observer(Requests(sender)).build().unwrap();
    assert_eq!(failed(&release(acquire(&locks, 10).await).await), []);
    let next = || events.recv_timeout(30 * SECOND).unwrap();
    assert_eq!(next(), (Verb::TryAcquire, RequestOutcome::Granted, ROUND_TRIP));
    assert_eq!(next(), (Verb::Release, RequestOutcome::Released, ROUND_TRIP));
}

/// A failed request would feed the alerts, although the store has responded.
///
/// Covers T4.
#[tokio::test(start_paused = true)]
async fn incomplete_batch_is_resent_and_not_reported_as_a_failure() {
    let (sender, events) = channel();
    let store = Store::new(10);
    store.state().trouble = Some(Trouble::Incomplete);
    let locks = LockClient::builder(store).observer(Requests(sender)).build().unwrap();
    let _guards = acquire(&locks, 10).await;
    let next = || events.recv_timeout(30 * SECOND).unwrap();
    assert_eq!(next(), (Verb::TryAcquire, RequestOutcome::Answered, ROUND_TRIP));
    assert_eq!(next(), (Verb::TryAcquire, RequestOutcome::Granted, ROUND_TRIP));
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn batches_count_by_their_operations() {
    let (store, locks) = client(256);
    store.state().trouble = Some(Trouble::ArrivesAfter(SECOND));
    let acquiring = start(&locks, "k", 2_000);
    sleep(SECOND / 2).await;
    let in_flight: usize = store.state().batches.iter().map(Vec::len).sum();
    assert!((128..=256).contains(&in_flight), "{in_flight}");
    assert_eq!(failed(&finish(acquiring).await), []);
}

/// Covers T4.
#[tokio::test(start_paused = true)]
async fn answered_batch_does_not_use_up_the_timeout_of_a_skipped_member() {
    let (store, locks) = client(256);
    store.state().trouble = Some(Trouble::ArrivesAfter(SECOND));
    let began = Instant::now();
    let _first = start(&locks, "k", 5);
    assert_eq!(failed(&finish(start(&locks, "stuck", 1)).await), [(0, ErrorKind::Unavailable)]);
    assert!(began.elapsed() >= 3 * SECOND, "{:?}", began.elapsed());
}

/// Covers T4, U1.
#[tokio::test(start_paused = true)]
async fn batch_is_not_resent_after_a_member_has_left() {
    let (store, locks) = client(256);
    store.state().trouble = Some(Trouble::DisconnectsAfterCommit);
    let mut acquiring = start(&locks, "k", 10);
    sleep(ONE_WAY).await;
    acquiring.pop().unwrap().abort();
    assert_eq!(failed(&finish(acquiring).await), []);
    assert_eq!(store.state().batches.len(), 1);
}
