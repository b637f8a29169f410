//! API servers whose `Date` is wrong or missing, and Leases that are deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use http::Method;
use http::header::DATE;
use lock_core::LockClient;
use lock_kubernetes::KubernetesProvider;
use serde_json::Value;

use crate::support::{Namespace, patient, until};

/// Connects through a front end whose clock is ahead by this many seconds.
async fn shifted(namespace: &Namespace, seconds: i64) -> LockClient {
    patient(namespace.intercepted(move |request, real| async move {
        let mut response = real.send(request).await?;
        let now = SystemTime::now();
        let shift = Duration::from_secs(seconds.unsigned_abs());
        let date = httpdate::fmt_http_date(if seconds < 0 { now - shift } else { now + shift });
        response.headers_mut().insert(DATE, date.parse().unwrap());
        Ok(response)
    }))
    .await
}

/// No skew is allowed for here, so only the client's own clock can prevent an early takeover.
///
/// Covers E1, F1, G1.
#[tokio::test]
async fn a_front_end_with_a_wrong_clock_never_ends_a_lease_early() {
    let namespace = Namespace::create().await;
    let race = async |holder: i64, waiter: i64| {
        let key = format!("{holder} against {waiter}");
        let holder = shifted(&namespace, holder).await;
        let waiter = shifted(&namespace, waiter).await;
        let first =
            holder.lock(&key).ttl(Duration::from_secs(8)).no_renewal().acquire().await.unwrap();
        let eager = lock_core::Backoff::fixed(Duration::from_millis(200));
        let second = waiter.lock(&key).retry(eager).acquire().await.unwrap();
        assert!(!first.is_held(), "{key}: two holders");
        assert!(second.fencing_token() > first.fencing_token(), "{key}");
    };
    tokio::join!(
        race(0, 2),
        race(0, 20),
        race(-2, 0),
        race(-20, 0),
        race(-20, 20),
        race(0, 120),
        race(-120, 0)
    );
}

/// Covers W3.
#[tokio::test]
async fn nothing_is_granted_or_renewed_without_a_date() {
    let namespace = Namespace::create().await;
    let removes = Arc::new(AtomicBool::new(false));
    let is_removed = Arc::clone(&removes);
    let config = namespace.intercepted(move |request, real| {
        let is_removed = is_removed.load(Ordering::SeqCst);
        async move {
            let mut response = real.send(request).await?;
            if is_removed {
                response.headers_mut().remove(DATE);
            }
            Ok(response)
        }
    });
    let locks = patient(config.clone()).await;
    let guard = locks.lock("held").acquire().await.unwrap();
    removes.store(true, Ordering::SeqCst);
    let connected = KubernetesProvider::connect(config).await.map(drop);
    for result in [connected, guard.renew().await, locks.lock("free").try_acquire().await.map(drop)]
    {
        let error = result.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains("`Date`"), "{error}");
    }
    assert_eq!(namespace.lease("free").await, Value::Null);
}

/// Covers F1, R-5.
#[tokio::test]
async fn tokens_grow_when_a_lease_is_deleted_within_the_second_of_its_grant() {
    let namespace = Namespace::create().await;
    let locks = namespace.locks().await;
    let mut last = 0;
    let mut within_a_second = 0;
    until(async || {
        let guard = locks.lock("k").try_acquire().await.unwrap();
        let token = guard.fencing_token().unwrap().as_u64();
        assert!(token > last, "{token} after {last}");
        within_a_second += u32::from(token / 1_000_000 == last / 1_000_000);
        last = token;
        guard.forget();
        namespace.expect(Method::DELETE, &namespace.path("k"), Value::Null).await;
        within_a_second == 10
    })
    .await;
}
