//! The lock, client, slow-link and factory suites.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use lock_core::{Capability, LockKey, Result};
use lock_harness::{Proxy, loopback, minio, record_name};
use lock_object_store::ObjectStoreProvider;
use lock_testkit::{
    ClientSubject, FactorySubject, Foreign, Pace, Subject, client_conformance, conformance,
    factory_conformance, slow_link_conformance,
};
use serde_json::Value;

use crate::support::{self, Place, Service, refusal};

/// Without an allowance for skew, leases expire sooner and the suites run faster.
fn url(place: &Place, port: u16) -> String {
    place.service.url(&place.name, port) + "&skew=0s"
}

async fn connect(place: &Place, port: u16) -> Result<ObjectStoreProvider> {
    connect_to(place, url(place, port)).await
}

/// Connects without a probe, which has its own tests and would dwarf most cases.
async fn connect_to(place: &Place, url: String) -> Result<ObjectStoreProvider> {
    place.trust(&url);
    support::connect(&url).await
}

fn object(key: &LockKey) -> String {
    format!("locks/{}", record_name(key.as_str()))
}

fn plant(place: &Place, key: &LockKey, foreign: Foreign) -> bool {
    let is_data = matches!(foreign, Foreign::Data);
    if is_data {
        place.put(&object(key), "a report", false);
    }
    is_data
}

fn expire(place: &Place, key: &LockKey) {
    let Some(found) = place.get(&object(key)) else { return };
    let mut record: Value = found.text().parse().unwrap();
    for holder in record["holders"].as_array_mut().unwrap() {
        holder["ends"] = 0.into();
    }
    record["nonce"] = fastrand::u64(..).into();
    place.put(&object(key), &record.to_string(), true);
}

fn lose_data(place: &Place) {
    place.locks_and_values().iter().for_each(|name| place.delete(name));
}

fn deny(place: &Place, proxy: &Proxy, is_denied: bool) {
    place.relay.script(|_| Some(refusal(403, "AccessDenied")));
    proxy.redirect(if is_denied { place.relay.port } else { place.service.port() });
    proxy.close();
}

async fn subject(service: Service) -> Subject {
    let place = Arc::new(Place::new(service));
    let proxy = Proxy::to(service.port());
    let [denying, losing, ending, planting, showing] = std::array::from_fn(|_| Arc::clone(&place));
    let [cutting, muting, refusing, redirecting] = std::array::from_fn(|_| proxy.clone());
    Subject::new(connect(&place, proxy.port).await.unwrap())
        .another(connect(&place, proxy.port).await.unwrap())
        .neighbour(connect(&Place::new(service), service.port()).await.unwrap())
        .expects(Capability::EVERY.iter().copied().filter(|one| *one != Capability::HandOver))
        .cut_with(move || {
            cutting.cut();
            ready(())
        })
        .mute_with(move |on| {
            muting.mute(on);
            ready(())
        })
        .refuse_with(move |on| {
            refusing.refuse(on);
            ready(())
        })
        .deny_with(move |on| {
            deny(&denying, &redirecting, on);
            ready(())
        })
        .lose_data_with(move || {
            lose_data(&losing);
            ready(())
        })
        .expire_with(move |key| {
            expire(&ending, &key);
            ready(())
        })
        .plant_with(
            move |key, foreign| ready(plant(&planting, &key, foreign)),
            move |key| ready(showing.get(&object(&key)).map(|it| it.text().to_owned())),
        )
        .pin_skips(include_str!("../skips/buckets.txt"))
}

conformance!(minio_locks, || subject(Service::S3));

conformance!(azurite_locks, || subject(Service::Azure));

/// A place behind a proxy that injects the client suite's faults.
struct Proxied {
    place: Place,
    proxy: Proxy,
}

fn clients(service: Service) -> ClientSubject<Proxied> {
    let create =
        async move || Proxied { place: Place::new(service), proxy: Proxy::to(service.port()) };
    ClientSubject::new(create, async |it| connect(&it.place, it.proxy.port).await)
        .cut_with(async |it| it.proxy.cut())
        .close_with(async |it| it.proxy.close())
        .blackhole_with(async |it| it.proxy.blackhole())
        .mute_with(async |it, on| it.proxy.mute(on))
        .url_with(lock_object_store::factory(), |it| url(&it.place, it.place.service.port()))
        // Each server handles a few hundred requests per second for all cases together.
        .reduce_load(10)
        // An object cannot be locked, so one key never blocks, and a distant reader can lose every
        // race on a busy key. The manual says so.
        .pin_skips("a_blocked_key_delays_no_other_key distant_readers_keep_their_locks")
}

