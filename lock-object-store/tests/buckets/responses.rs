//! What each response means, and what happens if one is lost.

use std::time::{Duration, SystemTime};

use lock_core::backend::Effect::{NotApplied, Unknown};
use lock_core::backend::{Claim, Ttl};
use lock_core::registry::ProviderRegistry;
use lock_core::{Error, ErrorKind, LockProvider as _, OwnerToken};
use lock_harness::http::Message;
use lock_harness::proxy::{Action, Direction};
use lock_harness::{Proxy, minio};
use lock_object_store::ObjectStoreProvider;

use crate::support::{self, Place, SERVICES, Service, dated, refusal};

/// Makes one attempt without a client, which would repeat it.
async fn attempt(provider: &ObjectStoreProvider, key: &str) -> Error {
    let ttl = Ttl::new(Duration::from_secs(30)).unwrap();
    let claim = Claim::new(key.try_into().unwrap(), OwnerToken::mint().unwrap(), ttl);
    (*provider.lock(claim)).try_acquire().await.unwrap_err()
}

#[tokio::test]
async fn connecting_takes_one_request_and_each_operation_two() {
    for service in SERVICES {
        let place = Place::new(service);
        place.client().await;
        let guard = place.try_client("").await.unwrap().lock("k").acquire().await.unwrap();
        guard.renew().await.unwrap();
        guard.release().await.unwrap();
        assert_eq!(place.take_methods(), ["GET", "GET", "PUT", "GET", "PUT", "GET", "PUT"]);
    }
}

#[tokio::test]
async fn a_write_that_may_have_arrived_is_never_resent() {
    for service in SERVICES {
        let place = Place::new(service);
        let locks = place.client().await;
        for replacement in [
            None,
            Some(refusal(500, "InternalError")),
            Some(Message::response(502, "<h1>Bad Gateway</h1>")),
            Some(refusal(503, "SlowDown")),
        ] {
            let lose = move |request: &_| Some(service.forward(request)).and(replacement.clone());
            place.answer("PUT", u32::MAX, lose);
            let guard = locks.lock("k").try_acquire().await.unwrap();
            guard.renew().await.unwrap();
            guard.release().await.unwrap();
            assert_eq!(place.take_methods(), ["GET", "PUT", "GET"].repeat(3));
        }
    }
}

#[tokio::test]
async fn a_conflict_is_a_lost_race() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    for (status, code) in [
        (412, "PreconditionFailed"),
        (409, "ConditionalRequestConflict"),
        (404, "NoSuchKey"),
        (412, "ConditionNotMet"),
        (409, "BlobAlreadyExists"),
        (404, "BlobNotFound"),
    ] {
        place.answer("PUT", 1, move |_| Some(refusal(status, code)));
        locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
        assert_eq!(place.take_methods(), ["GET", "PUT"].repeat(3), "{code}");
    }
}

#[tokio::test]
async fn errors_are_classified_by_their_code() {
    use ErrorKind::{Denied, Foreign, Misconfigured, Unavailable};
    let place = Place::new(Service::S3);
    let provider = support::connect(&place.url()).await.unwrap();
    for (status, code, kind, effect, says) in [
        (404, "NoSuchBucket", Misconfigured, NotApplied, "does not exist"),
        (404, "ContainerNotFound", Misconfigured, NotApplied, "does not exist"),
        (301, "PermanentRedirect", Misconfigured, NotApplied, "`region=eu-north-1`"),
        (412, "LeaseIdMissing", Foreign, NotApplied, "Azure lease"),
        (403, "AccessDenied", Denied, NotApplied, "this needs `s3:"),
        (403, "AccessDenied", Denied, NotApplied, "/locks/k`"),
        (429, "TooManyRequests", Unavailable, NotApplied, "throttling"),
        (503, "SlowDown", Unavailable, Unknown, "throttling"),
        (400, "InvalidRequest", Misconfigured, Unknown, "`InvalidRequest`"),
        (400, "NotImplemented", Misconfigured, Unknown, "does not support"),
        (409, "BlobImmutableDueToPolicy", Misconfigured, Unknown, "Object Lock"),
        (403, "RetentionPolicyNotMet", Misconfigured, NotApplied, "retention policy"),
        (404, "SomethingNew", Unavailable, Unknown, "404"),
        (409, "OperationAborted", Unavailable, Unknown, "409"),
        (412, "SomethingNew", Unavailable, Unknown, "412"),
        (500, "NoSuchKey", Unavailable, Unknown, "500"),
    ] {
        for (method, effect) in [("GET", NotApplied), ("PUT", effect)] {
            let response = refusal(status, code).with("x-amz-bucket-region", "eu-north-1");
            place.answer(method, u32::MAX, move |_| Some(response.clone()));
            let error = attempt(&provider, "k").await;
            assert_eq!((error.kind(), error.effect()), (kind, effect), "{method} {code}");
            assert!(error.to_string().contains(says), "{error}");
        }
    }
    assert!(place.get("locks/k").is_none());
}

