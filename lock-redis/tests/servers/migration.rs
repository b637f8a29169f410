//! A cluster slot whose migration stalls for longer than the TTL of its locks.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_core::backend::{Ttl, ValueWrite};
use lock_core::{LockClient, LockGuard, LockKey, LockProvider as _};
use lock_harness::redis::{Cluster, PASSWORD, Server};
use lock_redis::RedisProvider;

use crate::support::{Connect as _, released, value};

const TTL: Duration = Duration::from_secs(10);

/// The suffixes of the Redis keys that a held lock can have, and that of its value.
const PARTS: [&str; 5] = ["", "\u{1f}fence", "\u{1f}ends", "\u{1f}records", "\u{1f}value"];

/// A cluster that migrates the slot of the hash tag `{t}`.
struct Migration {
    cluster: Cluster,
    slot: String,
    from: usize,
    to: usize,
}

impl Migration {
    fn prepare() -> Self {
        let cluster = Cluster::start(600_000);
        let from = cluster.home("{t}");
        let slot = cluster.slot("{t}");
        Self { cluster, slot, from, to: (from + 1) % 3 }
    }

    /// Connects as the user with the minimal ACL.
    async fn provider(&self) -> RedisProvider {
        let config = self.cluster.config().user("locks").password(PASSWORD).prefix("app:{t}");
        RedisProvider::connect(config).await.unwrap()
    }

    async fn client(&self) -> LockClient {
        LockClient::builder(self.provider().await).request_timeout(TTL).build().unwrap()
    }

    fn source(&self) -> &Server {
        &self.cluster.servers[self.from]
    }

    fn begin(&self) {
        let cluster = &self.cluster;
        let slot = &self.slot;
        cluster.servers[self.to].ok(&[
            "CLUSTER",
            "SETSLOT",
            slot,
            "IMPORTING",
            &cluster.id(self.from),
        ]);
        self.source().ok(&["CLUSTER", "SETSLOT", slot, "MIGRATING", &cluster.id(self.to)]);
    }

    /// Moves the parts of a lock whose bits are set.
    fn move_parts(&self, key: &str, bits: usize) {
        let port = self.cluster.servers[self.to].port.to_string();
        for (_, part) in PARTS.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1) {
            let key = format!("app:{{t}}{key}{part}");
            let reply = self.source().send(&["MIGRATE", "127.0.0.1", &port, &key, "0", "60000"]);
            assert!(reply.starts_with("+OK") || reply.starts_with("+NOKEY"), "{reply}");
        }
    }

    fn finish(&self) {
        for server in [self.to, self.from] {
            let command = ["CLUSTER", "SETSLOT", &self.slot, "NODE", &self.cluster.id(self.to)];
            self.cluster.servers[server].ok(&command);
        }
    }
}

/// Every way of splitting a lock's keys between the two nodes is held at once.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_migration_costs_no_lock_and_keeps_them_listed() {
    let migration = Migration::prepare();
    let locks = migration.client().await;
    let mut guards: Vec<(LockGuard, usize)> = Vec::new();
    for bits in 0..16 {
        let mut kinds = vec![
            locks.lock(format!("shared{bits}")).shared(),
            locks.semaphore(format!("permit{bits}"), 2),
        ];
        kinds.extend((bits < 4).then(|| locks.lock(format!("exclusive{bits}"))));
        for lock in kinds {
            guards.push((lock.ttl(TTL).acquire().await.unwrap(), bits));
        }
    }
    migration.begin();
    guards.iter().for_each(|(guard, bits)| migration.move_parts(guard.key().as_str(), *bits));
    tokio::time::sleep(TTL * 11 / 10).await;

    let lost = guards.iter().filter(|(guard, _)| !guard.is_held());
    let lost: Vec<_> = lost.map(|(guard, _)| guard.key().as_str()).collect();
    assert!(lost.is_empty(), "lost {lost:?}");
    let mut listing = migration.client().await.list("");
    let mut listed = BTreeMap::new();
    while let Some(page) = listing.next_page().await.unwrap() {
        for (key, occupancy) in page {
            listed.insert(key.to_string(), occupancy.holder().unwrap().fencing());
        }
    }
    let held = guards.iter().map(|(guard, _)| (guard.key().to_string(), guard.fencing_token()));
    assert_eq!(listed, held.collect());

    guards.iter().for_each(|(guard, _)| migration.move_parts(guard.key().as_str(), 15));
    migration.finish();
    for (guard, _) in guards {
        let error = locks.lock(guard.key().as_str()).try_acquire().await.unwrap_err();
        assert!(error.is_contended(), "{error:#}");
        released(guard).await;
    }
}

/// Covers G2, R-28.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_of_a_split_lock_notices_any_missing_part() {
    let migration = Migration::prepare();
    let locks = migration.client().await;
    let mut guards = Vec::new();
    for (key, deleted) in [("exclusive", 0), ("shared0", 0), ("shared2", 2), ("shared3", 3)] {
        let lock = if key == "exclusive" { locks.lock(key) } else { locks.lock(key).shared() };
        guards.push(lock.ttl(60 * TTL).no_renewal().acquire().await.unwrap());
        migration.cluster.expire(&format!("app:{{t}}{key}{}", PARTS[deleted]));
    }
    migration.begin();
    for guard in guards {
        let error = guard.renew().await.unwrap_err();
        assert!(error.is_lost(), "{error:#}");
    }
}

/// The requests run concurrently, because that is when the driver loses its own `ASKING`.
///
/// Covers V1, R-28.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_work_on_both_sides_of_a_stalled_migration() {
    let migration = Migration::prepare();
    let provider = migration.provider().await;
    // Replaces version `nonce - 1` of the first `count` keys, or creates those from `new` on.
    let write = async |count: u64, new: u64, nonce: u64| {
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..count {
            let provider = provider.clone();
            let key = LockKey::new(format!("k{number}")).unwrap();
            tasks.spawn(async move {
                let values = provider.as_values().unwrap();
                let old = (number < new).then(|| value(nonce - 1).version);
                assert_eq!(values.read_value(&key).await.unwrap().version(), old, "{key}");
                let write = values.swap_value(&key, old, &value(nonce), Ttl::MAX).await;
                assert_eq!(write.unwrap(), ValueWrite::Written, "{key}");
            });
        }
        tasks.join_all().await;
    };
    let move_value = |number| migration.move_parts(&format!("k{number}"), 1 << 4);
    write(12, 0, 1).await;
    migration.begin();
    (0..12).step_by(2).for_each(move_value);
    write(16, 12, 2).await;
    (0..16).for_each(move_value);
    migration.finish();
    write(16, 16, 3).await;
}
