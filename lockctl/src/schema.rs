//! Printing and applying the SQL that creates a store's tables.

use lock_core::__private::Topic;
use serde_json::json;

use crate::args::{Database, SchemaArgs, StoreArgs};
use crate::end::{Failure, Result};
use crate::say;
use crate::store::Store;

/// `lockctl schema`
pub(crate) fn print(store: &StoreArgs, args: &SchemaArgs, json: bool) -> Result<u8> {
    let sql = requested_sql(store, args)?;
    if json {
        say::json(&json!({ "sql": sql }));
    } else {
        say::raw(sql.as_bytes());
    }
    Ok(0)
}

/// Returns the SQL for the database that the arguments name, or for the store that they select.
fn requested_sql(store: &StoreArgs, args: &SchemaArgs) -> Result<String> {
    let schema = args.schema.as_deref();

    match args.database.filter(|_| !store.names_a_store()) {
        Some(Database::Postgres) if schema.is_none() => {
            let default = Store::from_default()?;
            let default_schema = default.as_ref().and_then(|store| store.option("schema"));
            sql(Database::Postgres, args.fencing_only, default_schema)
        }
        Some(database) => sql(database, args.fencing_only, schema),
        None => {
            let store = Store::select(store)?;
            let database = store.database().ok_or_else(|| {
                Failure::usage(format!(
                    "{store} needs no SQL; select a SQL server, or run `lockctl schema postgres` \
                     or `lockctl schema mysql` without a store"
                ))
            })?;
            if args.database.is_some_and(|asked| asked != database) {
                return Err(Failure::usage(format!("{store} is another kind of database")));
            }

            sql(database, args.fencing_only, schema.or_else(|| store.option("schema")))
        }
    }
}

fn sql(database: Database, fencing_only: bool, schema: Option<&str>) -> Result<String> {
    match (database, schema) {
        #[cfg(feature = "postgres")]
        (Database::Postgres, _) if fencing_only => {
            Ok(leasehold::postgres::fence_sql(schema.unwrap_or("locks"))?)
        }
        (Database::Mysql, _) if fencing_only => Err(Failure::usage(
            "--fencing-only is for PostgreSQL; on MySQL, create just the table `lock_resources`",
        )),
        #[cfg(feature = "postgres")]
        (Database::Postgres, _) => Ok(leasehold::postgres::schema_sql(schema.unwrap_or("locks"))?),
        (Database::Mysql, Some(_)) => Err(Failure::usage(
            "only PostgreSQL has a schema name; MySQL's tables are created in the current database",
        )),
        #[cfg(feature = "mysql")]
        (Database::Mysql, None) => Ok(format!("{};\n", leasehold::mysql::SCHEMA)),
        #[cfg(not(all(feature = "mysql", feature = "postgres")))]
        _ => {
            let feature = format!("{database:?}").to_lowercase();
            Err(Failure::config(format!("this program was built without the `{feature}` feature")))
        }
    }
}

/// `lockctl migrate`
pub(crate) async fn migrate(store: &Store, json: bool) -> Result<u8> {
    let store = match store.database() {
        Some(_) => store.eager().with_option("migrate", Some("on")),
        None => store.eager(),
    };
    let locks = store.connect().await?;

    // A client works with an old PostgreSQL schema, so it connects even if the upgrade failed. Its
    // findings then give the cause.
    if store.database() == Some(Database::Postgres) {
        for finding in locks.examine().await? {
            if let Some(Topic::OutdatedSchema { cause }) = finding.topic {
                return Err(Failure::new(1, format!("failed to upgrade {store}: {cause}")));
            }
        }
    }

    if json {
        say::json(&json!({ "store": store.location(), "up_to_date": true }));
    } else {
        say::remark(&format!("{store} is up to date"));
    }
    Ok(0)
}
