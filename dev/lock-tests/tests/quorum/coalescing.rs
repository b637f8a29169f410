//! Batches of acquisitions and releases on a quorum of memory stores, in virtual time.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use lock_core::backend::BatchOperation::{Acquire, Release};
use lock_core::backend::{
    Attempt, Batch as _, BatchOperation, BatchResponse, Claim, Effect, ProviderInfo, RenewBatch,
    Renewal, async_trait,
};
use lock_core::{Error, ErrorKind, FencingToken, Lock, LockProvider, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_quorum::{NodeBatch, Quorum};
use lock_testkit::{Outcome, Pace, Subject, cases, check};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(30);

/// A memory store whose batches skip the keys that start with `skip`.
#[derive(Clone, Debug)]
struct Node {
    store: MemoryProvider,
    /// Affects and records individual requests.
    singles: Faults,
    /// Affects each acquisition in a batch. The first error is that of the whole batch.
    members: Faults,
    batches: Arc<AtomicUsize>,
}

impl LockProvider for Node {
    fn info(&self) -> &ProviderInfo {
        self.store.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.singles.around(self.store.clone()).lock(claim)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        self.store.as_renew_batch()
    }
}

#[async_trait]
impl NodeBatch for Node {
    async fn apply_batch_above(
        &self,
        operations: &[BatchOperation],
        floor: Option<FencingToken>,
    ) -> Result<Vec<Option<BatchResponse>>> {
        self.batches.fetch_add(1, Relaxed);
        let mut responses = Vec::new();
        for operation in operations {
            responses.push(match operation {
                _ if operation.claim().key().as_str().starts_with("skip") => None,
                Release(_) => self.store.apply_batch(std::slice::from_ref(operation)).await?[0],
                Acquire(claim) => {
                    let lock = self.members.around(self.store.clone()).lock(claim.clone());
                    let above = lock.as_fencing_floor().unwrap();
                    match above.try_acquire_above(floor.unwrap()).await? {
                        Attempt::Granted(grant) => Some(BatchResponse::Granted(grant)),
                        Attempt::Held(busy) => Some(BatchResponse::Held(busy)),
                        Attempt::Undone => None,
                    }
                }
            });
        }
        Ok(responses)
    }
}

impl Node {
    /// Gives the claim's key to another owner on this node.
    async fn occupy(&self, claim: &Claim) {
        let rival = self.store.lock(self::claim(claim.key().as_str()));
        assert_matches!(rival.try_acquire().await, Ok(Attempt::Granted(_)));
    }

    async fn is_free(&self, claim: &Claim) -> bool {
        self.store.as_inspect().unwrap().inspect(claim.key()).await.unwrap().is_free()
    }
}

fn quorum() -> (Quorum, [Node; 3]) {
    let nodes = [(); 3].map(|()| Node {
        store: MemoryProvider::new(),
        singles: Faults::new(),
        members: Faults::new(),
        batches: Arc::default(),
    });
    (Quorum::coalescing(nodes.clone()).unwrap(), nodes)
}

fn claim(key: &str) -> Claim {
    Claim::mint(key, TTL).unwrap()
}

async fn acquire(quorum: &Quorum, claims: &[&Claim]) -> Result<Vec<Option<BatchResponse>>> {
    let batch: Vec<_> = claims.iter().map(|&claim| Acquire(claim.clone())).collect();
    quorum.apply_batch(&batch).await
}

fn is_granted(response: &Option<BatchResponse>) -> bool {
    matches!(response, Some(BatchResponse::Granted(_)))
}

/// Asserts that the client will send each operation again, and undo those that it abandons.
#[track_caller]
fn assert_in_doubt(error: &Error) {
    assert!(lock_core::__private::is_partial(error), "{error:?}");
    assert_eq!(error.effect(), Effect::Unknown, "{error:?}");
}

/// Covers T4, Q1.
#[test]
fn passes_the_suites_cases_for_batches() {
    let applies = |name: &str| name.starts_with("t4_") && !name.starts_with("t4_m3_");
    for case in cases::all().into_iter().filter(|case| applies(case.name)) {
        let outcome =
            check("coalescing", Pace::Paused, case, || async { Subject::new(quorum().0) });
        assert_matches!(outcome, Ok(Outcome::Shown), "{case:?}: {outcome:?}");
    }
}

/// Covers T4, Q1.
#[tokio::test(start_paused = true)]
async fn each_node_gets_one_request() {
    let (quorum, nodes) = quorum();
    // The first grant tells the quorum what to propose.
    let _ = quorum.lock(claim("first")).try_acquire().await.unwrap();
    sleep(SECOND).await;
    nodes.iter().for_each(|node| node.singles.forget_calls());
    // Left to themselves, the nodes would now issue three different tokens.
    for (node, key) in [(1, "a"), (2, "a"), (2, "b")] {
        nodes[node].occupy(&claim(key)).await;
    }
    let old = claim("old");
    let new = claim("new");
    assert!(acquire(&quorum, &[&old, &claim("other")]).await.unwrap().iter().all(is_granted));
    let responses = quorum.apply_batch(&[Release(old), Acquire(new)]).await.unwrap();
    assert!(responses[0] == Some(BatchResponse::Released) && is_granted(&responses[1]));
    sleep(SECOND).await;
    for node in nodes {
        assert_eq!((node.batches.load(Relaxed), node.singles.calls().len()), (2, 0));
    }
}

/// Covers T4, Q1.
#[tokio::test(start_paused = true)]
async fn split_vote_is_skipped_once_it_is_rolled_back() {
    let (quorum, [first, second, third]) = quorum();
    let split = claim("split");
    let free = claim("free");
    second.occupy(&split).await;
    third.occupy(&split).await;
    first.singles.always(Verb::Release, Fault::Late(SECOND / 100));
    let responses = acquire(&quorum, &[&split, &free]).await.unwrap();
    assert!(responses[0].is_none() && is_granted(&responses[1]), "{responses:?}");
    assert!(first.is_free(&split).await);
}

/// Covers T4, Q1, U1.
#[tokio::test(start_paused = true)]
async fn minority_grant_that_remains_is_not_a_skip() {
    let (quorum, [first, second, third]) = quorum();
    let split = claim("split");
    second.occupy(&split).await;
    third.occupy(&split).await;
    first.singles.always(Verb::Release, Fault::unavailable());
    assert_in_doubt(&acquire(&quorum, &[&split, &claim("free")]).await.unwrap_err());
}

/// The batch's rollback is still on its way to the first node, and would free a new grant there.
///
/// Covers E1, T4, Q1.
#[tokio::test(start_paused = true)]
async fn lock_knows_of_a_rollback_that_its_batch_has_sent() {
    let (quorum, [first, second, third]) = quorum();
    let claim = claim("k");
    let lock = quorum.lock(claim.clone());
    second.occupy(&claim).await;
    third.occupy(&claim).await;
    first.singles.always(Verb::Release, Fault::Late(20 * SECOND));
    acquire(&quorum, &[&claim]).await.unwrap_err();
    second.store.expire_now(claim.key());
    let attempt = lock.try_acquire().await;
    assert!(!matches!(attempt, Ok(Attempt::Granted(_))), "{attempt:?}");
}

/// The third node grants late with a larger token, and is then needed for a majority.
///
/// Covers F1, T4, Q1.
#[tokio::test(start_paused = true)]
async fn lock_keeps_the_token_that_its_batch_agreed_on() {
    let (quorum, [first, _, third]) = quorum();
    let other = third.store.lock(claim("other"));
    let claim = claim("k");
    let ahead = FencingToken::new(1 << 52).unwrap();
    let _ = other.as_fencing_floor().unwrap().try_acquire_above(ahead).await.unwrap();
    third.members.always(Verb::TryAcquire, Fault::Late(SECOND / 100));
    let lock = quorum.lock(claim.clone());
    let responses = acquire(&quorum, &[&claim]).await.unwrap();
    let [Some(BatchResponse::Granted(grant))] = responses[..] else { panic!("{responses:?}") };
    sleep(SECOND).await;
    first.singles.set_down(true);
    assert_eq!(lock.renew(claim.ttl()).await.unwrap(), Renewal::Renewed(grant));
}

/// Covers T4, Q1.
#[tokio::test(start_paused = true)]
async fn batch_is_unavailable_only_if_every_operation_is() {
    let (quorum, nodes) = quorum();
    nodes.iter().for_each(|node| node.singles.set_down(true));
    assert_in_doubt(&acquire(&quorum, &[&claim("skip"), &claim("a")]).await.unwrap_err());
    for node in &nodes[1..] {
        node.members.set_down(true);
    }
    let error = acquire(&quorum, &[&claim("b"), &claim("c")]).await.unwrap_err();
    assert!(error.is_unavailable() && error.effect() == Effect::Unknown, "{error:?}");
}

/// Covers T4, Q1.
#[tokio::test(start_paused = true)]
async fn operations_of_a_rejected_batch_reach_the_node_individually() {
    let (quorum, nodes) = quorum();
    let denied = Error::new(ErrorKind::Denied, "injected").with_effect(Effect::NotApplied);
    for node in &nodes {
        node.members.always(Verb::TryAcquire, Fault::Fail(denied.clone()));
    }
    assert!(acquire(&quorum, &[&claim("a"), &claim("b")]).await.unwrap().iter().all(is_granted));
}

/// Covers T4, Q1.
#[tokio::test(start_paused = true)]
async fn slow_operation_delays_the_others_by_one_node_timeout() {
    let (quorum, nodes) = quorum();
    for node in &nodes {
        node.singles.always(Verb::TryAcquire, Fault::DelayAnswer(SECOND));
    }
    let began = Instant::now();
    assert_in_doubt(&acquire(&quorum, &[&claim("skip"), &claim("a")]).await.unwrap_err());
    assert_eq!(began.elapsed(), Quorum::DEFAULT_NODE_TIMEOUT);
}

/// Covers T4, Q1.
#[tokio::test(start_paused = true)]
async fn frozen_minority_is_not_waited_for() {
    let (quorum, nodes) = quorum();
    nodes[0].members.always(Verb::TryAcquire, Fault::DelayAnswer(100 * SECOND));
    let began = Instant::now();
    assert!(acquire(&quorum, &[&claim("a"), &claim("b")]).await.unwrap().iter().all(is_granted));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

/// Covers T4, G4, Q1.
#[tokio::test(start_paused = true)]
async fn release_of_a_lock_lost_on_a_majority_is_not_confirmed() {
    let (quorum, nodes) = quorum();
    let claim = claim("k");
    acquire(&quorum, &[&claim]).await.unwrap();
    sleep(SECOND).await;
    nodes[1..].iter().for_each(|node| node.store.expire_now(claim.key()));
    assert_eq!(quorum.apply_batch(&[Release(claim)]).await.unwrap(), [None]);
}
