//! Reports the server settings that endanger locks, for `lockctl doctor`.

use std::collections::HashMap;

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};

use crate::error::DISABLE_TLS;
use crate::register::Table;
use crate::schema::TABLES;
use crate::statement::Statement;

/// Queries that return names and values, and need no privilege. Unlike `@@name`, `SHOW` tolerates
/// variables that only some servers have.
const QUERIES: [&str; 4] = [
    "SHOW VARIABLES WHERE variable_name IN ('version', 'innodb_flush_log_at_trx_commit', \
        'log_bin', 'sync_binlog', 'binlog_format', 'tx_isolation', 'transaction_isolation', \
        'group_replication_group_name', 'group_replication_single_primary_mode')",
    "SHOW GLOBAL STATUS WHERE variable_name IN ('slaves_connected', 'slaves_running', \
        'rpl_semi_sync_master_status', 'rpl_semi_sync_source_status', 'wsrep_cluster_size', \
        'rpl_semi_sync_master_clients', 'rpl_semi_sync_source_clients')",
    "SELECT table_name, engine FROM information_schema.tables \
     WHERE table_schema = DATABASE() AND table_name IN ('lock_records', 'lock_resources')",
    "SELECT 'binlog_dumps', CAST(COUNT(*) AS CHAR) FROM information_schema.processlist \
     WHERE command LIKE 'Binlog Dump%'",
];

/// The variables that every server has, although a proxy may hide them.
const VARIABLES: [&str; 5] =
    ["version", "innodb_flush_log_at_trx_commit", "log_bin", "sync_binlog", "binlog_format"];

#[async_trait]
impl Examine for Table {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let mut facts = Facts::default();
        for sql in QUERIES {
            let response = match self.connections.execute(Statement::new(sql, vec![])).await {
                // What this query would have returned is reported as unknown.
                Err(error) if error.is_denied() || error.is_misconfigured() => continue,
                response => response?,
            };
            for (name, value) in response.decode::<(String, Option<String>)>()? {
                facts.0.insert(name.to_lowercase(), value.unwrap_or_default());
            }
        }

        let mut findings = facts.findings();
        findings.extend(self.connections.is_encrypted().map(Finding::encryption));
        if self.connections.has_fallen_back() {
            findings.push(Finding::fine(format!("the server has no usable TLS; {DISABLE_TLS}")));
        }
        if self.connections.pool_prefers_socket() {
            findings.push(Finding::problem(
                "the pool has `prefer_socket` on and uses a local socket",
                "The socket may belong to a different server than the pool's host. Set \
                 `prefer_socket=false`.",
            ));
        }
        Ok(findings)
    }
}

/// The results of [`QUERIES`], by lower-case name.
#[derive(Default)]
struct Facts(HashMap<String, String>);

impl Facts {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn count(&self, name: &str) -> u64 {
        self.get(name).parse().unwrap_or(0)
    }

    fn is_on(&self, name: &str) -> bool {
        self.get(name) == "ON"
    }

    fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.version());
        findings.extend(VARIABLES.into_iter().filter(|name| !self.has(name)).map(|name| {
            Finding::unknown(format!("`{name}` is unknown; check it in the server's configuration"))
        }));
        findings.extend(self.durability());
        findings.extend(TABLES.into_iter().filter_map(|table| self.engine(table)));
        findings.extend(
            [self.binary_log(), self.replicas(), self.other_writers()].into_iter().flatten(),
        );
        findings
    }

    fn version(&self) -> Option<Finding> {
        let version = self.0.get("version")?;
        let product = if version.contains("MariaDB") { "MariaDB" } else { "MySQL" };
        Some(Finding::fine(format!("{product} {}", version.split('-').next()?)))
    }

    /// Returns `None` if the answer depends on a variable that is unknown.
    fn durability(&self) -> Option<Finding> {
        // MariaDB's value 3 flushes even more often than 1.
        let flush = self.0.get("innodb_flush_log_at_trx_commit")?;
        if flush != "1" && flush != "3" {
            return Some(Finding::problem(
                format!("`innodb_flush_log_at_trx_commit` is {flush}"),
                "After a crash or power failure, the server may grant locks that are still held. \
                 Set it to 1.",
            ));
        }

        if self.0.get("log_bin")? == "ON" && self.0.get("sync_binlog")? != "1" {
            return Some(Finding::problem(
                format!("`sync_binlog` is {}", self.get("sync_binlog")),
                "After a power failure, locks that are missing from the binary log may be rolled \
                 back or never reach the replicas. Set it to 1.",
            ));
        }
        Some(Finding::fine("commits are flushed to disk"))
    }

    fn engine(&self, table: &str) -> Option<Finding> {
        let Some(engine) = self.0.get(table) else {
            return Some(Finding::unknown(format!(
                "the engine of `{table}` is unknown, because the table is missing or hidden; run \
                 `SHOW CREATE TABLE {table}` as an administrator"
            )));
        };
        (!engine.eq_ignore_ascii_case("InnoDB")).then(|| {
            Finding::problem(
                format!("the table `{table}` uses the {engine} engine"),
                format!(
                    "Locks and fencing need crash-safe transactions. Run `ALTER TABLE {table} \
                     ENGINE = InnoDB`."
                ),
            )
        })
    }

    fn binary_log(&self) -> Option<Finding> {
        let is_weak = |name| self.get(name).starts_with("READ-");
        let rejects_writes = self.is_on("log_bin")
            && self.get("binlog_format") == "STATEMENT"
            && (is_weak("transaction_isolation") || is_weak("tx_isolation"));
        rejects_writes.then(|| {
            Finding::problem(
                "`binlog_format` is STATEMENT, with an isolation level below REPEATABLE READ",
                "The server rejects every write. Set `binlog_format` to ROW or MIXED.",
            )
        })
    }

    fn replicas(&self) -> Option<Finding> {
        // The status can be on although no replica acknowledges commits.
        let waits = |role| {
            self.is_on(&format!("rpl_semi_sync_{role}_status"))
                && self.count(&format!("rpl_semi_sync_{role}_clients")) > 0
        };
        if waits("master") || waits("source") {
            Some(Finding::fine("commits wait for a replica"))
        } else if self.count("slaves_connected") > 0 || self.count("binlog_dumps") > 0 {
            Some(Finding::problem(
                "replication is asynchronous",
                "A promoted replica may lack the latest locks and grant them again. Enable \
                 semi-synchronous replication, and protect writes with `fence`.",
            ))
        } else if self.get("log_bin") == "OFF" || self.has("slaves_connected") {
            None
        } else {
            // Only MariaDB counts its replicas for every user.
            Some(Finding::unknown(
                "whether there are replicas is unknown: none is visible, but seeing them requires \
                 the PROCESS privilege; run `SHOW REPLICAS` as an administrator",
            ))
        }
    }

    fn other_writers(&self) -> Option<Finding> {
        let lagging = "A node that lags behind can report a held lock as lost. Send all clients to \
                       the same node.";
        if self.count("wsrep_cluster_size") > 1 {
            Some(Finding::problem("the server is a node of a Galera cluster", lagging))
        } else if !self.get("group_replication_group_name").is_empty()
            && !self.is_on("group_replication_single_primary_mode")
        {
            Some(Finding::problem("Group Replication has several primaries", lagging))
        } else if self.count("slaves_running") > 0 {
            Some(Finding::problem(
                "the server replicates from another one, but accepts writes",
                "Clients of the two servers can hold the same lock. Connect to the primary, and \
                 set `read_only` on replicas.",
            ))
        } else if !self.has("slaves_running") {
            Some(Finding::unknown(
                "whether the server replicates from another one is unknown; run `SHOW REPLICA \
                 STATUS` as an administrator",
            ))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_wait_only_if_a_replica_acknowledges_them() {
        for role in ["master", "source"] {
            for (clients, expected) in [("1", "wait for a replica"), ("0", "is asynchronous")] {
                let facts = [
                    (format!("rpl_semi_sync_{role}_status"), "ON"),
                    (format!("rpl_semi_sync_{role}_clients"), clients),
                    ("binlog_dumps".to_owned(), "1"),
                ];
                let facts = Facts(facts.map(|(name, value)| (name, value.to_owned())).into());
                assert!(facts.replicas().unwrap().what.ends_with(expected), "{role} {clients}");
            }
        }
    }

    /// The test servers cannot run these topologies.
    #[test]
    fn reports_clusters_with_several_writers() {
        let group = ("group_replication_group_name", "8a94f357");
        let mode = "group_replication_single_primary_mode";
        for (facts, expected) in [
            (vec![("wsrep_cluster_size", "3")], Some("Galera")),
            (vec![("wsrep_cluster_size", "0")], None),
            (vec![group, (mode, "OFF")], Some("several primaries")),
            (vec![group, (mode, "ON")], None),
            (vec![("slaves_running", "1")], Some("accepts writes")),
        ] {
            let all = facts.iter().chain(&[("innodb_flush_log_at_trx_commit", "1")]);
            let owned = all.map(|&(name, value)| (name.to_owned(), value.to_owned()));
            let findings = Facts(owned.collect()).findings();
            match (findings.iter().find(|finding| finding.advice.is_some()), expected) {
                (Some(finding), Some(text)) => assert!(finding.what.contains(text), "{finding:?}"),
                (finding, _) => assert_eq!(finding.is_some(), expected.is_some(), "{facts:?}"),
            }
        }
    }
}
