//! Acquisitions and releases that share a transaction.

use std::assert_matches;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use lock_core::backend::{
    Attempt, BatchOperation, BatchResponse, Claim, Effect, Grant, Release, Renewal,
};
use lock_core::{LockClient, LockProvider as _, Result};
use lock_etcd::EtcdProvider;
use lock_harness::etcd::{Cluster, PREFIX};

use crate::requests::losing;
use crate::support::{
    Admin, TIMEOUT, TTL, claim, grant, provider, renew, unique_prefix, until, when_available,
};

type Responses = Vec<Option<BatchResponse>>;

fn claims(count: usize) -> Vec<Claim> {
    (0..count).map(|number| claim(&format!("k{number}"))).collect()
}

async fn apply(
    store: &EtcdProvider,
    operation: fn(Claim) -> BatchOperation,
    claims: &[Claim],
) -> Result<Responses> {
    let operations: Vec<_> = claims.iter().cloned().map(operation).collect();
    store.as_batch().unwrap().apply_batch(&operations).await
}

async fn grant_all(store: &EtcdProvider, claims: &[Claim]) -> Vec<Grant> {
    let responses = when_available(async || apply(store, BatchOperation::Acquire, claims).await);
    let granted = |response| match response {
        Some(BatchResponse::Granted(grant)) => grant,
        other => panic!("the key should be free, but got {other:?}"),
    };
    responses.await.into_iter().map(granted).collect()
}

/// Covers T4.
#[tokio::test]
async fn members_share_a_revision_but_not_a_lease_and_no_lease_is_left_over() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let store = provider(&[port], PREFIX).await;
    let admin = Admin::new(port);
    let (_holder, _) = grant(&provider(&[port], PREFIX).await, "k0").await;
    let claims = claims(4);
    let earlier = admin.leases();

    let responses = apply(&store, BatchOperation::Acquire, &claims).await.unwrap();
    assert_eq!(
        responses.iter().map(Option::is_some).collect::<Vec<_>>(),
        [false, true, true, true]
    );
    let [a, b, c] = [1, 2, 3].map(|number| admin.key(&format!("{PREFIX}k{number}/")));
    assert_eq!([a.modified, b.modified], [c.modified; 2]);
    assert!(a.lease != b.lease && b.lease != c.lease && c.lease != a.lease);

    let released = Some(BatchResponse::Released);
    let responses = apply(&store, BatchOperation::Release, &claims).await.unwrap();
    assert_eq!(responses, [None, released, released, released]);
    until("the leases are revoked", async || admin.leases() == earlier).await;
}

/// Covers T4, U1.
#[tokio::test]
async fn releases_revoke_the_leases_of_a_lost_batch() {
    let cluster = Cluster::single(&[]);
    let port = cluster.members[0].port;
    let (proxy, lost) = losing(port, "exclusive held owner");
    let admin = Admin::new(port);
    let store = provider(&[proxy.port], PREFIX).await;
    let claims = claims(3);
    let earlier = admin.leases();

    let error = apply(&store, BatchOperation::Acquire, &claims).await.unwrap_err();
    assert!(error.is_unavailable() && error.effect() == Effect::Unknown, "{error:?}");
    assert_eq!(lost.load(Ordering::SeqCst), 1);
    let strays: Vec<_> = admin.leases().into_iter().filter(|id| !earlier.contains(id)).collect();
    assert_eq!(strays.len(), claims.len());

    for claim in claims {
        let lock = store.lock(claim);
        assert_eq!(when_available(async || lock.release().await).await, Release::NotHeld);
    }
    let is_revoked = async || admin.leases().iter().all(|id| !strays.contains(id));
    until("the leases are revoked", is_revoked).await;
}

