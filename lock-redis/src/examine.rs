//! Reports server settings that put locks at risk.

use std::collections::HashMap;

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};
use redis::InfoDict;

use crate::net::checks::serves_every_slot;
use crate::net::links::Links;
use crate::provider::RedisProvider;

const WITHOUT_INFO: &str = "the version, eviction policy, memory, persistence, replicas and \
    cluster mode are unknown, because this user cannot run `INFO`; check them as a user who can, \
    or in the service's console, and make sure that `maxmemory-policy` is `noeviction`";

#[async_trait]
impl Examine for RedisProvider {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let links = &self.store.links;
        let mut all = Vec::new();
        let infos = links.infos().await?.unwrap_or_else(|| {
            all.push(Finding::unknown(WITHOUT_INFO));
            Vec::new()
        });
        let settles = self.store.node_mark.is_some();
        for (address, info) in &infos {
            let mut findings = analyze(info, links.replicas(), settles);
            if !address.is_empty() {
                findings.iter_mut().for_each(|one| one.what = format!("{address}: {}", one.what));
            }
            all.extend(findings);
        }

        if !links.is_cluster() {
            let info = infos.first().map(|(_, info)| info);
            all.extend(examine_slots(links, info).await?);
            all.extend(examine_sentinels(links, info.filter(|_| !settles)).await?);
        }

        // The driver leaves out the masters that it has no connection to.
        for address in links.silent_masters() {
            if infos.iter().all(|(examined, _)| *examined != address) {
                all.push(Finding::problem(
                    format!("{address}: this master has not responded, so it was not examined"),
                    "Its locks are unavailable. Restore it, or if clients cannot reach this \
                     address, correct the node's `cluster-announce-*` settings.",
                ));
            }
        }
        Ok(all)
    }
}

/// Reports sentinels that could start a failover without this client noticing.
async fn examine_sentinels(links: &Links, info: Option<&InfoDict>) -> Result<Vec<Finding>> {
    #[cfg(feature = "sentinel")]
    if let Some(crate::net::endpoint::Endpoint::Sentinel(deployment)) = links.endpoint() {
        return Ok(deployment.examine().await);
    }

    // Each sentinel subscribes to one channel on the servers that it monitors.
    let has = |name| info.and_then(|info| info.get::<u64>(name)).is_some_and(|count| count > 0);
    if !has("pubsub_channels") {
        return Ok(Vec::new());
    }
    let query = redis::cmd("PUBSUB").arg(&["NUMSUB", "__sentinel__:hello"]).clone();

    Ok(match links.ask_only_server::<HashMap<String, u64>>(&query).await? {
        Some(subscribers) if subscribers.values().any(|count| *count > 0) => {
            vec![Finding::problem(
                "the server has sentinels, but this client does not follow them",
                "A planned failover can give two holders, and lose about ten seconds of writes. \
             Connect to the sentinels with `redis+sentinel://`.",
            )]
        }
        None if has("connected_slaves") => vec![Finding::unknown(
            "whether the server has sentinels is unknown, because it refuses `PUBSUB NUMSUB`; \
             check that as another user, and if it has, write `redis+sentinel://`",
        )],
        _ => Vec::new(),
    })
}

/// Reports a single server that is a cluster node on which only some keys can be locked.
async fn examine_slots(links: &Links, info: Option<&InfoDict>) -> Result<Option<Finding>> {
    let is_node = info.and_then(|info| info.get::<u8>("cluster_enabled")).map(|mode| mode == 1);
    if is_node == Some(false) {
        return Ok(None);
    }

    Ok(match links.ask_only_server::<String>(redis::cmd("CLUSTER").arg("NODES")).await? {
        Some(nodes) if serves_every_slot(&nodes) => None,
        Some(_) => Some(Finding::problem(
            "the server is a cluster node that does not serve every slot",
            "Locks in the other slots fail, and are not listed. To use the whole cluster, write \
             `redis+cluster://`.",
        )),
        // Outside a cluster, the command fails too.
        None => is_node.map(|_| {
            Finding::unknown(
                "whether this cluster node serves every slot is unknown, because it refuses \
                 `CLUSTER NODES`; check that as another user, or write `redis+cluster://`",
            )
        }),
    })
}

/// Reports a setting that `INFO` omits, as it does on some managed services.
fn unknown(subject: &str, expected: &str) -> Finding {
    Finding::unknown(format!(
        "{subject} is unknown, because the server does not report it; check in its configuration \
         or its service's console that {expected}"
    ))
}

/// Derives findings from a server's `INFO` output.
///
/// `waits_for` is the number of replicas that must acknowledge each grant. `settles` marks a quorum
/// node with a settle period. Such a node can safely lose its data, since it then grants nothing
/// for a while, so persistence and replication are not reported for it.
fn analyze(info: &InfoDict, waits_for: u32, settles: bool) -> Vec<Finding> {
    let text = |name| info.get::<String>(name).filter(|text| !text.is_empty());

    let mut all = vec![match (text("valkey_version"), text("redis_version")) {
        (Some(version), _) => Finding::fine(format!("Valkey {version}")),
        (None, Some(version)) => Finding::fine(format!("Redis {version}")),
        (None, None) => unknown("the version", "it is Redis 6 or later, or Valkey"),
    }];

    all.push(match text("maxmemory_policy").as_deref() {
        Some("noeviction") => Finding::fine("locks are never evicted"),
        Some(policy) => Finding::problem(
            format!("maxmemory-policy is `{policy}`"),
            "When its memory is full, the server deletes locks that are held. Set it to `noeviction`.",
        ),
        None => unknown("the eviction policy", "`maxmemory-policy` is `noeviction`"),
    });

    match info.get::<u64>("used_memory").zip(info.get::<u64>("maxmemory")) {
        Some((used, max)) if max > 0 && used > max / 10 * 9 => all.push(Finding::problem(
            format!("{} % of the memory is used", used.saturating_mul(100) / max),
            "A full server rejects new locks. Raise `maxmemory`, or delete other data.",
        )),
        Some(_) => {}
        None => all.push(unknown("the amount of free memory", "the server is not nearly full")),
    }

    if !settles {
        analyze_durability(info, waits_for, &mut all);
    }
    all
}

/// Reports whether locks survive a restart and a failover.
fn analyze_durability(info: &InfoDict, waits_for: u32, all: &mut Vec<Finding>) {
    all.push(match info.get::<u64>("aof_enabled") {
        None => unknown("`appendonly`", "locks are written to the disk"),
        Some(1) => Finding::fine(
            "locks are written to the disk, and none is lost if `appendfsync` is `always`",
        ),
        Some(_) => Finding::problem(
            "locks are not written to the disk (`appendonly no`)",
            "After a restart, the server can grant locks that are still held. Set `appendonly \
             yes` and `appendfsync always`, or keep a crashed server offline for the longest TTL.",
        ),
    });

    let Some(replicas) = info.get::<u64>("connected_slaves") else {
        return all.push(unknown("the number of replicas", "a failover cannot lose locks"));
    };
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
