//! Behaviour after the store loses its data (fault R-5).

use lock_core::Capability;
use lock_core::backend::Renewal;

use crate::cases::support::{elapsed, expect_not_held, grant, release, renew};
use crate::subject::Subject;

/// Fencing tokens keep increasing after the store loses its data, because the resource they protect
/// still exists.
pub(crate) async fn f1_r5_tokens_grow_after_the_store_has_lost_its_data(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }
    let Some(lose_data) = subject.lose_data() else { return };

    for mode in subject.modes() {
        let key = subject.key(&format!("{mode}"));
        let mut last = None;
        for round in 0..4 {
            for _ in 0..20 {
                let lock = subject.lock_in(mode, &key, subject.long());
                let token = grant(&lock).await;
                assert!(
                    token > last,
                    "guarantee F1: {lock} ({mode}) should get a greater token than the previous \
                     {last:?}, but got {token:?} after {round} data losses"
                );
                last = token;
                release(&lock).await;
            }

            lose_data.call(()).await;
            // Tokens may be seeded from the store's clock, which may be coarse.
            subject.pass(subject.lateness()).await;
        }
    }
}

/// After data loss, the holder's next request reports the loss and does not recreate the lease.
pub(crate) async fn t2_r5_a_lease_that_the_store_has_lost_is_not_brought_back(subject: &Subject) {
    let Some(lose_data) = subject.lose_data() else { return };
    for mode in subject.modes() {
        let key = subject.key(&format!("{mode}"));
        let lock = subject.lock_in(mode, &key, subject.long());
        grant(&lock).await;
        renew(&lock).await;

        lose_data.call(()).await;
        let response = lock.renew(lock.claim().ttl()).await.unwrap();
        assert!(
            response == Renewal::Lost,
            "guarantee T2: renewing {lock} ({mode}) after data loss should return `Lost`, but got \
             {response:?}"
        );

        let next = subject.lock(&key, subject.long());
        grant(&next).await;
        expect_not_held(&lock).await;
        release(&next).await;
    }
}

/// After data loss, a guard reports the loss at its next renewal.
pub(crate) async fn g2_r5_a_guard_learns_that_the_store_has_lost_its_data(subject: &Subject) {
    let Some(lose_data) = subject.lose_data() else { return };
    let client = subject.client();
    let key = subject.key("k");
    let acquire = client.lock(&key).ttl(subject.units(12));
    let guard = acquire.acquire().await.unwrap();

    lose_data.call(()).await;
    let began = subject.clock().now();
    let loss = guard.lost().await;
    let waited = elapsed(subject.clock(), began);

    assert!(
        loss.is_some(),
        "guarantee G2: the lock on `{key}` should be reported as lost, but was not"
    );
    let max = subject.units(12);
    assert!(
        waited < max,
        "guarantee G2: the loss of `{key}` should be reported within one TTL, but took {waited:?}"
    );
}

/// A waiter acquires the lock even if the store loses its data, queue and subscriptions.
pub(crate) async fn n1_r5_a_waiter_is_served_after_the_store_has_lost_its_data(subject: &Subject) {
    let Some(lose_data) = subject.lose_data() else { return };
    let client = subject.client();
    let key = subject.key("k");
    let holder = subject.client().lock(&key).acquire().await.unwrap();
    let retry = lock_core::Backoff::fixed(subject.units(1));
    let waiting = client.lock(&key).retry(retry).wait_at_most(subject.units(20)).acquire();
    let (waited, ()) = tokio::join!(waiting, async {
        subject.pass(subject.units(1)).await;
        lose_data.call(()).await;
    });
    let guard =
        waited.expect("guarantee N1: a waiter should acquire the lock even without a signal");
    guard.release().await.unwrap();
    holder.forget();
}
