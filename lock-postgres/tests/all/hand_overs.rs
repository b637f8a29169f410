//! What a hand-over says about the owner that gives the key away.

use lock_postgres::{PostgresConfig, PostgresProvider};
use lock_testkit::internals::hand_overs::assert_repeats_are_marked;

use crate::support::Database;

/// Covers G4.
#[tokio::test]
async fn hand_over_that_releases_nothing_is_marked() {
    let database = Database::create().await;
    let config = PostgresConfig::new(database.config()).migrate(true);
    assert_repeats_are_marked(&PostgresProvider::connect(config).await.unwrap()).await;
}
