//! What each response means, and what happens if one is lost.

use std::time::{Duration, Instant};

use lock_core::backend::Effect::{NotApplied, Unknown};
use lock_core::backend::{Claim, Ttl};
use lock_core::registry::ProviderRegistry;
use lock_core::{ErrorKind, LockClient, LockProvider as _, OwnerToken};
use lock_harness::http::{Message, Relay};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::support::{self, SERVER, Table, forward, refusal, response};

/// Applies a request, and then loses or damages its response.
const LOSSES: [fn(&Message) -> Option<Message>; 4] = [
    |request| Some(forward(request)).and(None),
    |request| Some(forward(request)).and(Some(refusal(500, "InternalServerError", "sorry"))),
    |request| Some(forward(request)).and(Some(Message::response(502, "<h1>Bad Gateway</h1>"))),
    |request| Some(forward(request).with("content-length", "1000")),
];

/// Asserts that no write is sent twice, although each has lost its response.
pub(crate) async fn survives_lost_responses(table: &Table, locks: &LockClient) {
    for loss in LOSSES {
        table.answer("PutItem", u32::MAX, loss);
        table.take_actions();
        let guard = locks.lock("k").try_acquire().await.unwrap();
        guard.renew().await.unwrap();
        guard.release().await.unwrap();
        let mut actions = table.take_actions();
        actions.retain(|action| !action.is_empty()); // a probe for a new connection
        assert_eq!(actions, ["GetItem", "PutItem", "GetItem"].repeat(3));
        assert!(locks.inspect("k").await.unwrap().is_free());
    }
}

#[tokio::test]
async fn a_write_that_may_have_arrived_is_never_resent() {
    let table = Table::new();
    survives_lost_responses(&table, &table.client().await).await;
}

#[tokio::test]
async fn connecting_takes_one_request_and_each_operation_two() {
    let table = Table::new();
    for options in ["", "&queue=off"] {
        let locks = table.try_client(options).await.unwrap();
        let guard = locks.lock("k").acquire().await.unwrap();
        assert_eq!(table.take_actions(), ["DescribeTable", "GetItem", "PutItem"]);
        guard.renew().await.unwrap();
        assert_eq!(table.take_actions(), ["GetItem", "PutItem"]);
        guard.release().await.unwrap();
        assert_eq!(table.take_actions(), ["GetItem", "PutItem"]);
    }
}

#[tokio::test]
async fn a_conflict_is_a_lost_race() {
    let table = Table::new();
    let locks = table.client().await;
    for (status, code) in [
        (400, "ConditionalCheckFailedException"),
        (400, "TransactionConflictException"),
        (409, "ReplicatedWriteConflictException"),
    ] {
        table.answer("PutItem", 1, move |_| Some(refusal(status, code, "")));
        table.take_actions();
        let guard = locks.lock("k").try_acquire().await.unwrap();
        assert_eq!(table.take_actions(), ["GetItem", "PutItem"].repeat(2), "{code}");
        guard.release().await.unwrap();
    }
}

/// Returns the error of one attempt, whose requests of this kind get `response`.
async fn error_after(kind: &'static str, response: Message) -> lock_core::Error {
    let table = Table::new();
    let provider = support::connect(&support::url(&table.name, table.relay.port)).await.unwrap();
    table.answer(kind, u32::MAX, move |_| Some(response.clone()));
    let ttl = Ttl::new(Duration::from_secs(30)).unwrap();
    let claim = Claim::new("k".try_into().unwrap(), OwnerToken::mint().unwrap(), ttl);
    let error = (*provider.lock(claim)).try_acquire().await.unwrap_err();
    assert!(table.items().is_empty());
    error
}

#[tokio::test]
async fn errors_are_classified_by_their_code() {
    use ErrorKind::{Denied, Misconfigured, Unavailable};
    for (status, code, kind, effect, says) in [
        (400, "ResourceNotFoundException", Misconfigured, NotApplied, "does not exist"),
        (400, "AccessDeniedException", Denied, NotApplied, "`dynamodb:PutItem`"),
        (400, "AccessDeniedException", Denied, NotApplied, "must match the key `k`"),
        (400, "ValidationException", Misconfigured, NotApplied, "because"),
        (400, "ThrottlingException", Unavailable, NotApplied, "throttling"),
        (400, "ProvisionedThroughputExceededException", Unavailable, NotApplied, "throttling"),
        (400, "RequestLimitExceeded", Unavailable, NotApplied, "throttling"),
        (429, "TooManyRequests", Unavailable, NotApplied, "throttling"),
        (400, "UnknownOperationException", Misconfigured, Unknown, "check the endpoint"),
        (404, "SomethingNew", Unavailable, Unknown, "404"),
        (409, "SomethingNew", Unavailable, Unknown, "409"),
        (412, "SomethingNew", Unavailable, Unknown, "412"),
        (500, "ConditionalCheckFailedException", Unavailable, Unknown, "500"),
        (503, "ThrottlingException", Unavailable, Unknown, "503"),
    ] {
        let message = r#"because {"owner":"t0ken"}"#;
        let error = error_after("PutItem", refusal(status, code, message)).await;
        let text = format!("{error:#} {error:?}");
        assert_eq!((error.kind(), error.effect()), (kind, effect), "{status} {code}");
        assert!(text.contains(says) && !text.contains("t0ken"), "{text}");
    }
}

