//! Sharing a Lease with client-go's leader election, as `kube-scheduler` runs it.

use std::time::{Duration, Instant, SystemTime};

use lock_core::{Backoff, LockClient};
use lock_harness::kubernetes::ADMIN;
use lock_harness::{Process, Signal};
use serde_json::json;

use crate::support::{Namespace, PATIENCE, soon, until};

/// A contender that would take a Lease after two seconds, if it went by its own duration.
const EAGER: [f32; 3] = [2.0, 1.5, 0.2];
/// A contender that keeps its Lease on a slow machine.
const STEADY: [f32; 3] = [180.0, 170.0, 0.2];
/// A contender that renews once after acquiring, and then not for minutes. client-go fails to
/// release its Lease if it is stopped during a renewal.
const IDLE: [f32; 3] = [180.0, 170.0, 120.0];

fn start(namespace: &Namespace, seconds: [f32; 3]) -> Process {
    namespace.server.contender(ADMIN, &namespace.name, "k", seconds)
}

async fn until_logged(contender: &Process, text: &str) {
    until(async || contender.log().to_lowercase().contains(text)).await;
}

async fn leader(namespace: &Namespace, seconds: [f32; 3]) -> Process {
    let contender = start(namespace, seconds);
    until_logged(&contender, "successfully acquired lease").await;
    contender
}

fn an_hour_ago() -> String {
    humantime::format_rfc3339_micros(SystemTime::now() - Duration::from_hours(1)).to_string()
}

async fn is_contended(locks: &LockClient) -> bool {
    locks.lock("k").try_acquire().await.is_err_and(|error| error.is_contended())
}

/// Covers E1, X1.
#[tokio::test]
async fn client_go_waits_for_our_lock_and_takes_it_after_the_release() {
    let namespace = Namespace::create().await;
    let guard = namespace.locks().await.lock("k").acquire().await.unwrap();
    let ours = namespace.holder("k").await;
    let contender = start(&namespace, EAGER);
    until_logged(&contender, "attempting to acquire leader lease").await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(namespace.holder("k").await, ours);
    guard.release().await.unwrap();
    let released = Instant::now();
    until_logged(&contender, "successfully acquired lease").await;
    assert!(released.elapsed() < PATIENCE / 2, "client-go waited for the lease to expire");
}

/// client-go goes by our duration and its own stopwatch, whatever our clock says.
///
/// Covers E1, T1.
#[tokio::test]
async fn client_go_waits_for_as_long_as_our_renewals_last() {
    let namespace = Namespace::create().await;
    let ttl = Duration::from_secs(6);
    let guard = namespace.locks().await.lock("k").no_renewal().acquire().await.unwrap();
    let contender = start(&namespace, EAGER);
    until_logged(&contender, "attempting to acquire leader lease").await;
    tokio::time::sleep(ttl).await;
    let renewed = Instant::now();
    guard.renew_to(ttl).await.unwrap();
    namespace.patch("k", json!({"spec": {"renewTime": an_hour_ago()}})).await;
    until_logged(&contender, "successfully acquired lease").await;
    assert!(renewed.elapsed() > ttl && !guard.is_held());
}

/// Each write of ours would make the leader's next renewal fail.
///
/// Covers E1, I1, N1, X1.
#[tokio::test]
async fn we_wait_for_client_go_without_writing() {
    let namespace = Namespace::create().await;
    let contender = leader(&namespace, IDLE).await;
    until(async || {
        let spec = &namespace.lease("k").await["spec"];
        spec["renewTime"] != spec["acquireTime"]
    })
    .await;

    let (locks, log) = namespace.logged().await;
    let waiter = tokio::spawn(locks.lock("k").retry(Backoff::fixed(PATIENCE)).acquire());
    until(async || log.count("WATCH 200") > 0).await;
    let occupancy = locks.inspect("k").await.unwrap();
    let holder = occupancy.holder().unwrap();
    assert!(holder.is_foreign() && is_contended(&locks).await && !waiter.is_finished());
    assert_eq!(holder.metadata().to_string(), namespace.holder("k").await);
    assert_eq!(log.count("PUT"), 0);

    let transitions =
        async || namespace.lease("k").await["spec"]["leaseTransitions"].as_i64().unwrap();
    let before = transitions().await;
    contender.signal(Signal::TERM);
    let _guard = soon(waiter).await.unwrap().unwrap();
    assert_eq!(transitions().await, before + 1);
}

/// Covers T1, X1.
#[tokio::test]
async fn one_attempt_takes_the_lease_of_a_dead_leader() {
    let namespace = Namespace::create().await;
    leader(&namespace, EAGER).await.kill();
    let locks = namespace.locks().await;
    until(async || locks.inspect("k").await.unwrap().is_free()).await;
    assert!(!namespace.holder("k").await.is_empty());
    drop(namespace.locks().await.lock("k").try_acquire().await.unwrap());
}

/// Covers E1, X1.
#[tokio::test]
async fn a_leader_whose_clock_is_behind_keeps_its_lease() {
    let namespace = Namespace::create().await;
    let spec =
        json!({"holderIdentity": "go", "renewTime": an_hour_ago(), "leaseDurationSeconds": 600});
    namespace.patch("k", json!({"spec": spec})).await;
    assert!(is_contended(&namespace.locks().await).await);
}

/// Covers E1.
#[tokio::test]
async fn a_frozen_leader_that_is_stopped_does_not_free_our_lock() {
    let namespace = Namespace::create().await;
    let mut contender = leader(&namespace, [8.0, 7.0, 0.2]).await;
    contender.freeze();
    let guard = namespace.locks().await.lock("k").acquire().await.unwrap();
    let ours = namespace.holder("k").await;
    contender.signal(Signal::TERM);
    contender.thaw();
    until(async || !contender.is_running()).await;
    assert!(is_contended(&namespace.locks().await).await);
    guard.renew().await.unwrap();
    assert_eq!(namespace.holder("k").await, ours);
}

/// This is the documented exception: what a stopped leader leaves behind lets another one in.
///
/// Covers G2, X1.
#[tokio::test]
async fn our_lock_is_lost_if_client_go_takes_an_emptied_lease() {
    let namespace = Namespace::create().await;
    let locks = namespace.locks().await;
    let guard = locks.lock("k").acquire().await.unwrap();
    let ours = namespace.holder("k").await;
    let empty = json!({"spec": {"holderIdentity": ""}});
    namespace.patch("k", empty.clone()).await;
    assert!(is_contended(&locks).await);
    guard.renew().await.unwrap();
    assert_eq!(namespace.holder("k").await, ours);

    namespace.patch("k", empty).await;
    let _contender = leader(&namespace, STEADY).await;
    let theirs = namespace.holder("k").await;
    assert!(namespace.lease("k").await["metadata"]["annotations"]["leasehold/record"].is_string());
    assert!(guard.renew().await.unwrap_err().is_lost());
    assert_eq!(namespace.holder("k").await, theirs);
}
