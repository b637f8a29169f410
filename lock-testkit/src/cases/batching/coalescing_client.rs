//! A client that coalesces its requests while they fail, arrive late or are cancelled (T4).

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::backend::{
    Batch, BatchOperation, BatchResponse, Claim, Effect, Grant, ProviderInfo, RenewBatch, Verb,
    async_trait,
};
use lock_core::clock::Clock;
use lock_core::{
    CancellationToken, Error, ErrorKind, Lock, LockClient, LockGuard, LockKey, LockProvider, Result,
};
use lock_memory::{Fault, Faults, Faulty};

use super::batch_renewal::key;
use super::coalescing::lacks_coalescing;
use crate::cases::support::{expect_held, grant, together};
use crate::subject::Subject;

/// The number of concurrent acquisitions in each round.
const MEMBERS: usize = 12;

/// Long enough for an undo to overtake a batch, but well below the request timeout.
const LATE_BY: Duration = Duration::from_millis(200);

/// What happens to the next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    None,
    /// It fails with this kind of error before it reaches the store.
    Fails(ErrorKind),
    LosesItsResponse,
    /// It reaches the store twice, and the client sees the second response.
    IsRepeated,
    /// It reaches the store after a delay, even if the client has abandoned it.
    ArrivesLate,
}

/// A provider whose batches suffer faults. Single requests are slightly delayed, because a client
/// has no reason to coalesce requests that complete immediately.
#[derive(Debug)]
struct Unreliable {
    store: Arc<dyn LockProvider>,
    singles: Faulty<Arc<dyn LockProvider>>,
    info: ProviderInfo,
    clock: Arc<dyn Clock>,
    script: Mutex<Script>,
}

#[derive(Debug, Default)]
struct Script {
    /// The trouble for the next batch, and a token to cancel when that batch is sent.
    next: Option<(Trouble, CancellationToken)>,
    /// Cancelled once the late batch, if there is one, has reached the store.
    arrived: Option<CancellationToken>,
}

impl Unreliable {
    fn new(subject: &Subject) -> Self {
        let store = Arc::clone(subject.provider());
        let faults = Faults::new();
        for verb in [Verb::TryAcquire, Verb::Release] {
            faults.always(verb, Fault::DelayAnswer(Duration::from_millis(1)));
        }
        Self {
            singles: faults.around(Arc::clone(&store)),
            // The first two requests take every slot, so the others wait and share one. Otherwise
            // a busy machine can let each of them leave before the next has started.
            info: store.info().clone().with_resending(true).with_max_requests(2),
            clock: Arc::clone(subject.clock()),
            script: Mutex::default(),
            store,
        }
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        locked(&self.script)
    }

    /// Schedules trouble, and returns a token that is cancelled when a batch runs into it.
    fn schedule(&self, trouble: Trouble) -> CancellationToken {
        let sent = CancellationToken::new();
        self.script().next = Some((trouble, sent.clone()));
        sent
    }

    /// Waits until no request is in flight, and checks that the client has sent a batch.
    async fn settle(&self, locks: &LockClient, sent: &CancellationToken) {
        assert!(sent.is_cancelled(), "guarantee T4: concurrent operations should share a request");
        locks.drain().await;
        let arrived = self.script().arrived.take();
        if let Some(arrived) = arrived {
            arrived.cancelled().await;
        }
    }
}

fn batches(store: &dyn LockProvider) -> &dyn Batch {
    store.as_batch().expect("the provider should support batches")
}

impl LockProvider for Unreliable {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.singles.lock(claim)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(self)
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        Some(self)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl RenewBatch for Unreliable {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        batches(&*self.store).renew_batch(claims).await
    }

    fn group(&self, key: &LockKey) -> u64 {
        batches(&*self.store).group(key)
    }

    fn shard(&self, key: &LockKey) -> u64 {
        batches(&*self.store).shard(key)
    }
}

#[async_trait]
impl Batch for Unreliable {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        let apply = || batches(&*self.store).apply_batch(batch);
        let Some((trouble, sent)) = self.script().next.take() else { return apply().await };
        sent.cancel();

