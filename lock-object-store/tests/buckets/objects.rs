//! The objects' names and contents, other programs' objects, and the bucket's settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use lock_core::{LockClient, LockKey};
use lock_harness::proxy::Action;
use lock_harness::{Proxy, minio};
use serde_json::json;

use crate::support::{self, MINIO, Place, SERVICES, Service, listed, problems, refusal};

const DAY: Duration = Duration::from_hours(24);

/// This is the stored format.
#[tokio::test]
async fn a_lock_and_its_value_are_two_objects_that_nothing_may_cache() {
    for service in SERVICES {
        let place = Place::new(service);
        let locks = place.try_client("&prefix=app/").await.unwrap();
        let before = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let guard = locks.lock("Report").try_acquire().await.unwrap();
        guard.set_value(&guard.value().await.unwrap(), "page 12", 10 * DAY).await.unwrap();
        guard.release().await.unwrap();
        for (name, start, days) in [
            ("locks/app=2f=52eport", "{\"format\":1", 1),
            ("values/app=2f=52eport", "{\"value_format", 11),
        ] {
            let object = place.get(name).unwrap();
            let keep =
                Duration::from_secs(object.header(service.marker()).unwrap().parse().unwrap());
            assert!(object.text().starts_with(start), "{name}");
            assert_eq!(object.header("cache-control"), Some("no-store"));
            assert_eq!((keep - before).as_secs() / DAY.as_secs(), days);
        }
        for request in place.relay.take_requests().iter().filter(|it| it.target() != "/") {
            assert!(request.is("GET") || request.is("PUT"));
            assert_eq!(request.header("accept-encoding"), Some("identity"));
            // Some servers mishandle a literal `=`, or a body that is signed in chunks.
            let hash = request.header("x-amz-content-sha256");
            assert!(hash.is_none_or(|hash| hash.len() == 64 && !request.target().contains('=')));
        }
    }
}

#[tokio::test]
async fn every_spelling_of_a_place_is_the_same_lock() {
    for service in SERVICES {
        let place = Place::new(service);
        let number = place.name.strip_prefix("locks/").unwrap();
        let client = async |name: String| {
            let url = service.url(&name, place.relay.port).replace("&connect", "/&connect");
            LockClient::new(support::connect(&url).await.unwrap())
        };
        let holder = client(format!("locks/{number}/é%20x")).await;
        let _guard = holder.lock("k").try_acquire().await.unwrap();
        for name in [
            format!("locks/{number}/%C3%A9%20x/"),
            format!("locks//{number}//é%20x//"),
            format!("LOCKS/./{number}%2Fé%20%78"),
            format!("locks/{number}/other/../é%20x"),
        ] {
            let rival = client(name.clone()).await;
            assert!(
                rival.lock("k").try_acquire().await.unwrap_err().is_held_by_another(),
                "{name}"
            );
            assert_eq!(listed(&rival).await, ["k"]);
        }
    }
}

#[tokio::test]
async fn the_longest_key_fits_under_the_longest_prefix_and_path() {
    for service in SERVICES {
        let mut place = Place::new(service);
        place.name += &format!("/{}", "p".repeat(245)).repeat(3);
        let prefix = "P".repeat(100);
        let locks = place.try_client(&format!("&prefix={prefix}")).await.unwrap();
        let key = "É".repeat((LockKey::MAX_LEN - prefix.len()) / 2);
        let guard = locks.lock(&*key).try_acquire().await.unwrap();
        guard.set_value(&guard.value().await.unwrap(), "x", DAY).await.unwrap();
        assert_eq!(listed(&locks).await, [key]);
    }
}

/// Covers X1.
#[tokio::test]
async fn other_objects_are_neither_changed_nor_downloaded() {
    const SIZE: usize = 15 << 20;
    for service in SERVICES {
        let place = Place::new(service);
        let terraform = r#"{"ID":"7c1f","Operation":"OperationTypeApply"}"#;
        place.put("locks/state", terraform, false);
        place.put("locks/video", &"x".repeat(SIZE), service == Service::Azure);
        let received = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&received);
        let proxy = Proxy::with_filter(Some(service.port()), move |_| {
            let counter = Arc::clone(&counter);
            move |_, bytes: &[u8]| {
                counter.fetch_add(bytes.len(), Ordering::Relaxed);
                Action::Forward
            }
        });
        let provider = support::connect(&service.url(&place.name, proxy.port)).await.unwrap();
        let locks = LockClient::new(provider);
        for key in ["state", "video"] {
            assert!(locks.lock(key).acquire().await.unwrap_err().is_foreign());
        }
        // The sockets' buffers take some megabytes.
        assert!(received.load(Ordering::Relaxed) < SIZE);
        assert!(listed(&locks).await.is_empty());
        assert_eq!(place.get("locks/state").unwrap().text(), terraform);
    }
}

