//! The checks that a provider makes when it connects, for any driver.

use lock_core::{Error, ErrorKind, Result};

use crate::driver::{Driver, column};

/// The oldest supported version, as `server_version_num`.
const OLDEST: i32 = 140_000;

const FACTS: &str = "
    SELECT current_setting('server_version_num')::int AS version,
        split_part(version(), ' ', 1) AS product, pg_is_in_recovery() AS standby,
        current_setting('default_transaction_isolation') LIKE 'read %' AS read_committed,
        current_setting('transaction_read_only') = 'on' AS read_only,
        (SELECT source LIKE '%user' FROM pg_settings
         WHERE name = 'default_transaction_read_only') AS set_for_user";

/// Identifies a running server and its database. The system identifier alone is not enough, because
/// it is shared by all copies of a data directory. The start time, in microseconds, separates them.
const SERVER: &str = "
    SELECT concat_ws(' ', system_identifier, extract(epoch FROM pg_postmaster_start_time()),
                     current_setting('port'), quote_ident(current_database())) AS server
    FROM pg_catalog.pg_control_system()";

/// Rejects a server that cannot store locks. `pooled` is whether a pooler may be in between.
pub(crate) async fn check_server(driver: &dyn Driver, pooled: bool) -> Result<()> {
    let facts = driver.checkout().await?.query_one(FACTS).await?;
    let version: i32 = column(&facts, "version")?;
    let product: &str = column(&facts, "product")?;

    let message = if product != "PostgreSQL" {
        format!("the server is {product}, which lacks PostgreSQL features that the locks need")
    } else if version < OLDEST {
        format!("the server is PostgreSQL {}; version 14 or later is required", version / 10_000)
    } else if column(&facts, "standby")? {
        let remedy = match pooled {
            true => "a pooler must send every statement to the primary, including reads",
            false => "connect to the primary",
        };
        format!("the server is a standby, which cannot grant locks; {remedy}")
    } else if column(&facts, "read_only")? {
        // A role's setting is permanent, whereas the server's often ends by itself.
        if column::<Option<bool>>(&facts, "set_for_user")? != Some(true) {
            let message = "the server is in read-only mode (`default_transaction_read_only`), \
                           perhaps for maintenance or because its disk is full";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        "this user may only read (`default_transaction_read_only`); connect as another one".into()
    } else if !column::<bool>(&facts, "read_committed")? {
        "the default isolation level is stricter than READ COMMITTED, which the locks need; run \
         `ALTER ROLE … SET default_transaction_isolation = 'read committed'`, or let the provider \
         open its own connections to the server"
            .into()
    } else {
        return Ok(());
    };

    Err(Error::misconfigured(message))
}

/// Rejects a user who lacks privileges on the tables.
pub(crate) async fn check_privileges(driver: &dyn Driver, schema: &str) -> Result<()> {
    let sql = format!(
        "SELECT string_agg(t || ': ' || p, ', ') AS missing \
         FROM unnest(ARRAY['keys', 'tombstones', 'swept']) t, \
              unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) p \
         WHERE NOT has_table_privilege('\"{schema}\".' || t, p)"
    );
    let row = driver.checkout().await?.query_one(&sql).await?;
    let Some(missing) = column::<Option<&str>>(&row, "missing")? else { return Ok(()) };
    let message = format!(
        "the user lacks privileges on tables in the schema `{schema}` ({missing}); as their \
         owner, run `GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO …`"
    );
    Err(Error::new(ErrorKind::Denied, message))
}

/// Asks the server for the store id. Any user may run the query unless an administrator has revoked
/// its functions, which must not prevent connecting.
pub(crate) async fn store_id(driver: &dyn Driver, schema: &str) -> Option<String> {
    let row = driver.checkout().await.ok()?.query_one(SERVER).await.ok()?;
    Some(format!("postgres {} {schema}", column::<&str>(&row, "server").ok()?))
}