        match trouble {
            Trouble::None => apply().await,
            Trouble::Fails(kind) => {
                Err(Error::new(kind, "injected").with_effect(Effect::NotApplied))
            }
            Trouble::LosesItsResponse => {
                apply().await?;
                let error = Error::new(ErrorKind::Unavailable, "injected: the response was lost");
                Err(error.with_effect(Effect::Unknown))
            }
            Trouble::IsRepeated => {
                apply().await?;
                apply().await
            }
            Trouble::ArrivesLate => {
                let store = Arc::clone(&self.store);
                let batch = batch.to_vec();
                let delay = self.clock.sleep(LATE_BY);
                let arrived = CancellationToken::new();
                self.script().arrived = Some(arrived.clone());
                let late = tokio::spawn(async move {
                    let _arrived = arrived.drop_guard();
                    delay.await;
                    batches(&*store).apply_batch(&batch).await
                });
                late.await.expect("a late batch should not panic")
            }
        }
    }
}

/// Acquires all keys concurrently. Every third acquisition is dropped as soon as a batch is `sent`.
async fn acquire_most(
    locks: &LockClient,
    keys: &[LockKey],
    sent: &CancellationToken,
) -> Vec<LockGuard> {
    let mut guards: Vec<_> = keys.iter().map(|_| None).collect();
    together(keys.iter().zip(&mut guards).enumerate().map(async |(number, (key, guard))| {
        tokio::select! {
            biased;
            () = sent.cancelled(), if number % 3 == 2 => {}
            result = locks.lock(key.clone()).acquire() => {
                *guard = Some(result.expect("guarantee T4: a free key should be acquired"));
            }
        }
    }))
    .await;
    guards.into_iter().flatten().collect()
}

/// Concurrent acquisitions and releases of separate keys share batches that suffer one fault after
/// another, while some members are cancelled. Every guard holds its key, and no key stays locked.
pub(crate) async fn t4_g5_u1_faults_and_cancellations_leave_no_coalesced_key_locked(
    subject: &Subject,
) {
    if lacks_coalescing(subject) || subject.is_too_slow_for_tombstones() {
        return;
    }
    let provider = Arc::new(Unreliable::new(subject));
    let locks = subject.configured(LockClient::builder(Arc::clone(&provider))).build().unwrap();

    let troubles = [
        Trouble::None,
        Trouble::Fails(ErrorKind::Unavailable),
        Trouble::Fails(ErrorKind::Corrupt),
        Trouble::LosesItsResponse,
        Trouble::IsRepeated,
        Trouble::ArrivesLate,
    ];

    for (round, trouble) in troubles.into_iter().enumerate() {
        let keys: Vec<_> =
            (0..MEMBERS).map(|n| key(subject, format_args!("{round}/{n}"))).collect();
        let sent = provider.schedule(trouble);
        let mut guards = acquire_most(&locks, &keys, &sent).await;
        provider.settle(&locks, &sent).await;
        for guard in &guards {
            expect_held(&subject.lock(guard.key(), subject.long())).await;
        }

        // An owner that had to retry releases by itself, so add some that did not.
        let more: Vec<_> =
            keys.iter().map(|key| LockKey::new(format!("{key}+")).unwrap()).collect();
        guards.extend(acquire_most(&locks, &more, &CancellationToken::new()).await);

        let sent = provider.schedule(trouble);
        let may_fail =
            matches!(trouble, Trouble::Fails(ErrorKind::Unavailable) | Trouble::LosesItsResponse);
        together(guards.into_iter().map(async |guard| match guard.release().await {
            Err(error) if !(may_fail && error.is_unavailable()) => {
                panic!("guarantee T4: a release failed after {trouble:?} in a batch: {error:#}")
            }
            _ => {}
        }))
        .await;

        provider.settle(&locks, &sent).await;
        for key in keys.iter().chain(&more) {
            grant(&subject.lock(key, subject.long())).await;
        }
    }
}
