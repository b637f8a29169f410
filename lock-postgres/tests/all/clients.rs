//! The client suite, with a database for each case.

use lock_core::Result;
use lock_postgres::deadpool_postgres::{Manager, ManagerConfig, Pool, RecyclingMethod};
use lock_postgres::tokio_postgres::Config;
use lock_postgres::{PostgresConfig, PostgresProvider};
use lock_testkit::client::check;
use lock_testkit::{Outcome, Pace, client_conformance, slow_link_conformance};

use crate::support::NO_TLS;
use crate::support::clients::{Case, pooled_subject, subject};

async fn with_own_pool(server: Config) -> Result<PostgresProvider> {
    PostgresProvider::connect(PostgresConfig::new(server).migrate(true)).await
}

async fn with_shared_pool(server: Config, recycling: RecyclingMethod) -> Result<PostgresProvider> {
    let config = ManagerConfig { recycling_method: recycling };
    let pool = Pool::builder(Manager::from_config(server, NO_TLS, config)).max_size(10);
    PostgresProvider::connect(PostgresConfig::pool(pool.build().unwrap()).migrate(true)).await
}

client_conformance!(
    postgres,
    subject(with_own_pool)
        .url_with(lock_postgres::factory(), |Case { database, .. }| {
            format!("postgres://postgres@127.0.0.1:{}/{}", database.server.port, database.name)
        })
        .pin_skips("")
);

slow_link_conformance!(postgres_links, subject(with_own_pool).renewal_round_trips(2).pin_skips(""));

slow_link_conformance!(pooler_links, pooled_subject(with_own_pool).pin_skips(""));

slow_link_conformance!(
    shared_pool_links,
    subject(async |server| with_shared_pool(server, RecyclingMethod::Fast).await)
        .renewal_round_trips(2)
        .pin_skips("")
);

/// Runs one case on an application's pool, whose sessions lack the provider's own settings.
#[allow(clippy::print_stderr, reason = "a skip must not be silent")]
fn check_with_a_shared_pool(case: &'static str, recycling: fn() -> RecyclingMethod) {
    let connect = async move |server| with_shared_pool(server, recycling()).await;
    if let Outcome::NotShown(why) = check("", Pace::Real, case, subject(connect)).unwrap() {
        assert!(why.contains("stalled"), "{why}");
        eprintln!("`{case}` was skipped because {why}");
    }
}

///
#[test]
fn silent_connections_in_a_shared_pool_cost_no_lock() {
    check_with_a_shared_pool("silent_connections_cost_no_lock", || RecyclingMethod::Fast);
}

/// This pool hangs while it validates a silent connection, before the provider gets it.
///
///
#[test]
fn silent_connections_in_a_validating_pool_cost_no_lock() {
    check_with_a_shared_pool("silent_connections_cost_no_lock", || RecyclingMethod::Verified);
}

///
#[test]
fn blocked_key_does_not_pile_up_sessions_of_a_shared_pool() {
    check_with_a_shared_pool("a_blocked_key_delays_no_other_key", || RecyclingMethod::Fast);
}
