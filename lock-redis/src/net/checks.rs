//! Checks that a server can store locks safely.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use lock_core::__private::{locked, warn};
use lock_core::{Error, ErrorKind, Result};
use redis::aio::MultiplexedConnection;
use redis::{ErrorKind as RedisKind, InfoDict, RedisError, RedisResult, ServerErrorKind};

use super::identity::Database;
use crate::config::options::EnabledChecks;
use crate::error::{missing_command, translate};

const MIN_VERSION: u32 = 6;

/// The first version with sharded pub/sub, which notifies waiters in a cluster.
const MIN_CLUSTER_VERSION: u32 = 7;

/// Checks the server on every new connection, since it may have been replaced.
pub(crate) struct ServerChecks {
    /// Controls the version, role and eviction checks. Two checks always run: a server reported by
    /// Sentinel must be a master, and quorum nodes must be distinct servers.
    checks: EnabledChecks,
    subject: Subject,
    has_asked_for_slots: AtomicBool,
}

/// The server to check.
enum Subject {
    /// A server at a fixed address, and whether it has been seen as a master. If it has, finding a
    /// replica there is a temporary outage rather than a misconfiguration.
    Server(AtomicBool),
    /// The master reported by the sentinels.
    Master,
    /// A quorum node, numbered from 1.
    Node(usize, Arc<NodeProcesses>),
}

/// The run ID last seen for each quorum node, by node number. Duplicates are rejected, because one
/// server acting as two nodes would get two votes.
pub(crate) type NodeProcesses = Mutex<HashMap<usize, String>>;

impl ServerChecks {
    fn new(checks: EnabledChecks, subject: Subject) -> Self {
        Self { checks, subject, has_asked_for_slots: AtomicBool::new(false) }
    }

    /// Returns the checks for a server at a fixed address, or `None` if they are disabled.
    pub(crate) fn for_server(checks: EnabledChecks) -> Option<Self> {
        let subject = Subject::Server(AtomicBool::new(false));
        checks.server.then_some(Self::new(checks, subject))
    }

    /// Returns the checks for a master discovered through Sentinel.
    pub(crate) fn for_master(checks: EnabledChecks) -> Self {
        Self::new(checks, Subject::Master)
    }

    /// Returns the checks for a quorum node.
    pub(crate) fn for_node(
        number: usize,
        checks: EnabledChecks,
        processes: &Arc<NodeProcesses>,
    ) -> Self {
        Self::new(checks, Subject::Node(number, Arc::clone(processes)))
    }

    /// Rejects a server that is unsafe for locks or is already another quorum node.
    pub(crate) fn check(&self, info: &InfoDict) -> Result<()> {
        let if_demoted = match &self.subject {
            Subject::Server(was_master) => was_master.load(Ordering::Relaxed).then_some(
                "the server is no longer a master; wait until it is promoted again or replaced at \
                 the same address",
            ),
            Subject::Master => Some(
                "the server is no longer a master; wait for the sentinels to complete the failover",
            ),
            Subject::Node(..) => None,
        };
        if let Some(message) = if_demoted
            && is_replica(info)
        {
            // It was a master before, so a retry may succeed.
            return Err(Error::new(ErrorKind::Unavailable, message));
        }

        if self.checks.server {
            check_server(info, self.checks, Deployment::Standalone)?;
        }

        let run_id = info.get::<String>("run_id").unwrap_or_default();
        let (node, processes) = match &self.subject {
            Subject::Node(node, processes) => (node, processes),
            Subject::Master => return Ok(()),
            Subject::Server(was_master) => {
                was_master.store(true, Ordering::Relaxed);
                return Ok(());
            }
        };

        // A server that is listed as two nodes would have two votes.
        let mut processes = locked(processes);
        processes.remove(node); // its run ID may have changed
        let same = |other: &(&usize, &String)| *other.1 == run_id;
        if let Some((other, _)) = processes.iter().find(same) {
            let message = match Database::new(&run_id, 0) {
                Some(_) => format!(
                    "this is the same server as node {other}; use a different server for each node"
                ),
                None => format!(
                    "it is unknown whether this is the same server as node {other}, because \
                     neither reports a `run_id` of its own; use servers that do"
                ),
            };
            return Err(Error::new(ErrorKind::Misconfigured, message));
        }
        processes.insert(*node, run_id);
        Ok(())
    }

    /// Warns, once, if the server is a cluster node on which only some keys can be locked.
    pub(crate) async fn check_slots(
        &self,
        info: &InfoDict,
        connection: &mut MultiplexedConnection,
    ) {
        let is_cluster_node = info.get::<u8>("cluster_enabled") == Some(1);
        if !is_cluster_node || self.has_asked_for_slots.swap(true, Ordering::Relaxed) {
            return;
        }

        let nodes = redis::cmd("CLUSTER").arg("NODES").query_async::<String>(connection).await;
        let problem = match nodes {
            Ok(nodes) if serves_every_slot(&nodes) => return,
            Ok(_) => "does not serve every slot, so locks in the other slots will fail",
            Err(_) => "may not serve every slot, which is unknown because `CLUSTER NODES` failed",
        };
        let advice = "to use the whole cluster, write `redis+cluster://`";
        warn("redis", &format!("the server is a cluster node and {problem}; {advice}"));
    }
}

/// Reads the output of `CLUSTER NODES`, in which a node's slots follow eight other fields.
pub(crate) fn serves_every_slot(nodes: &str) -> bool {
    let own = nodes.lines().find(|line| line.contains(" myself,"));
    own.and_then(|line| line.split(' ').nth(8)) == Some("0-16383")
}

