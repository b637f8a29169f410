//! Reports server settings that put locks at risk.

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};
use redis::InfoDict;

use crate::provider::RedisProvider;

#[async_trait]
impl Examine for RedisProvider {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let links = &self.store.links;
        let mut all = Vec::new();
        for (address, info) in links.infos().await? {
            let mut findings = analyze(&info, links.replicas(), self.store.node_mark.is_some());
            if !address.is_empty() {
                findings.iter_mut().for_each(|one| one.what = format!("{address}: {}", one.what));
            }
            all.extend(findings);
        }
        Ok(all)
    }
}

/// Derives findings from a server's `INFO` output.
///
/// `waits_for` is the number of replicas that must acknowledge each grant. `settles` marks a quorum
/// node with a settle period. Such a node can safely lose its data, since it then grants nothing
/// for a while, so persistence and replication are not reported for it.
fn analyze(info: &InfoDict, waits_for: u32, settles: bool) -> Vec<Finding> {
    let text = |name| info.get::<String>(name).unwrap_or_default();
    let number = |name| info.get::<u64>(name).unwrap_or_default();

    let valkey = text("valkey_version");
    let version = if valkey.is_empty() {
        format!("Redis {}", text("redis_version"))
    } else {
        format!("Valkey {valkey}")
    };
    let mut all = vec![Finding::fine(version)];

    let policy = text("maxmemory_policy");
    all.push(match &*policy {
        "noeviction" | "" => Finding::fine("locks are never evicted"),
        _ => Finding::problem(
            format!("maxmemory-policy is `{policy}`"),
            "When its memory is full, the server deletes locks that are held. Set it to `noeviction`.",
        ),
    });

    let used = number("used_memory");
    let max = number("maxmemory");
    if max > 0 && used > max / 10 * 9 {
        all.push(Finding::problem(
            format!("{} % of the memory is used", used.saturating_mul(100) / max),
            "A full server rejects new locks. Raise `maxmemory`, or delete other data.",
        ));
    }

    if !settles {
        analyze_durability(info, waits_for, &mut all);
    }
    all
}

/// Reports whether locks survive a restart and a failover.
fn analyze_durability(info: &InfoDict, waits_for: u32, all: &mut Vec<Finding>) {
    let number = |name| info.get::<u64>(name).unwrap_or_default();

    all.push(match number("aof_enabled") {
        1 => Finding::fine(
            "locks are written to the disk, and none is lost if `appendfsync` is `always`",
        ),
        _ => Finding::problem(
            "locks are not written to the disk (`appendonly no`)",
            "After a restart, the server can grant locks that are still held. Set `appendonly \
             yes` and `appendfsync always`, or keep a crashed server offline for the longest TTL.",
        ),
    });

    let replicas = number("connected_slaves");
    if replicas > 0 && waits_for == 0 {
        all.push(Finding::problem(
            format!("{replicas} replicas, and no grant waits for them"),
            "A promoted replica may have missed the latest locks and grant them again. Use a \
             quorum (`redlock://`). With a single master, `replicas=1` in the URL reduces the \
             risk.",
        ));
    } else if replicas > 0 {
        all.push(Finding::fine(format!(
            "{replicas} replicas, and each grant waits for {waits_for}"
        )));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_problems_with_advice() {
        let good = "redis_version:7.0.15\r\nmaxmemory_policy:noeviction\r\naof_enabled:1\r\n";
        let settles = false;
        let problems = |more: &str, waits_for| {
            let findings = analyze(&InfoDict::new(&format!("{more}{good}")), waits_for, settles);
            findings
                .into_iter()
                .filter(|one| one.advice.is_some())
                .map(|one| one.what)
                .collect::<Vec<_>>()
        };

        assert!(problems("", 0).is_empty());
        assert_eq!(problems("connected_slaves:2\r\n", 0).len(), 1);
        assert!(problems("connected_slaves:2\r\n", 1).is_empty());
        assert_eq!(
            problems("used_memory:95\r\nmaxmemory:100\r\n", 0),
            ["95 % of the memory is used"]
        );

        let bad = InfoDict::new("maxmemory_policy:allkeys-lru\r\naof_enabled:0\r\n");
        assert_eq!(analyze(&bad, 0, settles).iter().filter(|one| one.advice.is_some()).count(), 2);
    }
}
