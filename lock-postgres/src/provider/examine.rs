//! Health checks of the database, for operators.

use async_trait::async_trait;
use lock_core::__private::Topic;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};

use crate::driver::{Row, column};
use crate::provider::PostgresProvider;
use crate::schema::{HOW_TO_UPGRADE, installed, missing};

/// The relevant settings, all of which exist in every supported version.
const SETTINGS: &str = "
    SELECT pg_catalog.current_setting('server_version') AS version,
        pg_catalog.current_setting('fsync') = 'on' AS fsync,
        pg_catalog.current_setting('synchronous_standby_names') <> '' AS waits";

/// Every user sees the rows of this view, unless an administrator has revoked it. Only a logical
/// consumer connects to a database. The view is built on the function, which therefore needs no
/// further privilege.
const STANDBYS: &str = "
    SELECT pg_catalog.count(*) FILTER (WHERE activity.datid IS NULL) AS standbys,
        pg_catalog.count(activity.datid) AS consumers
    FROM pg_catalog.pg_stat_replication AS sender,
        pg_catalog.pg_stat_get_activity(sender.pid) AS activity";

/// Our tables that bypass the write-ahead log. The schema may have others.
const UNLOGGED: &str = "
    SELECT relname::text AS name FROM pg_catalog.pg_class
    WHERE relpersistence = 'u' AND relnamespace = pg_catalog.to_regnamespace('\"{schema}\"')
        AND relname IN ('keys', 'tombstones', 'swept', 'resources', 'fenced_values')
    ORDER BY name";

/// Returns a row if `fence` has been called, and nothing would end this session's idle transaction.
/// The table's size needs no privilege, and also shows a first call that has not committed. Our
/// Rust functions always use the schema `locks`. `transaction_timeout` is new in version 17.
const UNLIMITED_FENCES: &str = "
    SELECT FROM pg_catalog.pg_class
    WHERE relname = 'resources' AND relnamespace IN
            (pg_catalog.to_regnamespace('locks'), pg_catalog.to_regnamespace('\"{schema}\"'))
        AND pg_catalog.current_setting('idle_in_transaction_session_timeout') = '0'
        AND coalesce(pg_catalog.current_setting('transaction_timeout', true), '0') = '0'
    HAVING pg_catalog.sum(pg_catalog.pg_relation_size(oid)) > 0";

const FROZEN_HOLDER: &str = "a holder that freezes after `fence` may block its successors forever, \
    as this role has no `idle_in_transaction_session_timeout`; set it for the roles that fence";

#[async_trait]
impl Examine for PostgresProvider {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let rows = self.store.select(SETTINGS, &[]).await?;
        let mut all = Vec::new();
        for row in &rows {
            all.push(Finding::fine(format!("PostgreSQL {}", column::<&str>(row, "version")?)));
            all.extend(self.examine_durability(row).await?);
            if !column::<bool>(row, "waits")? {
                all.extend(self.examine_standbys().await?);
            }
        }

        all.extend(self.store.driver.is_encrypted().map(Finding::encryption));

        let schema = &self.store.schema;
        match self.store.select(&UNLIMITED_FENCES.replace("{schema}", schema), &[]).await {
            Err(error) if error.is_denied() => {}
            // Not a problem, since the application may have another role, or set a timeout itself.
            rows => all.extend(rows?.first().map(|_| Finding::unknown(FROZEN_HOLDER))),
        }

        let version = installed(&*self.store.driver, schema).await?.unwrap_or_default();
        all.push(match missing(version) {
            None => Finding::fine(format!("the schema `{schema}` is up to date")),
            Some(defects) => {
                let failure = self.store.upgrade_failure.as_deref();
                let advice = match failure {
                    Some(cause) => format!("The upgrade failed: {cause}."),
                    None => "Connect once with `migrate=on` as the user who owns its tables and \
                             functions."
                        .to_owned(),
                };
                let what =
                    format!("the schema `{schema}` has version {version}, in which {defects}");
                let cause = failure.unwrap_or(HOW_TO_UPGRADE).to_owned();
                Finding::problem(what, advice).with_topic(Some(Topic::OutdatedSchema { cause }))
            }
        });

        all.push(match (&self.store.listener, !self.store.prepares) {
            (Some(_), _) => Finding::fine("waiters are notified"),
            (None, pooled) => Finding::problem(
                if pooled { "waiters poll because of a pooler" } else { "waiters poll" },
                "Polling is slower and adds load. Set `listen` to the server's own address.",
            ),
        });
        Ok(all)
    }
}

impl PostgresProvider {
    /// Reports whether locks survive a crash, given a row of [`SETTINGS`].
    async fn examine_durability(&self, settings: &Row) -> Result<Vec<Finding>> {
        let mut all = Vec::new();
        if !column::<bool>(settings, "fsync")? {
            all.push(Finding::problem(
                "`fsync` is off",
                "After a crash, the server may grant a lock that is still held. Turn it on.",
            ));
        }

        let schema = &self.store.schema;
        let unlogged = match self.store.select(&UNLOGGED.replace("{schema}", schema), &[]).await {
            Err(error) if error.is_denied() => {
                let what = "whether the tables are logged is unknown; check `relpersistence` in \
                            `pg_class` as a user who may read it";
                all.push(Finding::unknown(what));
                Vec::new()
            }
            rows => rows?,
        };
        for row in &unlogged {
            let table = format!("\"{schema}\".{}", column::<&str>(row, "name")?);
            all.push(Finding::problem(
                format!("the table `{table}` is unlogged"),
                format!("A crash or a failover empties it. Run `ALTER TABLE {table} SET LOGGED`."),
            ));
        }

        if all.is_empty() {
            all.push(Finding::fine("locks are flushed to disk"));
        }
        Ok(all)
    }

    /// Reports the standbys of a server whose commits wait for none.
    async fn examine_standbys(&self) -> Result<Option<Finding>> {
        let rows = match self.store.select(STANDBYS, &[]).await {
            Err(error) if error.is_denied() => {
                return Ok(Some(Finding::unknown(
                    "whether there are asynchronous standbys is unknown; query \
                     `pg_stat_replication` as a user who may read it",
                )));
            }
            rows => rows?,
        };

        let count = |name| rows.first().map_or(Ok(0), |row| column::<i64>(row, name));
        let standbys = count("standbys")?;
        if standbys == 0 && count("consumers")? > 0 {
            return Ok(Some(Finding::unknown(
                "whether a logical consumer can replace this server is unknown; if one can, name \
                 it in `synchronous_standby_names`",
            )));
        }
        Ok((standbys > 0).then(|| {
            Finding::problem(
                format!("replication is asynchronous (standbys: {standbys})"),
                "After a failover, recently granted locks may be granted again. Set \
                 `synchronous_standby_names`.",
            )
        }))
    }
}