#[tokio::test]
async fn a_missing_bucket_is_named() {
    for service in SERVICES {
        let error = support::connect(&service.url("missing", service.port())).await.unwrap_err();
        assert!(error.to_string().contains("`missing` does not exist"), "{error}");
    }
}

#[tokio::test]
async fn a_redirect_is_named_when_connecting() {
    let place = Place::unprobed(Service::S3);
    place.relay.script(|_| Some(Message::response(302, "").with("location", "/login")));
    let error = place.try_client("").await.unwrap_err();
    assert!(error.is_misconfigured() && format!("{error:#}").contains("redirect"), "{error:#}");
}

#[tokio::test]
async fn connecting_obeys_a_long_retry_after() {
    let place = Place::unprobed(Service::S3);
    place.relay.script(|_| Some(refusal(503, "SlowDown").with("retry-after", "600")));
    let error = place.try_client("").await.unwrap_err();
    assert!(error.store_pause() > Duration::from_secs(10), "{error:?}");

    let registry = ProviderRegistry::new().register(lock_object_store::factory()).unwrap();
    let locks = registry.connect(&format!("{}&connect=lazy", place.url())).await.unwrap();
    for _ in 0..3 {
        assert!(locks.lock("k").try_acquire().await.unwrap_err().is_unavailable());
    }
    assert_eq!(place.take_methods(), ["GET", "GET"]);
}

#[tokio::test]
async fn a_damaged_or_made_up_response_is_neither_absent_nor_written() {
    let place = Place::new(Service::S3);
    let provider = support::connect(&place.url()).await.unwrap();
    let elsewhere = format!("http://127.0.0.1:{}/", Service::S3.port());
    let made_up = [
        Message::response(200, ""),
        Message::response(200, "<h1>Please log in to the guest network</h1>"),
        Message::response(204, ""),
        Message::response(307, "").with("location", &elsewhere),
        Message::response(404, ""),
        Message::response(404, "<Error><Code>NoSuchKey</Code>").without("content-length"),
        Message::response(412, "<h1>Precondition Failed</h1>"),
    ];
    let record = Message::response(200, r#"{"format":1,"ke"#).with("etag", "1");
    let record = record.with(Service::S3.marker(), "0");
    let cut_short =
        [record.clone().with("content-length", "100"), record.clone().without("content-length")];
    for (method, effect, responses) in [
        ("GET", NotApplied, &made_up[..]),
        ("GET", NotApplied, &cut_short),
        ("PUT", Unknown, &made_up),
    ] {
        for response in responses {
            let response = dated(response.clone(), SystemTime::now());
            let shown = format!("{method} {response:?}");
            place.answer(method, u32::MAX, move |_| Some(response.clone()));
            let error = attempt(&provider, "k").await;
            assert!(error.is_unavailable() && error.effect() == effect, "{shown}: {error:?}");
        }
    }
    let emptied = dated(record.with_body(""), SystemTime::now());
    place.answer("GET", 1, move |_| Some(emptied.clone()));
    assert!(attempt(&provider, "k").await.is_foreign());
    place.answer("GET", u32::MAX, |_| {
        Some(dated(Message::response(200, "<html></html>"), SystemTime::now()))
    });
    assert!(provider.as_list().unwrap().list("", None).await.unwrap_err().is_unavailable());
}

#[tokio::test]
async fn throttling_holds_waiters_back_but_not_holders() {
    let place = Place::new(Service::S3);
    let holder = place.client().await;
    let guard = holder.lock("k").no_renewal().acquire().await.unwrap();
    let waiter = place.client().await;
    place.relay.script(|_| Some(refusal(503, "SlowDown")));
    assert!(guard.renew().await.unwrap_err().is_unavailable());
    place.take_methods();
    assert!(waiter.lock("k").acquire().await.unwrap_err().is_unavailable());
    let requests = place.take_methods().len();
    assert!((2..=8).contains(&requests), "the waiter sent {requests} requests");

    assert!(guard.renew().await.unwrap_err().is_unavailable());
    place.relay.script(|request| Some(Service::S3.forward(request)));
    guard.renew().await.unwrap();
}

#[tokio::test]
async fn a_version_that_is_always_rejected_is_named() {
    let place = Place::new(Service::S3);
    let provider = support::connect(&place.url()).await.unwrap();
    place.client().await.lock("k").try_acquire().await.unwrap().release().await.unwrap();
    let stale = place.get("locks/k").unwrap();
    place.client().await.lock("k").try_acquire().await.unwrap().release().await.unwrap();
    let current = place.get("locks/k").unwrap();
    let weak = format!("W/{}", current.header("etag").unwrap());
    for read in [stale, current.with("etag", &weak)] {
        place.answer("GET", u32::MAX, move |_| Some(dated(read.clone(), SystemTime::now())));
        place.take_methods();
        let error = attempt(&provider, "k").await;
        assert!(error.is_unavailable() && error.to_string().contains("ETags"), "{error}");
        assert_eq!(place.take_methods(), ["GET", "PUT"].repeat(5));
    }
}

#[tokio::test]
async fn cached_and_undated_responses_are_rejected() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    let cached: fn(Message) -> Message = |response| response.with("age", "3");
    for (change, names) in [(cached, "`Age`"), (|response| response.without("date"), "`Date`")] {
        place.relay.script(move |request| Some(change(Service::S3.forward(request))));
        let connecting = place.try_client("").await.unwrap_err();
        for error in [connecting, locks.lock("k").try_acquire().await.unwrap_err()] {
            assert!(error.is_misconfigured() && error.to_string().contains(names), "{error}");
        }
    }
}

