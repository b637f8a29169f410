//! The schema's SQL, and the migration that installs or upgrades it.

use std::time::Duration;

use lock_core::__private::Topic;
use lock_core::{Error, ErrorKind, Result};
use tokio::time::timeout;

use crate::driver::{Driver, column, is_lock_timeout, report};

const SQL: &str = include_str!("schema.sql");

/// The defect of each older schema version, which the next version fixes.
///
/// **Any change to the objects that `schema.sql` creates needs a new entry here**, which raises the
/// version. Clients upgrade only older versions, so the change would otherwise never reach an
/// existing database. A test in `tests/all/upgrade.rs` enforces this.
const DEFECTS: [&str; 8] = [
    "stopped clients in the queue delay others by a second each, rather than two seconds in total",
    "`REINDEX TABLE` can deadlock with requests",
    "the function `fingerprint`, which matches owners to log entries, is missing",
    "each renewal needs a separate commit, and a long transaction slows down busy keys",
    "fenced values, which store job records and idempotent responses, are missing",
    "each acquisition needs a separate commit, and keys with many readers or waiters are slow",
    "idle rows are never deleted if a publication for logical replication includes the tables",
    "a transaction that holds many lock rows delays the renewals of other locks",
];

/// The first version that has the function `renew_batch`.
pub(crate) const FIRST_WITH_RENEW_BATCH: usize = 5;

/// The first version that has the function `apply_batch`.
pub(crate) const FIRST_WITH_APPLY_BATCH: usize = 7;

/// The first version that has the function `renew_unblocked`.
pub(crate) const FIRST_WITH_RENEW_UNBLOCKED: usize = 9;

/// The version of the schema that this crate creates.
const VERSION: usize = 1 + DEFECTS.len();

/// How to upgrade a schema, for messages.
pub(crate) const HOW_TO_UPGRADE: &str = "connect once with `migrate=on` as the user who owns the \
    schema's tables and functions, or have that user run the SQL that `lock_postgres::schema_sql` \
    returns";

/// Returns the SQL that creates or upgrades the tables and functions, for your own migration tool.
///
/// **Run it in a transaction of its own.** An upgrade can lock a table that acquisitions need, so
/// they would wait for any other migration that shares its transaction.
///
/// The user needs `USAGE` and `CREATE` on the schema, or the right to create it. An upgrade must
/// run as the user who owns the tables and functions, who need not own the schema.
///
/// The SQL can run repeatedly and while clients are active, and it leaves a current or newer schema
/// unchanged. `migrate=on` runs the same SQL. Several sessions can run it concurrently at the
/// default isolation level.
///
/// There are two statements. The first one creates the schema if it is missing, and ends at the
/// first semicolon. The second one contains semicolons between dollar quotes, and is all that
/// [`upgrade_sql`] returns.
///
/// # Errors
///
/// [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the name is invalid. A valid name has
/// up to 63 lowercase letters, digits and underscores, and does not start with a digit.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_postgres as postgres; }
/// let sql = leasehold::postgres::schema_sql("locks")?;
/// assert!(sql.contains("CREATE SCHEMA IF NOT EXISTS \"locks\""));
/// # Ok::<(), lock_core::Error>(())
/// ```
pub fn schema_sql(schema: &str) -> Result<String> {
    Ok(create_schema(schema) + &upgrade_sql(schema)?)
}

/// Returns the SQL that creates only what [`fence`](crate::fence()) needs, for a database whose
/// locks are in another store.
///
/// It creates the schema, the table `resources` and the function `fence`, unless they exist. It has
/// two statements like [`schema_sql`], which you can run later to store locks too.
///
/// # Errors
///
/// The same as [`schema_sql`].
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_postgres as postgres; }
/// # async fn example(db: lock_postgres::tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
/// db.batch_execute(&leasehold::postgres::fence_sql("locks")?).await?;
/// # Ok(())
/// # }
/// ```
pub fn fence_sql(schema: &str) -> Result<String> {
    Ok(create_schema(schema) + &fill_in(include_str!("fence.sql"), schema)?)
}

fn create_schema(schema: &str) -> String {
    // `IF NOT EXISTS` alone fails if two sessions race, and needs a privilege even if the schema
    // exists. The semicolons are escaped because callers may split the SQL at the first one.
    format!(
        r#"DO E'BEGIN
    PERFORM pg_advisory_xact_lock(hashtext(''lock-postgres {schema}''))\x3B
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = ''{schema}'') THEN
        CREATE SCHEMA IF NOT EXISTS "{schema}"\x3B
    END IF\x3B
END';

"#
    )
}

/// Returns the second statement of [`schema_sql`], for an existing schema.
///
/// The schema may be empty, and the user needs no privilege on the database. Like the whole SQL,
/// this needs a transaction of its own.
///
/// # Errors
///
/// The same as [`schema_sql`].
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_postgres as postgres; }
/// let sql = leasehold::postgres::upgrade_sql("locks")?;
/// assert!(leasehold::postgres::schema_sql("locks")?.ends_with(&sql));
/// # Ok::<(), lock_core::Error>(())
/// ```
pub fn upgrade_sql(schema: &str) -> Result<String> {
    fill_in(SQL, schema)
}

fn fill_in(template: &str, schema: &str) -> Result<String> {
    check_name(schema)?;
    Ok(template
        .replace("{schema}", &format!("\"{schema}\"")) // it may be a keyword
        .replace("{name}", schema)
        .replace("{version}", &VERSION.to_string()))
}

