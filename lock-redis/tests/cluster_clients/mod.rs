//! The client suite on Redis Cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use lock_core::registry::ProviderRegistry;
use lock_harness::redis::{Cluster, PASSWORD};
use lock_harness::{Shared, allow_for_load};
use lock_testkit::{ClientSubject, client_conformance};

/// A per-case user on a shared cluster, so that a case can kill only its own connections.
struct ClusterUser {
    cluster: Arc<Cluster>,
    name: String,
}

impl ClusterUser {
    fn create() -> Self {
        static CLUSTER: Shared<Cluster> = Shared::new();
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let cluster = CLUSTER.get(|| Cluster::start(60_000));
        let name = format!("case{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let password = format!(">{PASSWORD}");
        for server in &cluster.servers {
            server.ok(&["ACL", "SETUSER", &name, "on", &password, "~*", "&*", "+@all"]);
        }
        Self { cluster, name }
    }

    fn url(&self) -> String {
        let url = self.cluster.url().replacen("://", &format!("://{}:{PASSWORD}@", self.name), 1);
        allow_for_load(url, |url| url + "?connect_timeout=30s")
    }

    fn cut(&self) {
        for server in &self.cluster.servers {
            server.send(&["CLIENT", "KILL", "USER", &self.name]);
        }
    }
}

client_conformance!(
    redis_cluster,
    ClientSubject::new(
        async || ClusterUser::create(),
        async |user| {
            ProviderRegistry::new().register(lock_redis::factory())?.provider(&user.url()).await
        }
    )
    .cut_with(async |user| user.cut())
    .url_with(lock_redis::factory(), ClusterUser::url)
    // The cases share one cluster. `servers/partial_outages.rs` injects such faults into its own.
    .pin_skips(
        "a_blocked_key_delays_no_other_key
         calls_time_out_while_the_store_is_frozen
         distant_readers_keep_their_locks
         silent_connections_cost_no_lock"
    )
);
