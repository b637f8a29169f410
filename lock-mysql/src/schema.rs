//! The table definitions.

/// The tables that [`SCHEMA`] creates, in the same order.
pub(crate) const TABLES: [&str; 2] = ["lock_records", "lock_resources"];

/// The SQL that creates the lock tables, for use with your own migration tool.
///
/// The statements are idempotent and separated by semicolons.
pub const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS lock_records (
    name VARBINARY(250) NOT NULL PRIMARY KEY,
    version BIGINT UNSIGNED NOT NULL,
    record MEDIUMBLOB NOT NULL,
    idle_from BIGINT NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;
CREATE TABLE IF NOT EXISTS lock_resources (
    resource VARBINARY(1024) NOT NULL PRIMARY KEY,
    writer BIGINT NOT NULL,
    latest BIGINT NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC";