client_conformance!(minio_clients, clients(Service::S3));

client_conformance!(azurite_clients, clients(Service::Azure));

/// The waiters do not queue. On a slow server, their writes could cost a distant holder its races,
/// as the manual says. `dev/lock-tests` shows in paused time how the queue protects such a holder.
fn links(service: Service) -> ClientSubject<Place> {
    let create = async move || Place::new(service);
    let connect =
        async |place: &Place, port| connect_to(place, url(place, port) + "&queue=off").await;
    ClientSubject::new(create, async move |place| connect(place, place.service.port()).await)
        .relayed_with(
            |place| vec![loopback(place.service.port())],
            async move |place, relays| connect(place, relays[0].port()).await,
        )
        .renewal_round_trips(2)
        .reduce_load(10)
        .pin_skips("")
}

slow_link_conformance!(minio_links, links(Service::S3));

slow_link_conformance!(azurite_links, links(Service::Azure));

factory_conformance!(minio_factory, || async {
    let login = minio::KEY.join(":");
    let url = |place| Service::S3.url(place, Service::S3.port());
    FactorySubject::new(lock_object_store::factory(), url("locks/factory"))
        .at(move |at| format!("s3://{login}@locks?endpoint=http://{at}&connect_timeout=500ms"))
        .secret(minio::KEY[1])
        .wrong_password(url("locks/factory").replace(minio::KEY[1], "hunter2"))
        .secret("hunter2")
        .several_hosts(url("locks,other"))
        .option("prefix", "other/")
        .option("path_style", "on")
        .option("write_interval", "10ms")
        .option("queue", "off")
        .option("poll_interval", "1s")
        .option("skew", "1s")
        .option("connect_timeout", "60s")
        .time_limit(Duration::from_secs(90))
        .pin_skips(include_str!("../skips/factory.txt"))
});

/// The client suite's case, while writes are throttled, lose their response, or land after it.
#[allow(clippy::print_stdout, reason = "the test reports its faults")]
mod unreliable {
    use super::*;

    static FAULTS: [AtomicU32; 3] = [const { AtomicU32::new(0) }; 3];

    async fn create() -> Place {
        let place = Place::new(Service::S3);
        let writes = AtomicU32::new(0);
        place.relay.script(move |request| {
            let is_write = request.is("PUT") && !request.target().contains("/probe/");
            let fault = match is_write.then(|| writes.fetch_add(1, Ordering::Relaxed) % 20) {
                Some(3) => 0,
                Some(9) => 1,
                Some(15) => 2,
                _ => return request.send_to(Service::S3.port()).ok(),
            };
            FAULTS[fault].fetch_add(1, Ordering::Relaxed);
            let request = request.clone();
            let apply = move || request.send_to(Service::S3.port());
            match fault {
                0 => Some(refusal(429, "TooManyRequests")),
                1 => apply().ok().and(None),
                _ => {
                    thread::spawn(move || {
                        thread::sleep(Duration::from_millis(fastrand::u64(..100)));
                        apply()
                    });
                    Some(refusal(503, "SlowDown"))
                }
            }
        });
        place
    }

    #[test]
    fn killed_and_stopped_processes_never_share_a_key() {
        let subject = ClientSubject::new(create, async |it| connect(it, it.relay.port).await)
            .url_with(lock_object_store::factory(), |it| url(it, it.relay.port))
            .pin_skips("");
        let case = "killed_and_stopped_processes_never_share_a_key";
        lock_testkit::client::run(module_path!(), Pace::Real, case, subject);
        let [throttled, lost, late] = FAULTS.each_ref().map(|count| count.load(Ordering::Relaxed));
        println!("{throttled} writes throttled, {lost} responses lost, {late} writes after a 503");
        assert!(throttled > 0 && lost > 0 && late > 0);
    }
}