#[tokio::test]
async fn a_damaged_or_made_up_response_is_neither_absent_nor_written() {
    let genuine = || response(200, &json!({}));
    for made_up in [
        genuine().with_body(""),
        genuine().with_body("null"),
        genuine().with_body(r#"{"Item":{"leasehold_record":{"S":"t0ken"#).without("content-length"),
        genuine().with("content-length", "100"),
        genuine().without("x-amzn-requestid"),
        Message::response(200, "<h1>Please log in to the guest network</h1>"),
        Message::response(204, ""),
        Message::response(307, "").with("location", &format!("http://127.0.0.1:{}/", SERVER.port)),
        Message::response(404, ""),
        refusal(400, "ConditionalCheckFailedException", "").without("x-amzn-requestid"),
    ] {
        for (kind, effect) in [("GetItem", NotApplied), ("PutItem", Unknown)] {
            let error = error_after(kind, made_up.clone()).await;
            assert!(error.is_unavailable() && error.effect() == effect, "{made_up:?}: {error:?}");
            assert!(!format!("{error:#} {error:?}").contains("t0ken"), "{error:?}");
        }
    }
}

#[tokio::test]
async fn another_kind_of_server_is_reported_when_connecting() {
    let server = Relay::new(|_| Some(Message::response(200, "{}")));
    let error = support::connect(&support::url("locks", server.port)).await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("DynamoDB protocol"), "{error}");

    server.script(|_| Some(Message::response(302, "").with("location", "/login")));
    let error = support::connect(&support::url("locks", server.port)).await.unwrap_err();
    assert!(error.is_misconfigured() && format!("{error:#}").contains("redirect"), "{error:#}");
}

#[tokio::test]
async fn connecting_obeys_a_long_retry_after() {
    let server =
        Relay::new(|_| Some(refusal(429, "ThrottlingException", "").with("retry-after", "600")));
    let url = support::url("locks", server.port);
    let error = support::connect(&url).await.unwrap_err();
    assert!(error.store_pause() > Duration::from_secs(10), "{error:?}");

    let registry = ProviderRegistry::new().register(lock_dynamodb::factory()).unwrap();
    let locks = registry.connect(&format!("{url}&connect=lazy")).await.unwrap();
    for _ in 0..3 {
        assert!(locks.lock("k").try_acquire().await.unwrap_err().is_unavailable());
    }
    assert_eq!(server.take_requests().len(), 2);
}

#[tokio::test]
async fn throttling_costs_no_lock_and_slows_waiters_down() {
    const THROTTLED_FOR: Duration = Duration::from_secs(15);
    let table = Table::new();
    let guard = table.client().await.lock("k").acquire().await.unwrap();
    let relay = Relay::to(SERVER.port);
    let other = support::connect(&support::url(&table.name, relay.port)).await.unwrap();
    let other = LockClient::new(other);
    let waiter = tokio::spawn(other.lock("k").wait_forever().acquire());
    let has_joined = async {
        while !table.items()[0].to_string().contains("places") {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), has_joined).await.unwrap();

    let began = Instant::now();
    let throttle = move |request: &Message| match began.elapsed() < THROTTLED_FOR {
        true => Some(refusal(400, "ProvisionedThroughputExceededException", "")),
        false => Some(forward(request)),
    };
    table.relay.script(throttle);
    relay.script(throttle);
    relay.take_requests();
    sleep(THROTTLED_FOR).await;
    let requests = relay.take_requests().len();
    assert!((2..=8).contains(&requests), "the waiter sent {requests} requests");
    guard.renew().await.unwrap();
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn expired_keys_are_not_reported_as_silence() {
    let table = Table::new();
    let guard = table.client().await.lock("k").acquire().await.unwrap();
    table.relay.script(|_| Some(refusal(400, "ExpiredTokenException", "")));
    let error = guard.renew().await.unwrap_err();
    assert!(error.to_string().contains("ExpiredTokenException"), "{error:#}");
}
