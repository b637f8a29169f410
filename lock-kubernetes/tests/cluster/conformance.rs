//! The lock, client and slow-link suites.

use std::time::SystemTime;

use http::Method;
use lock_core::{Capability, LockKey};
use lock_harness::{Proxy, allow_for_load};
use lock_kubernetes::KubernetesProvider;
use lock_testkit::{
    ClientSubject, Foreign, Subject, client_conformance, conformance, slow_link_conformance,
};
use serde_json::{Value, json};

use crate::support::Namespace;

async fn connect(namespace: &Namespace, port: u16) -> lock_core::Result<KubernetesProvider> {
    KubernetesProvider::connect(namespace.config_at(port)).await
}

/// Writes what client-go would, which keeps our annotations, or replaces the record with other
/// data.
async fn plant(namespace: Namespace, key: LockKey, foreign: Foreign) -> bool {
    let now = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
    let spec = |seconds: Option<u128>| json!({"spec": {"holderIdentity": "other", "renewTime": now, "leaseDurationSeconds": seconds}});
    let patch = match foreign {
        Foreign::Lock => spec(None),
        Foreign::LockFor(ttl) => spec(Some(ttl.as_millis().div_ceil(1_000))),
        _ => json!({"metadata": {"annotations": {"leasehold/record": "[1, 2]"}}}),
    };
    namespace.patch(key.as_str(), patch).await;
    true
}

/// Returns the parts of a Lease that are not ours.
async fn foreign_data(namespace: Namespace, key: LockKey) -> Option<String> {
    let lease = namespace.lease(key.as_str()).await;
    let record = lease["metadata"]["annotations"]["leasehold/record"].as_str();
    let other = record.filter(|record| !record.starts_with("{\"format\""));
    lease.is_object().then(|| format!("{} {other:?}", lease["spec"]))
}

async fn expire(namespace: Namespace, key: LockKey) {
    let end = |record: &mut Value| {
        record["holders"].as_array_mut().unwrap().iter_mut().for_each(|one| one["ends"] = 0.into());
    };
    namespace.edit_record(key.as_str(), end).await;
}

conformance!(kubernetes, || async {
    let namespace = Namespace::create().await;
    let next = Namespace::create().await;
    let proxy = Proxy::to(namespace.server.port);
    let [denying, losing, ending, planting, showing] = std::array::from_fn(|_| namespace.clone());
    let [cutting, muting, refusing] = std::array::from_fn(|_| proxy.clone());
    Subject::new(connect(&namespace, proxy.port).await.unwrap())
        .another(connect(&namespace, proxy.port).await.unwrap())
        .neighbour(connect(&next, next.server.port).await.unwrap())
        .expects(Capability::EVERY.iter().copied().filter(|one| *one != Capability::HandOver))
        .cut_with(move || { cutting.cut(); async {} })
        .mute_with(move |on| { muting.mute(on); async {} })
        .refuse_with(move |on| { refusing.refuse(on); async {} })
        .deny_with(move |denied| {
            let namespace = denying.clone();
            async move { namespace.allow(!denied).await }
        })
        .lose_data_with(move || {
            let namespace = losing.clone();
            async move { drop(namespace.expect(Method::DELETE, &namespace.leases(), Value::Null).await) }
        })
        .expire_with(move |key| expire(ending.clone(), key))
        .plant_with(
            move |key, foreign| plant(planting.clone(), key, foreign),
            move |key| foreign_data(showing.clone(), key),
        )
        .guarded_by(namespace)
        .pin_skips(include_str!("../skips/kubernetes.txt"))
});

/// A namespace behind proxies that inject the client suite's faults.
struct Proxied {
    namespace: Namespace,
    near: Proxy,
}

impl Proxied {
    async fn create() -> Self {
        let namespace = Namespace::create().await;
        Self { near: Proxy::to(namespace.server.port), namespace }
    }
}

client_conformance!(
    kubernetes_clients,
    ClientSubject::new(Proxied::create, async |it| connect(&it.namespace, it.near.port).await)
        .cut_with(async |it| it.near.cut())
        .close_with(async |it| it.near.close())
        .blackhole_with(async |it| it.near.blackhole())
        .mute_with(async |it, on| it.near.mute(on))
        .url_with(lock_kubernetes::factory(), |Proxied { namespace, .. }| {
            let url = namespace.server.url().replacen("billing", &namespace.name, 1);
            allow_for_load(url + "&skew=0s", |url| url + "&connect_timeout=60s")
        })
        // On two cores, the server handles a few hundred requests per second for all cases
        // together.
        .reduce_load(5)
        // A Lease cannot be locked, so one key never blocks, and a distant reader can lose every
        // race on a busy key. The manual says so.
        .pin_skips("a_blocked_key_delays_no_other_key distant_readers_keep_their_locks")
);

slow_link_conformance!(
    kubernetes_links,
    ClientSubject::new(Namespace::create, async |it| connect(it, it.server.port).await)
        .relayed_with(
            |it| vec![lock_harness::loopback(it.server.port)],
            async |it, relays| connect(it, relays[0].port()).await,
        )
        .renewal_round_trips(2)
        .reduce_load(5)
        .pin_skips("")
);