#[tokio::test]
async fn a_replica_is_refused() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
    let replica =
        |request: &_| Service::S3.forward(request).with("x-amz-replication-status", "REPLICA");
    place.relay.script(move |request| Some(replica(request)));
    let error = locks.lock("k").try_acquire().await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("is a replica"), "{error}");
}

#[tokio::test]
async fn each_missing_permission_is_named() {
    let place = Place::new(Service::S3);
    let locks = place.client().await;
    for (method, needs) in
        [("GET", "`s3:GetObject`, and `s3:ListBucket`"), ("PUT", "`s3:PutObject`")]
    {
        place.answer(method, u32::MAX, |_| Some(refusal(403, "AccessDenied")));
        let error = locks.lock("k").try_acquire().await.unwrap_err();
        assert!(error.is_denied() && error.to_string().contains(needs), "{error}");
    }
    place.answer("GET", 1, |_| Some(refusal(403, "AccessDenied")));
    let error = locks.list("").next_page().await.unwrap_err();
    assert!(error.to_string().ends_with("needs `s3:ListBucket`"), "{error}");
}

/// Returns a path in a new bucket of MinIO.
fn in_bucket(name: &str) -> Place {
    MINIO.create(name);
    Place { name: format!("{name}/path"), ..Place::new(Service::S3) }
}

#[tokio::test]
async fn a_short_lifecycle_rule_is_reported() {
    for (days, md5) in [(7, "RDM6VrAr3oafqxANzDkT2Q=="), (400, "nVegLr5ahdiDC4DCxh4WtQ==")] {
        let bucket = format!("days-{days}");
        let place = in_bucket(&bucket);
        let rule = format!(
            "<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter></Filter>\
             <Expiration><Days>{days}</Days></Expiration></Rule></LifecycleConfiguration>"
        );
        MINIO.configure(&format!("{bucket}?lifecycle="), &rule, &[&format!("content-md5: {md5}")]);
        let found = problems(&place.client().await).await;
        assert_eq!(found.contains("lifecycle rule deletes"), days == 7, "{found}");
    }
}

#[tokio::test]
async fn what_a_user_who_may_only_lock_cannot_check_is_unknown() {
    // MinIO applies the bucket's policy to unsigned requests.
    let s3 = in_bucket("narrow");
    s3.trust(&s3.url());
    let allow = |action, resource| {
        let resource = format!("arn:aws:s3:::narrow{resource}");
        json!({ "Effect": "Allow", "Principal": "*", "Action": action, "Resource": resource })
    };
    let rules = [
        allow("s3:ListBucket", ""),
        allow("s3:GetObject", "/path/*"),
        allow("s3:PutObject", "/path/locks/*"),
    ];
    let policy = json!({ "Version": "2012-10-17", "Statement": rules });
    MINIO.configure("narrow?policy=", &policy.to_string(), &[]);
    s3.relay.script(|request| Some(Service::S3.forward(&minio::unsigned(request))));

    let azure = Place::new(Service::Azure);
    azure.answer("PUT", u32::MAX, |request| {
        Some(match request.target().contains("/probe/") {
            true => refusal(403, "AuthorizationPermissionMismatch"),
            false => Service::Azure.forward(request),
        })
    });

    for place in [s3, azure] {
        let locks = place.client().await;
        locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
        let findings = locks.examine().await.unwrap();
        assert_eq!(findings.len(), 3, "{findings:?}");
        for finding in findings {
            assert!(finding.what.contains("unknown") && finding.advice.is_none(), "{finding:?}");
        }
    }
}

#[tokio::test]
async fn a_versioned_bucket_works_even_over_a_delete_marker_and_is_reported() {
    let place = in_bucket("versioned");
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    MINIO.configure("versioned?versioning=", enabled, &[]);
    let [one, other] = [place.client().await, place.client().await];
    assert!(problems(&one).await.contains("keeps old versions"));
    let mut last = None;
    for _ in 0..3 {
        let (first, second) =
            tokio::join!(one.lock("k").try_acquire(), other.lock("k").try_acquire());
        assert_ne!(first.is_ok(), second.is_ok());
        let guard = first.or(second).unwrap();
        assert!(guard.fencing_token() > last);
        last = guard.fencing_token();
        guard.renew().await.unwrap();
        guard.release().await.unwrap();
        place.delete("locks/k");
    }
}