/// The keys of a batch have the same revision, so it cannot identify what a move replaces.
///
/// Covers G1.
#[tokio::test]
async fn move_of_one_member_does_not_settle_the_lost_move_of_another() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let (proxy, lost) = losing(port, " ttl=7200 ");
    let admin = Admin::new(port);
    let store = provider(&[proxy.port], &prefix).await;
    let claims = claims(2);
    let grants = grant_all(&store, &claims).await;
    let [stalled, other] = [0, 1].map(|index| store.lock(claims[index].clone()));
    until("the move is lost", async || {
        stalled.renew((TTL * 2).try_into().unwrap()).await.unwrap_err();
        lost.load(Ordering::SeqCst) > 0
    })
    .await;
    let moved = when_available(async || other.renew((TTL * 3).try_into()?).await).await;
    assert_eq!(moved, Renewal::Renewed(grants[1]));

    let before = admin.key(&format!("{prefix}k0/")).modified;
    assert_eq!(renew(&*stalled).await, Renewal::Renewed(grants[0]));
    assert!(admin.key(&format!("{prefix}k0/")).modified > before);
}

/// All the deletions arrive as events of one revision.
///
/// Covers T4, N1.
#[tokio::test]
async fn batch_of_releases_wakes_the_waiter_of_every_key() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let ports = [cluster.members[0].port];
    let store = provider(&ports, &prefix).await;
    let other = provider(&ports, &prefix).await;
    let claims = claims(40);
    grant_all(&store, &claims).await;
    let waiters = join_all(claims.iter().map(async |held| {
        let waiter = other.lock(claim(held.key().as_str()));
        let queue = waiter.as_queue().unwrap();
        let subscription = queue.subscribe().await.unwrap();
        let attempt = when_available(async || queue.try_acquire_or_enqueue().await).await;
        assert_matches!(attempt, Attempt::Held(_));
        (waiter, subscription)
    }))
    .await;

    when_available(async || apply(&store, BatchOperation::Release, &claims).await).await;
    for (waiter, mut subscription) in waiters {
        let signal = tokio::time::timeout(TIMEOUT, subscription.next()).await;
        assert_matches!(signal, Ok(Some(_)));
        let enqueue = async || waiter.as_queue().unwrap().try_acquire_or_enqueue().await;
        assert_matches!(when_available(enqueue).await, Attempt::Granted(_));
    }
}

/// Covers T4.
#[tokio::test]
async fn burst_succeeds_if_the_server_rejects_large_transactions() {
    let cluster = Cluster::single(&["--max-txn-ops=16"]);
    let port = cluster.members[0].port;
    let store = provider(&[port], PREFIX).await;
    let admin = Admin::new(port);
    let error = apply(&store, BatchOperation::Acquire, &claims(32)).await.unwrap_err();
    assert!(!error.is_unavailable() && error.effect() == Effect::NotApplied, "{error:?}");

    let client = LockClient::builder(store).request_timeout(TIMEOUT).build().unwrap();
    let guards = (0..32).map(|number| client.lock(format!("k{number}")).ttl(TTL).try_acquire());
    let guards = join_all(guards).await.into_iter().map(Result::unwrap);
    join_all(guards.map(async |guard| guard.release().await.unwrap())).await;
    assert_eq!(admin.keys(&format!("{PREFIX}k")), []);
}

/// Covers T4.
#[tokio::test]
async fn held_key_costs_the_other_members_no_time_on_a_slow_link() {
    let cluster = Cluster::common();
    let prefix = unique_prefix();
    let port = cluster.members[0].port;
    let relay = lock_testkit::Relay::start([lock_harness::loopback(port)]);
    let _holder = grant(&provider(&[port], &prefix).await, "k7").await;
    let store = provider(&[relay.addresses()[0].port()], &prefix).await;
    grant(&store, "first").await;
    let locks = LockClient::new(store);
    // An acquisition takes two round trips, and the default timeout leaves no time for a third.
    lock_testkit::internals::delay_responses(
        &relay,
        LockClient::DEFAULT_REQUEST_TIMEOUT.mul_f64(0.36),
    );
    let attempts = (0..8).map(|number| locks.lock(format!("k{number}")).try_acquire());
    let results = join_all(attempts).await;
    assert!(results[..7].iter().all(Result::is_ok), "{results:?}");
}
