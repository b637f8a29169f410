//! Responses that come from a proxy or a throttled server rather than from the Lease.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::Response;
use lock_core::LockClient;
use lock_kubernetes::kube::client::Body;
use serde_json::json;

use crate::support::{Namespace, PATIENCE, patient, soon, until};

/// The status with which to answer in the server's place, and how often that has happened.
type Script = Arc<Mutex<(Option<u16>, usize)>>;

async fn scripted(namespace: &Namespace) -> (LockClient, Script) {
    let script = Script::default();
    let shared = Arc::clone(&script);
    let config = namespace.intercepted(move |request, real| {
        let mut script = shared.lock().unwrap();
        let code = script.0;
        script.1 += usize::from(code.is_some());
        async move {
            let Some(code) = code else { return real.send(request).await };
            let date = httpdate::fmt_http_date(std::time::SystemTime::now());
            let response = Response::builder().status(code).header("date", date);
            let response = if code == 429 { response.header("retry-after", "8") } else { response };
            let reason = if code == 404 { "NotFound" } else { "Other" };
            let body = json!({"kind": "Status", "reason": reason}).to_string();
            Ok(response.body(Body::from(body.into_bytes())).unwrap())
        }
    });
    (patient(config).await, script)
}

/// Covers G3, W3.
#[tokio::test]
async fn neither_a_routers_404_nor_a_denial_after_503_is_final() {
    let namespace = Namespace::create().await;
    let (locks, script) = scripted(&namespace).await;
    let guard = locks.lock("k").acquire().await.unwrap();
    for code in [404, 503, 403] {
        script.lock().unwrap().0 = Some(code);
        let error = guard.renew().await.unwrap_err();
        assert!(error.is_unavailable(), "{code}: {error}");
    }
    script.lock().unwrap().0 = None;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn waiters_honor_retry_after_but_holders_do_not() {
    let namespace = Namespace::create().await;
    let (locks, script) = scripted(&namespace).await;
    let holder = namespace.locks().await;
    let own = locks.lock("own").acquire().await.unwrap();
    let guard = holder.lock("k").acquire().await.unwrap();
    let retry = lock_core::Backoff::fixed(Duration::from_millis(100));
    let waiter = tokio::spawn(locks.lock("k").retry(retry).wait_at_most(PATIENCE).acquire());
    until(async || holder.inspect("k").await.unwrap().waiting() == Some(1)).await;

    script.lock().unwrap().0 = Some(429);
    until(async || script.lock().unwrap().1 > 0).await;
    let began = tokio::time::Instant::now();
    tokio::time::sleep(Duration::from_secs(6)).await;
    let (_, throttled) = std::mem::take(&mut *script.lock().unwrap());
    // An attempt, a read and a watch may have been under way.
    assert!(throttled as u64 <= 3 * (1 + began.elapsed().as_secs() / 8), "{throttled} requests");
    own.renew().await.unwrap();
    guard.release().await.unwrap();
    drop(soon(waiter).await.unwrap().unwrap());
}
