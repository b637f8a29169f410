//! Reports the server settings that endanger locks, for `lockctl doctor`.

use std::collections::HashMap;

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};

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
        'rpl_semi_sync_master_status', 'rpl_semi_sync_source_status', 'wsrep_cluster_size')",
    "SELECT table_name, engine FROM information_schema.tables \
     WHERE table_schema = DATABASE() AND table_name IN ('lock_records', 'lock_resources')",
    "SELECT 'binlog_dumps', CAST(COUNT(*) AS CHAR) FROM information_schema.processlist \
     WHERE command LIKE 'Binlog Dump%'",
];

#[async_trait]
impl Examine for Table {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let mut facts = Facts::default();
        for sql in QUERIES {
            let response = self.connections.execute(Statement::new(sql, vec![])).await?;
            for (name, value) in response.decode::<(String, Option<String>)>()? {
                facts.0.insert(name.to_lowercase(), value.unwrap_or_default());
            }
        }

        let mut findings = facts.findings();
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

    fn count(&self, name: &str) -> u64 {
        self.get(name).parse().unwrap_or(0)
    }

    fn is_on(&self, name: &str) -> bool {
        self.get(name) == "ON"
    }

    fn is_mariadb(&self) -> bool {
        self.get("version").contains("MariaDB")
    }

    fn findings(&self) -> Vec<Finding> {
        let product = if self.is_mariadb() { "MariaDB" } else { "MySQL" };
        let version = self.get("version").split('-').next().unwrap_or_default();
        let mut findings = vec![Finding::fine(format!("{product} {version}")), self.durability()];
        findings.extend(TABLES.into_iter().filter_map(|table| self.engine(table)));
        findings.extend(
            [self.binary_log(), self.replicas(), self.other_writers()].into_iter().flatten(),
        );
        findings
    }

    fn durability(&self) -> Finding {
        let flush = self.get("innodb_flush_log_at_trx_commit");
        let sync = self.get("sync_binlog");

        // MariaDB's value 3 flushes even more often than 1.
        if !matches!(flush, "1" | "3") {
            Finding::problem(
                format!("`innodb_flush_log_at_trx_commit` is {flush}"),
                "After a crash or power failure, the server may grant locks that are still held. \
                 Set it to 1.",
            )
        } else if self.is_on("log_bin") && sync != "1" {
            Finding::problem(
                format!("`sync_binlog` is {sync}"),
                "After a power failure, locks that are missing from the binary log may be rolled \
                 back or never reach the replicas. Set it to 1.",
            )
        } else {
            Finding::fine("commits are flushed to disk")
        }
    }

    fn engine(&self, table: &str) -> Option<Finding> {
        let engine = self.0.get(table).filter(|engine| !engine.eq_ignore_ascii_case("InnoDB"))?;
        Some(Finding::problem(
            format!("the table `{table}` uses the {engine} engine"),
            format!(
                "Locks and fencing need crash-safe transactions. Run `ALTER TABLE {table} ENGINE = \
                 InnoDB`."
            ),
        ))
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
        if self.is_on("rpl_semi_sync_master_status") || self.is_on("rpl_semi_sync_source_status") {
            Some(Finding::fine("commits wait for a replica"))
        } else if self.count("slaves_connected") > 0 || self.count("binlog_dumps") > 0 {
            Some(Finding::problem(
                "replication is asynchronous",
                "A promoted replica may lack the latest locks and grant them again. Enable \
                 semi-synchronous replication, and protect writes with `fence`.",
            ))
        } else {
            let caveat = "no replica is visible, but seeing them requires the PROCESS privilege";
            (self.is_on("log_bin") && !self.is_mariadb()).then(|| Finding::fine(caveat))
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
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
