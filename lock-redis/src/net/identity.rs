//! Identifies a server's process and databases, so that a restart is noticed, and a quorum never
//! counts a database twice.

use std::time::{Duration, Instant};

use lock_core::backend::ProviderInfo;
use redis::InfoDict;

/// One run of a server. Two are equal if they have the same run ID.
#[derive(Debug)]
pub(crate) struct Process {
    run_id: String,
    /// The uptime at `seen`. `None` if the server does not report it, or has been a replica.
    uptime: Option<Duration>,
    seen: Instant,
    /// Whether it reports `cluster_enabled`, as Envoy does even in front of plain servers.
    pub(super) is_sharded: bool,
}

impl Process {
    pub(crate) fn new(info: &InfoDict) -> Self {
        // Since Redis 7, a master that loads a snapshot has a second replication ID too.
        let was_replica = match info.get::<u64>("total_net_repl_input_bytes") {
            Some(received) => received > 0,
            None => info.get::<i64>("second_repl_offset").is_some_and(|offset| offset >= 0),
        };
        // The server subtracts whole seconds, which can add almost one.
        let seconds = info.get::<u64>("uptime_in_seconds").filter(|_| !was_replica);
        let uptime = seconds.map(|seconds| Duration::from_secs(seconds.saturating_sub(1)));
        let run_id = info.get("run_id").unwrap_or_default();
        let is_sharded = info.get::<u8>("cluster_enabled") == Some(1);
        Self { run_id, uptime, seen: Instant::now(), is_sharded }
    }

    pub(crate) fn run_id(&self) -> &str {
        &self.run_id
    }

    /// Returns how much longer a lease with this TTL may last, if it was granted before this
    /// process started. That is zero for a promoted replica, which has its master's leases.
    pub(crate) fn unknown_lease(&self, ttl: Duration) -> Duration {
        let left = self.uptime.map(|uptime| ttl.saturating_sub(uptime));
        left.unwrap_or_default().saturating_sub(self.seen.elapsed())
    }
}

impl PartialEq for Process {
    fn eq(&self, other: &Self) -> bool {
        self.run_id == other.run_id
    }
}

/// One database of a running server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Database(String);

impl Database {
    /// Returns `None` unless `run_id` looks like the 40 random digits that Redis draws at startup.
    /// A hosted service may report the same placeholder for all of its servers.
    pub(crate) fn new(run_id: &str, number: i64) -> Option<Self> {
        let is_random = run_id.len() == 40 && run_id.bytes().any(|digit| digit != b'0');
        is_random.then(|| Self(format!("redis {run_id}/{number}")))
    }
}

/// Sets the store id from the databases that hold the locks: one, or one per master of a cluster.
pub(crate) fn with_store_id(info: ProviderInfo, mut databases: Vec<Database>) -> ProviderInfo {
    if databases.is_empty() {
        return info;
    }
    databases.sort();
    let names: Vec<_> = databases.into_iter().map(|database| database.0).collect();
    // With an alias per master, a cluster is still recognized after one of them has failed over.
    names.iter().fold(info.with_store_id(names.join(", ")), ProviderInfo::with_store_alias)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_run_ids_identify_nothing() {
        for placeholder in ["", "0", &"0".repeat(40)] {
            assert_eq!(Database::new(placeholder, 0), None, "{placeholder}");
        }
        assert!(Database::new("5f0c1d6a7be04c6d9a3e8b2f41d7c09e6a5b3f18", 0).is_some());
    }
}