#[tokio::test]
async fn a_server_whose_clock_is_ahead_grants_no_lock_twice() {
    const SECOND: Duration = Duration::from_secs(1);
    let place = Place::new(Service::S3);
    let [holder, rival] = [place.client().await, place.client().await];
    let _guard = holder.lock("k").ttl(15 * SECOND).try_acquire().await.unwrap();
    let ahead = |request: &_| dated(Service::S3.forward(request), SystemTime::now() + 20 * SECOND);
    place.relay.script(move |request| Some(ahead(request)));
    assert!(rival.lock("k").try_acquire().await.unwrap_err().is_held_by_another());
}

#[tokio::test]
async fn a_rejected_signature_is_made_again_once() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    for (status, code) in [(403, "RequestTimeTooSkewed"), (400, "ExpiredToken"), (401, "Expired")] {
        place.answer("PUT", 1, move |_| Some(refusal(status, code)));
        locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
        assert_eq!(place.take_methods(), ["GET", "PUT", "PUT", "GET", "PUT"]);
    }
    let later = || SystemTime::now() + Duration::from_secs(1_250);
    place.relay.script(move |_| Some(dated(minio::refusal(403, "RequestTimeTooSkewed"), later())));
    let error = place.try_client("").await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("clock is 12"), "{error}");
    assert_eq!(place.take_methods(), ["GET"; 2]);
}

/// MinIO closes it without saying so, and a write that followed would have an unknown effect.
#[tokio::test]
async fn a_connection_is_not_used_after_a_failed_condition() {
    let place = Place::new(Service::S3);
    let proxy = Proxy::with_filter(Some(place.relay.port), |_| {
        let mut has_failed = false;
        move |direction, bytes: &[u8]| {
            let is_reused = has_failed && direction == Direction::Request;
            has_failed |= bytes.starts_with(b"HTTP/1.1 412");
            if is_reused { Action::Truncate(0) } else { Action::Forward }
        }
    });
    // The probe has dozens of failed conditions, and repeats no request.
    support::connect(&place.service.url(&place.name, proxy.port)).await.unwrap();
}

#[tokio::test]
async fn a_denial_includes_its_details() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    let details = "Provided scope(s) are not authorized";
    let body = format!("<Error><Code>AccessDenied</Code><Details>{details}</Details></Error>");
    place.answer("PUT", u32::MAX, move |_| Some(refusal(403, "").with_body(&body)));
    let error = locks.lock("k").acquire().await.unwrap_err();
    assert!(error.is_denied() && error.to_string().contains(details), "{error}");
}

#[tokio::test]
async fn a_bucket_with_object_lock_ends_a_wait() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    let said = "<Message>a checksum is required with Object Lock parameters</Message>";
    let body = format!("<Error><Code>InvalidRequest</Code>{said}</Error>");
    place.answer("PUT", u32::MAX, move |_| Some(refusal(400, "").with_body(&body)));
    let error = locks.lock("k").acquire().await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("use one without"), "{error}");
}
