//! The client, process and recipe suites, as the user with the minimal role.

use std::sync::Arc;

use lock_harness::Proxy;
use lock_harness::etcd::{Cluster, PREFIX};
use lock_testkit::{ClientSubject, client_conformance, slow_link_conformance};

use crate::support::provider;

/// The cluster, behind one case's proxies.
struct Proxied {
    near: Proxy,
    distant: Proxy,
    cluster: Arc<Cluster>,
}

impl Proxied {
    fn new() -> Self {
        let cluster = Cluster::common();
        let port = cluster.members[0].port;
        Self { near: Proxy::to(port), distant: Proxy::distant(port), cluster }
    }
}

client_conformance!(
    etcd_clients,
    ClientSubject::new(
        async || Proxied::new(),
        async |it| Ok(provider(&[it.near.port], PREFIX).await)
    )
    .distant_with(async |it| Ok(provider(&[it.distant.port], PREFIX).await))
    .cut_with(async |it| it.near.cut())
    .close_with(async |it| it.near.close())
    .blackhole_with(async |it| it.near.blackhole())
    .mute_with(async |it, on| it.near.mute(on))
    .url_with(lock_etcd::factory(), |it| it.cluster.url())
    .reduce_load(5)
    // Nothing in etcd can block the writes to a single key.
    .pin_skips("a_blocked_key_delays_no_other_key")
);

slow_link_conformance!(
    etcd_links,
    ClientSubject::new(
        async || Cluster::common(),
        async |cluster| Ok(provider(&[cluster.members[0].port], PREFIX).await)
    )
    .relayed_with(
        |cluster| vec![lock_harness::loopback(cluster.members[0].port)],
        async |_, relays| Ok(provider(&[relays[0].port()], PREFIX).await),
    )
    .renewal_round_trips(4)
    .reduce_load(5)
    .pin_skips("")
);