/// Translates an error from the `INFO` command that the checks rely on.
pub(crate) fn translate_info_error(error: RedisError) -> Error {
    let is_missing = missing_command(&error) == Some("INFO");
    let error = translate(error);
    if is_missing {
        let message = "the server checks need the command `INFO`, which was renamed or disabled; \
            enable it, or add `server_checks=off`";
        return Error::new(ErrorKind::Misconfigured, message);
    }
    if !error.is_denied() {
        return error;
    }
    let message = "the user may not run `INFO`, which the server checks need; permit it with \
        `+info`, or add `server_checks=off`";
    Error::new(ErrorKind::Denied, message).with_source(error)
}

/// Turns the server's refusal to run a command into `None`. It may be denied or disabled.
pub(crate) fn unless_withheld<T>(reply: RedisResult<T>) -> RedisResult<Option<T>> {
    use ServerErrorKind::{NoPerm, ResponseError};
    match reply {
        Err(error) if matches!(error.kind(), RedisKind::Server(NoPerm | ResponseError)) => Ok(None),
        reply => reply.map(Some),
    }
}

/// Whether the server reports a role other than master. Some managed services report no role.
fn is_replica(info: &InfoDict) -> bool {
    info.get::<String>("role").is_some_and(|role| role != "master")
}

/// Whether a server is part of a Redis Cluster, which needs a later version.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Deployment {
    Standalone,
    Cluster,
}

/// Rejects a server that is too old, is not writable or may evict locks.
pub(crate) fn check_server(
    info: &InfoDict,
    checks: EnabledChecks,
    deployment: Deployment,
) -> Result<()> {
    let reject = |message: String| Err(Error::new(ErrorKind::Misconfigured, message));
    let is_sentinel = |name| info.get::<String>(name).as_deref() == Some("sentinel");
    if is_sentinel("redis_mode") || is_sentinel("server_mode") {
        return reject(
            "this is a sentinel, which cannot store locks; write \
             `redis+sentinel://host1,host2/name`, with the master's name"
                .into(),
        );
    }

    let version = info.get::<String>("redis_version").unwrap_or_default();
    if version.is_empty() {
        return reject(
            "the server does not report its version; check that it is Redis 6 or later, or \
             Valkey, with the eviction policy `noeviction`, then add `server_checks=off`"
                .into(),
        );
    }
    let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    if major.is_none_or(|major| major < MIN_VERSION) {
        return reject(format!(
            "unsupported server version `{version}`; use Redis 6 or later, or Valkey"
        ));
    }
    if deployment == Deployment::Cluster && major.is_some_and(|major| major < MIN_CLUSTER_VERSION) {
        return reject(format!(
            "the cluster runs version `{version}`, which lacks sharded pub/sub; use Redis 7 or \
             later, or Valkey"
        ));
    }

    if is_replica(info) {
        return reject(
            "the server is a replica, which cannot take locks; connect to its master".into(),
        );
    }

    if !checks.eviction {
        return Ok(());
    }
    match info.get::<String>("maxmemory_policy").filter(|policy| !policy.is_empty()).as_deref() {
        Some("noeviction") => Ok(()),
        Some(policy) => reject(format!(
            "the server's maxmemory-policy is `{policy}`, so it deletes held locks under memory \
             pressure; set it to `noeviction`, or turn the check off with `eviction_check=off`"
        )),
        None => reject(
            "the server does not report its maxmemory-policy, which is normal for Redis Cloud and \
             Redis Software; set the database's eviction policy to `noeviction`, then add \
             `eviction_check=off`"
                .into(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: EnabledChecks = EnabledChecks { server: true, eviction: true };

    fn check(lines: &str) -> String {
        check_with(lines, ALL, Deployment::Standalone)
    }

    fn check_with(lines: &str, checks: EnabledChecks, deployment: Deployment) -> String {
        let good = "redis_version:7.0.15\r\nrole:master\r\nmaxmemory_policy:noeviction\r\n";
        let mut info = good.to_owned();
        for line in lines.lines() {
            let name = line.split(':').next().unwrap();
            let kept = info.lines().filter(|one| !one.starts_with(name));
            info = kept.chain([line]).collect::<Vec<_>>().join("\r\n");
        }
        match check_server(&InfoDict::new(&info), checks, deployment) {
            Ok(()) => "fine".into(),
            Err(error) => error.to_string(),
        }
    }

    ///
    #[test]
    fn rejects_unsafe_servers_with_a_remedy() {
        assert_eq!(check(""), "fine");
        assert!(check("maxmemory_policy:volatile-ttl").contains("set it to `noeviction`"));
        assert!(check("role:slave").contains("connect to its master"));
        assert!(check("redis_mode:sentinel").contains("`redis+sentinel://"));
        assert!(check("server_mode:sentinel").contains("`redis+sentinel://"), "so Valkey 9");
        assert!(check("redis_version:5.0.14").contains("use Redis 6"));
        assert!(check("redis_version:what").contains("use Redis 6"));
        assert_eq!(check("redis_version:6.0.16"), "fine");
        assert!(
            check_with("redis_version:6.2.1", ALL, Deployment::Cluster)
                .contains("lacks sharded pub/sub")
        );
    }

    /// Redis Cloud and Upstash omit some `INFO` fields.
    ///
    ///
    #[test]
    fn handles_missing_info_fields() {
        assert!(check("maxmemory_policy:").contains("does not report its maxmemory-policy"));
        let by_hand = EnabledChecks { eviction: false, ..ALL };
        assert_eq!(check_with("maxmemory_policy:", by_hand, Deployment::Standalone), "fine");
        assert!(
            check_with("role:slave", by_hand, Deployment::Standalone)
                .contains("connect to its master")
        );
        assert_eq!(check("rol:"), "fine");
    }
}
