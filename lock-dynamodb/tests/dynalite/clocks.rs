//! The `Date` header, caches, wrong clocks and frozen processes.

use std::time::{Duration, SystemTime};

use lock_core::LockClient;
use lock_harness::Proxy;
use lock_harness::http::Message;
use tokio::runtime::Builder;

use crate::support::{self, SERVER, Table, forward, refusal};

const SECOND: Duration = Duration::from_secs(1);

fn dated(response: Message, date: SystemTime) -> Option<Message> {
    Some(response.with("date", &httpdate::fmt_http_date(date)))
}

fn expired_signature() -> Message {
    refusal(400, "InvalidSignatureException", "Signature expired; x-amz-security-token:t0ken")
}

#[tokio::test]
async fn cached_and_undated_responses_are_rejected() {
    let table = Table::new();
    let locks = table.client().await;
    let cached: fn(Message) -> Message = |response| response.with("age", "3");
    for (change, names) in [(cached, "`Age`"), (|response| response.without("date"), "`Date`")] {
        table.relay.script(move |request| Some(change(forward(request))));
        let connecting = table.try_client("").await.unwrap_err();
        for error in [connecting, locks.lock("k").try_acquire().await.unwrap_err()] {
            assert!(error.is_misconfigured() && error.to_string().contains(names), "{error}");
        }
    }
    let requests = table.relay.take_requests();
    let mut signed = requests.iter().filter(|request| request.line.starts_with("POST"));
    assert!(signed.all(|request| request.header("cache-control") == Some("no-store")));
    assert!(table.items().is_empty());
}

#[tokio::test]
async fn a_server_whose_clock_is_off_grants_no_lock_twice() {
    let table = Table::new();
    let relayed = table.client().await;
    let direct = table.direct_client().await;
    let ahead: fn() -> SystemTime = || SystemTime::now() + 20 * SECOND;
    let behind: fn() -> SystemTime = || SystemTime::now() - 20 * SECOND;
    for (date, holder, rival) in [(ahead, &direct, &relayed), (behind, &relayed, &direct)] {
        table.relay.script(move |request| dated(forward(request), date()));
        let guard = holder.lock("k").ttl(15 * SECOND).try_acquire().await.unwrap();
        assert!(rival.lock("k").try_acquire().await.unwrap_err().is_held_by_another());
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn a_request_with_an_expired_signature_is_signed_again() {
    let table = Table::new();
    let locks = table.client().await;
    table.answer("PutItem", 1, |_| Some(expired_signature()));
    table.take_actions();
    let guard = locks.lock("k").try_acquire().await.unwrap();
    assert_eq!(table.take_actions(), ["GetItem", "PutItem", "PutItem"]);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_wrong_clock_is_named_with_its_distance() {
    let table = Table::new();
    table.relay.script(|_| dated(expired_signature(), SystemTime::now() + 1_250 * SECOND));
    let error = table.try_client("").await.unwrap_err();
    let text = error.to_string();
    assert!(error.is_misconfigured() && text.contains("clock is 12"), "{error}");
    assert!(text.contains("seconds behind"), "{error}");
    assert_eq!(table.take_actions(), ["DescribeTable"; 2]);

    table.relay.script(|_| Some(expired_signature()));
    let error = table.try_client("").await.unwrap_err();
    assert!(error.is_denied() && !format!("{error:#} {error:?}").contains("t0ken"), "{error:?}");
}

/// As on Lambda between two invocations, nothing renews the lease or drives the connections.
#[test]
fn a_frozen_client_reports_its_loss_and_locks_again() {
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let table = Table::new();
    let proxy = Proxy::to(SERVER.port);
    let frozen = runtime();
    let url = support::url(&table.name, proxy.port) + "&skew=0s";
    let locks = LockClient::new(frozen.block_on(support::connect(&url)).unwrap());
    let old = frozen.block_on(locks.lock("k").ttl(5 * SECOND).no_renewal().acquire()).unwrap();

    runtime().block_on(async {
        table.direct_client().await.lock("k").acquire().await.unwrap().release().await.unwrap();
    });
    proxy.close();

    frozen.block_on(async {
        locks.lock("other").try_acquire().await.unwrap().release().await.unwrap();
        assert!(!old.is_held());
        assert!(old.release().await.unwrap_err().is_lost());
    });
}
