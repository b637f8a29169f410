//! The client suite, with a database for each case.

use lock_core::Result;
use lock_harness::Proxy;
use lock_postgres::deadpool_postgres::{Manager, ManagerConfig, Pool, RecyclingMethod};
use lock_postgres::tokio_postgres::{Client, Config};
use lock_postgres::{PostgresConfig, PostgresProvider};
use lock_testkit::client::check;
use lock_testkit::{ClientSubject, Outcome, Pace, client_conformance};

use crate::support::subject::elsewhere;
use crate::support::{Database, NO_TLS, connect};

/// The sessions of the case's providers.
const SESSIONS: &str = "FROM pg_stat_activity WHERE datname = current_database()
                        AND backend_type = 'client backend' AND application_name <> 'operator'";

/// The default pool, the reserve and the listener.
const MAX_SESSIONS: usize = 10 + 4 + 1;

/// A database that providers reach through proxies, and an operator's session in it.
struct Case {
    database: Database,
    near: Proxy,
    distant: Proxy,
    operator: Client,
}

impl Case {
    async fn start() -> Self {
        let database = Database::create().await;
        let (near, distant) =
            (Proxy::to(database.server.port), Proxy::distant(database.server.port));
        let operator = connect(database.config().application_name("operator")).await;
        Self { database, near, distant, operator }
    }

    fn through(&self, proxy: &Proxy) -> Config {
        elsewhere(&self.database.config(), proxy.port)
    }

    async fn run(&self, sql: &str) {
        self.operator.batch_execute(sql).await.unwrap();
    }

    async fn sessions(&self) -> usize {
        // Within a transaction, the server would keep showing the same statistics.
        self.run("SELECT pg_stat_clear_snapshot()").await;
        self.operator.query(&format!("SELECT {SESSIONS}"), &[]).await.unwrap().len()
    }
}

async fn with_own_pool(server: Config) -> Result<PostgresProvider> {
    PostgresProvider::connect(PostgresConfig::new(server).migrate(true)).await
}

fn subject(
    connect: impl AsyncFn(Config) -> Result<PostgresProvider> + Copy + Send + 'static,
) -> ClientSubject<Case> {
    ClientSubject::new(Case::start, async move |case| connect(case.through(&case.near)).await)
        .distant_with(async move |case| connect(case.through(&case.distant)).await)
        .cut_with(async |case| {
            case.run(&format!("SELECT pg_terminate_backend(pid, 60000) {SESSIONS}")).await;
        })
        .blackhole_with(async |case| case.near.blackhole())
        .mute_with(async |case, on| case.near.mute(on))
        .stall_with(async |case, key, on| match on {
            true => case.run(&format!("BEGIN; DELETE FROM locks.keys WHERE key = '{key}'")).await,
            false => case.run("ROLLBACK").await,
        })
        .sessions_with(MAX_SESSIONS, Case::sessions)
}

client_conformance!(
    postgres,
    subject(with_own_pool)
        .url_with(lock_postgres::factory(), |Case { database, .. }| {
            format!("postgres://postgres@127.0.0.1:{}/{}", database.server.port, database.name)
        })
        .pin_skips("")
);

/// Runs one case on an application's pool, whose sessions lack the provider's own settings.
#[allow(clippy::print_stderr, reason = "a skip must not be silent")]
fn check_with_a_shared_pool(case: &'static str, recycling: fn() -> RecyclingMethod) {
    let connect = async move |server| {
        let config = ManagerConfig { recycling_method: recycling() };
        let pool = Pool::builder(Manager::from_config(server, NO_TLS, config)).max_size(10);
        PostgresProvider::connect(PostgresConfig::pool(pool.build().unwrap()).migrate(true)).await
    };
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
