//! Google Cloud Storage and Cloudflare R2, which allow one write per second to an object. Only a
//! relay imitates them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lock_core::backend::ProviderUrl;
use lock_core::connection::{CredentialSource, Credentials};
use lock_core::{Capability, LockClient, Result};
use lock_harness::http::Message;
use lock_harness::minio::unsigned;
use lock_object_store::{ObjectStoreConfig, ObjectStoreProvider};
use tokio::time::sleep;

use crate::support::{self, Place, Service, listed, refusal};

/// Translates a request of Google's XML API for MinIO, and the response back.
pub(crate) fn as_google(request: &Message) -> Message {
    let translated = unsigned(request).renaming("x-goog-meta-leaseholdkeep", Service::S3.marker());
    let translated = match request.header("x-goog-if-generation-match") {
        Some("0") => translated.with("if-none-match", "*"),
        Some(generation) => translated.with("if-match", generation),
        None => translated,
    };
    let response = Service::S3.forward(&translated);
    let response = response.renaming(Service::S3.marker(), "x-goog-meta-leaseholdkeep");
    // An ETag is of no use there.
    response.renaming("etag", "x-goog-generation").with("etag", "\"1\"")
}

/// Makes the relay enforce the limit. Returns how many writes of locks have exceeded it.
fn limit_writes(place: &Place, server: fn(&Message) -> Message) -> Arc<AtomicU32> {
    let exceeded = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&exceeded);
    let written = Mutex::new(HashMap::<String, Instant>::new());
    place.relay.script(move |request| {
        if !request.is("PUT") {
            return Some(server(request));
        }
        let mut written = written.lock().unwrap();
        if written.get(request.target()).is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
            counter.fetch_add((!request.target().contains("probe")).into(), Ordering::Relaxed);
            return Some(refusal(429, "TooManyRequests"));
        }
        let response = server(request);
        if response.target() == "200" {
            written.insert(request.target().to_owned(), Instant::now());
        }
        Some(response)
    });
    exceeded
}

async fn works_within_the_limit(one: &LockClient, other: &LockClient, exceeded: &AtomicU32) {
    let guard = one.lock("k").try_acquire().await.unwrap();
    assert!(other.lock("k").try_acquire().await.unwrap_err().is_held_by_another());
    assert_eq!(listed(other).await, ["k"]);
    guard.renew().await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(exceeded.load(Ordering::Relaxed), 0);

    // This client does not know of the release, so it may be told to wait once.
    other.lock("k").try_acquire().await.unwrap().release().await.unwrap();
    assert!(exceeded.load(Ordering::Relaxed) <= 1);

    assert!(!one.capabilities().has(Capability::Queue));
    assert_eq!(one.info().max_holders().unwrap().get(), 4);
}

#[tokio::test]
async fn r2_is_written_once_a_second() {
    let place = Place::unprobed(Service::S3);
    let exceeded = limit_writes(&place, |request| Service::S3.forward(request));
    let one = place.try_client("&write_interval=1s").await.unwrap();
    let other = place.try_client("&write_interval=1s").await.unwrap();
    works_within_the_limit(&one, &other, &exceeded).await;
}

/// Connects to the relay as Google Cloud Storage, with a new bearer token for each call.
pub(crate) async fn google(place: &Place) -> Result<ObjectStoreProvider> {
    let calls = AtomicU32::new(0);
    let source = CredentialSource::from_fn(move |_| {
        let token = format!("token-{}", calls.fetch_add(1, Ordering::Relaxed));
        async { Ok::<_, std::io::Error>(Credentials::from_password(token)) }
    });
    let url = format!("gs://{}?connect_timeout=60s&endpoint={}", place.name, place.relay.url());
    let url = ProviderUrl::parse(&url).unwrap().with_credentials(source);
    ObjectStoreProvider::connect(ObjectStoreConfig::from_url(&url)?).await
}

async fn google_client(place: &Place) -> LockClient {
    LockClient::new(google(place).await.unwrap())
}

#[tokio::test]
async fn google_is_written_once_a_second_by_generation() {
    let place = Place::new(Service::S3);
    let exceeded = limit_writes(&place, as_google);
    let one = google_client(&place).await;
    works_within_the_limit(&one, &google_client(&place).await, &exceeded).await;

    place.relay.script(|request| match request.header("authorization") {
        Some("Bearer token-0") => Some(refusal(401, "AuthenticationRequired")),
        _ => Some(as_google(request)),
    });
    assert!(one.inspect("k").await.unwrap().is_free());
}

/// Covers M2.
#[tokio::test]
async fn a_busy_reader_leaves_room_for_the_renewals_of_another() {
    let place = Place::new(Service::S3);
    limit_writes(&place, as_google);
    let holder = google_client(&place).await;
    let busy = google_client(&place).await;
    let guard = holder.lock("k").shared().acquire().await.unwrap();

    let reading = async {
        loop {
            let read = async |_| sleep(Duration::from_millis(200)).await;
            busy.lock("k").shared().run(read).await.unwrap();
        }
    };
    let renewing = async {
        for _ in 0..3 {
            sleep(Duration::from_millis(3_300)).await;
            guard.renew().await.unwrap();
        }
    };
    tokio::select! {
        () = reading => {}
        () = renewing => {}
    }
}

#[tokio::test]
async fn the_loss_of_a_short_lease_names_the_limit() {
    let place = Place::new(Service::S3);
    limit_writes(&place, as_google);
    let locks = google_client(&place).await;
    let work = async |_| sleep(Duration::from_secs(60)).await;
    let error = locks.lock("k").ttl(Duration::from_secs(2)).run(work).await.unwrap_err();
    let text = format!("{error:#}");
    assert!(error.is_lost() && text.contains("only one write every 1s"), "{text}");
}

#[tokio::test]
async fn a_timeout_in_our_own_pause_does_not_blame_the_store() {
    let place = Place::new(Service::S3);
    let provider = support::connect(&(place.url() + "&write_interval=2s")).await.unwrap();
    let patient = LockClient::new(provider.clone());
    let hasty = LockClient::builder(provider).request_timeout(Duration::from_secs(1));
    let _guard = patient.lock("k").shared().acquire().await.unwrap();
    let error = hasty.build().unwrap().lock("k").shared().try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("how often one object is written"), "{error}");
}
