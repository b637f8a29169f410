//! Runs the tests of sharing a pool with each version of sqlx, and with both in one program.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]
#![allow(clippy::duplicate_mod, reason = "the tests are compiled once for each version of sqlx")]

mod support;

use lock_core::LockClient;
use support::{Database, PATIENCE};

#[path = "sqlx"]
mod sqlx08 {
    use lock_postgres::sqlx08 as driver;
    use sqlx08_core as sqlx_core;

    use crate::support::sqlx::sqlx08 as pools;

    /// A suffix for the names of roles, which all databases on the server share.
    const VERSION: &str = "08";

    mod advisory;
    mod sharing;
}

#[path = "sqlx"]
mod sqlx09 {
    use lock_postgres::sqlx09 as driver;
    use sqlx09_core as sqlx_core;

    use crate::support::sqlx::sqlx09 as pools;

    /// A suffix for the names of roles, which all databases on the server share.
    const VERSION: &str = "09";

    mod advisory;
    mod sharing;
}

/// Covers E1.
#[tokio::test]
async fn both_versions_exclude_each_other_in_one_program() {
    let database = Database::create().await;
    let old = support::sqlx::sqlx08::pool(&database.config(), 1);
    let old = lock_postgres::sqlx08::SqlxConfig::new(old).migrate(true).connect().await.unwrap();
    let new = support::sqlx::sqlx09::pool(&database.config(), 1);
    let new = lock_postgres::sqlx09::SqlxConfig::new(new).connect().await.unwrap();
    let [old, new] = [old, new]
        .map(|provider| LockClient::builder(provider).request_timeout(PATIENCE).build().unwrap());
    for (holder, other) in [(&old, &new), (&new, &old)] {
        let guard = holder.lock("k").acquire().await.unwrap();
        assert!(other.lock("k").try_acquire().await.unwrap_err().is_held_by_another());
        guard.release().await.unwrap();
    }
}