/// Rejects names that PostgreSQL would read differently with and without quotes.
pub(crate) fn check_name(schema: &str) -> Result<()> {
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    let starts = schema.bytes().next().is_some_and(|first| !first.is_ascii_digit());
    if starts && schema.len() <= 63 && schema.bytes().all(plain) {
        return Ok(());
    }
    Err(Error::misconfigured(
        "invalid schema name; use up to 63 lowercase letters, digits and \
         underscores, and do not start with a digit",
    ))
}

/// The state of the schema when a provider connected.
#[derive(Default)]
pub(crate) struct Prepared {
    pub(crate) version: usize,
    /// Why the upgrade failed, if one was attempted.
    pub(crate) upgrade_failure: Option<String>,
}

impl Prepared {
    fn at(version: usize) -> Self {
        Self { version, upgrade_failure: None }
    }
}

/// Creates or upgrades the schema within `limit` if `migrates` is set.
///
/// The client works with every version. If an older one stays in place, for example because the
/// user does not own its tables, this logs what is missing.
pub(crate) async fn prepare(
    pool: &dyn Driver,
    schema: &str,
    installed: Option<usize>,
    migrates: bool,
    limit: Duration,
) -> Result<Prepared> {
    let installed = match installed {
        Some(installed) if installed >= VERSION => return Ok(Prepared::at(installed)),
        Some(installed) => installed,
        None if migrates => {
            if schema == "public" {
                tracing::warn!("creating the lock tables and functions in the schema `public`");
            }
            return migrate(pool, schema, limit).await.map(|()| Prepared::at(VERSION));
        }
        None if schema == "public" => {
            return Err(Error::misconfigured(
                "the schema `public` has no lock tables and probably belongs to your application; \
                 remove `schema` to give the locks a separate one",
            ));
        }
        None => {
            return Err(Error::misconfigured(format!(
                "the schema `{schema}` lacks the lock tables and functions; connect once \
                 with `migrate=on` (in code: `.migrate(true)`), or run the SQL that \
                 `lock_postgres::schema_sql` returns"
            ))
            .with_topic(Topic::NeedsMigration));
        }
    };

    let defects = missing(installed).unwrap_or_default();
    let outdated =
        format!("the schema `{schema}` works, but has version {installed}, in which {defects}");
    if !migrates {
        tracing::warn!("{outdated}. To upgrade it, {HOW_TO_UPGRADE}");
        return Ok(Prepared::at(installed));
    }

    let cause = match migrate(pool, schema, limit).await {
        Ok(()) => return Ok(Prepared::at(VERSION)),
        Err(error) => explain_failed_upgrade(&error),
    };

    // The old version still works, so a failed upgrade does not prevent connecting.
    tracing::warn!(error = %cause, "{outdated}. `migrate=on` failed to upgrade it");
    Ok(Prepared { version: installed, upgrade_failure: Some(cause) })
}

/// Says why an upgrade failed, and what would work.
fn explain_failed_upgrade(error: &Error) -> String {
    match report(error) {
        Some((_, text)) if error.is_denied() => format!(
            "{text}; an upgrade must run as the user who owns the schema's tables and functions, \
             and needs CREATE on the schema"
        ),
        _ if is_lock_timeout(error) => "another transaction, such as a running dump, holds a lock \
             that the upgrade needs; try again once it has ended"
            .to_owned(),
        _ => error.to_string(),
    }
}

/// Describes the defects of a schema version, or returns `None` if it is up to date.
pub(crate) fn missing(version: usize) -> Option<String> {
    let defects = DEFECTS.get(version.saturating_sub(1)..).unwrap_or_default();
    (!defects.is_empty()).then(|| defects.join("; "))
}

/// Returns the installed version, or `None` if the schema lacks the lock functions.
///
/// This reads the catalog, because the user may not be allowed to call the function `version`.
pub(crate) async fn installed(pool: &dyn Driver, schema: &str) -> Result<Option<usize>> {
    let find = format!(
        "SELECT CASE WHEN to_regproc('\"{schema}\".open_key') IS NOT NULL THEN ( \
             SELECT max(substring(prosrc, '[0-9]+')::int) FROM pg_catalog.pg_proc \
             WHERE proname = 'version' AND pronamespace = to_regnamespace('\"{schema}\"') \
         ) END AS version"
    );
    let row = pool.checkout().await?.query_one(&find).await?;
    let version: Option<i32> = column(&row, "version")?;
    Ok(version.map(|version| usize::try_from(version).unwrap_or_default()))
}

/// Creates or upgrades the tables and functions. Concurrent clients take turns.
async fn migrate(pool: &dyn Driver, schema: &str, limit: Duration) -> Result<()> {
    // The statements wait for an advisory lock, and must then see what its holder has created.
    let sql = format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {}", schema_sql(schema)?);
    let mut connection = pool.checkout().await?;
    timeout(limit, connection.execute(&sql)).await.unwrap_or_else(|_| {
        connection.close(); // its statement is still waiting
        Err(Error::new(
            ErrorKind::Unavailable,
            format!(
                "creating or upgrading the schema `{schema}` took longer than {limit:?}; see \
                 `pg_stat_activity` for the cause, such as an open transaction or a synchronous \
                 standby that is down"
            ),
        ))
    })
}
