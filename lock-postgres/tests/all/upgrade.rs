//! Upgrades of the schema, and clients on older and newer ones.

use std::io::Write;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use lock_core::{FencingToken, LockClient, LockProvider as _};
use lock_postgres::tokio_postgres::Client;
use lock_postgres::{PostgresConfig, PostgresProvider, fence, schema_sql, upgrade_sql};
use lock_testkit::internals::batches::{confirmed, full_batch};

use crate::support::contest::Contest;
use crate::support::{
    Database, PATIENCE, connect, inspected, patient, privileges, released, run, soon, until,
};

/// The SQL of version 1, as it was released.
pub(crate) const FIRST: &str = include_str!("../released/v1.sql");

/// The hash of the SQL of each version, the newest last.
const HASHES: [u64; 9] = [
    0x4279_e92d_bc19_cdc2,
    0x7cb5_2ce2_90c0_319b,
    0xdc4f_9c97_c48c_8924,
    0x150b_0ae6_8845_7ff9,
    0xe1ff_80f2_98c3_70c9,
    0xffba_f615_49cd_a9f6,
    0x69a5_b142_1c29_3b70,
    0x8cd3_1c29_dc15_cd06,
    0x87a1_c2f0_1f7a_643e,
];

/// The version that this crate creates.
const NEWEST: usize = HASHES.len();

/// Hashes SQL without its comments and line breaks (FNV-1a).
fn hash(sql: &str) -> u64 {
    let code = sql.lines().map(|line| line.split("--").next().unwrap_or_default().trim());
    code.flat_map(str::bytes).fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[test]
fn changing_the_sql_raises_the_version() {
    assert_eq!(hash(FIRST), HASHES[0], "`tests/released/v1.sql` has changed");
    let version = HASHES.len();
    let hash = hash(include_str!("../../src/schema.sql"));
    let raised = upgrade_sql("locks").unwrap().contains(&format!("'SELECT {version}'"));
    assert!(
        raised && hash == HASHES[version - 1],
        "`src/schema.sql` differs from version {version}, so a database with this version would \
         not get the change. Add an entry to `DEFECTS` in `src/schema.rs`, which raises the version, \
         and {hash:#x} to the end of `HASHES` in `{}`.",
        file!(),
    );
}

/// Creates a database with a schema of version 1.
pub(crate) async fn old_database(schema: &str) -> Database {
    let database = Database::create().await;
    let sql = FIRST.replace("{schema}", schema);
    database.run(&format!("CREATE SCHEMA {schema}; {sql}")).await;
    database
}

/// Restores the functions of version 1, and drops the table that it lacks.
async fn downgrade(admin: &Client) {
    let sql = FIRST.replace("{schema}", "locks");
    let functions = &sql[sql.find("CREATE FUNCTION").unwrap()..];
    let functions = functions.replace("CREATE FUNCTION", "CREATE OR REPLACE FUNCTION");
    admin.batch_execute(&functions).await.unwrap();
    admin.batch_execute("DROP TABLE locks.fenced_values CASCADE").await.unwrap();
}

async fn version(admin: &Client) -> usize {
    let row = admin.query_one("SELECT locks.version()", &[]).await.unwrap();
    row.get::<_, i32>(0).try_into().unwrap()
}

async fn strings(admin: &Client, sql: &str) -> Vec<String> {
    admin.query(sql, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
}

/// Returns what released clients and operators rely on: the functions with their arguments and
/// results, and the columns of the tables and types.
async fn interface(admin: &Client) -> Vec<String> {
    let functions = "SELECT concat_ws(' ', proname, pg_get_function_arguments(oid), '->',
                                      pg_get_function_result(oid), proconfig)
                     FROM pg_proc WHERE pronamespace = 'locks'::regnamespace ORDER BY 1";
    let columns =
        "SELECT concat_ws(' ', relname, attnum, attname, format_type(atttypid, atttypmod))
                   FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
                   WHERE relnamespace = 'locks'::regnamespace AND attnum > 0 ORDER BY 1";
    [strings(admin, functions).await, strings(admin, columns).await].concat()
}

#[tokio::test]
async fn released_names_and_signatures_stay() {
    let database = old_database("locks").await;
    let admin = connect(&database.config()).await;
    let released = interface(&admin).await;
    assert!(released.iter().any(|one| one.starts_with("renew deadline bigint, name text")));
    admin.batch_execute(&schema_sql("locks").unwrap()).await.unwrap();
    let upgraded = interface(&admin).await;
    admin.batch_execute("DROP SCHEMA locks CASCADE").await.unwrap();
    admin.batch_execute(&schema_sql("locks").unwrap()).await.unwrap();
    assert_eq!(interface(&admin).await, upgraded, "a new schema differs from an upgraded one");
    for one in released {
        assert!(
            upgraded.contains(&one),
            "released clients need `{one}`, but there is {upgraded:#?}"
        );
    }
}

/// Covers E1, F1, U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_data_survives_an_upgrade() {
    let database = old_database("locks").await;
    let config = database.config();
    let locks = patient(PostgresConfig::new(config.clone())).await;
    let others = patient(PostgresConfig::new(config.clone())).await;
    let mut admin = connect(&config).await;
    let guard = locks.lock("k").ttl(Duration::from_secs(300)).acquire().await.unwrap();
    let waiter = tokio::spawn(others.lock("k").wait_forever().acquire());
    until(async || inspected(&locks, "k").await.waiting() == Some(1)).await;
    admin
        .batch_execute("SELECT locks.release(locks.now() + 9000000, 'k', 'undone', 0)")
        .await
        .unwrap();
    admin.batch_execute("SELECT locks.fence('ledger', 5)").await.unwrap();

    // Several clients start concurrently.
    let upgrade = PostgresConfig::new(config).migrate(true);
    let starting = [(); 8].map(|()| tokio::spawn(PostgresProvider::connect(upgrade.clone())));
    for started in starting {
        started.await.unwrap().unwrap();
    }
    assert_eq!(version(&admin).await, NEWEST);

    let acquire = "SELECT answer FROM locks.acquire(
                   locks.now() + 9000000, 'k', 'undone', 0, 1000, '', NULL, NULL, NULL, NULL)";
    assert_eq!(strings(&admin, acquire).await, ["undone"]);
    let transaction = admin.transaction().await.unwrap();
    let stale = fence(&transaction, "ledger", FencingToken::new(4).unwrap()).await;
    assert!(stale.unwrap_err().is_lost());
    let holder = inspected(&locks, "k").await.holder().cloned().expect("a holder");
    assert_eq!(holder.fencing(), guard.fencing_token());
    guard.renew().await.unwrap();
    let first = guard.fencing_token();
    guard.release().await.unwrap();
    let next = soon(waiter).await.unwrap().unwrap();
    assert!(next.fencing_token() > first);
    released(next).await;
}

/// In-flight requests continue in the old functions, but call the new ones.
///
/// Covers E1, F1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_fails_during_an_upgrade() {
    let database = old_database("locks").await;
    let config = database.config();
    let mut contest = Contest::default();
    for _ in 0..4 {
        contest.enter(patient(PostgresConfig::new(config.clone())).await);
    }
    let admin = connect(&config).await;
    for _ in 0..5 {
        contest.until_all_held().await;
        admin.batch_execute(&schema_sql("locks").unwrap()).await.unwrap();
        assert_eq!(version(&admin).await, NEWEST);
        contest.until_all_held().await;
        downgrade(&admin).await;
    }
    contest.end().await;
}

#[tokio::test]
async fn granted_privileges_survive_an_upgrade() {
    let database = old_database("locks").await;
    let mut config = database.config();
    let admin = connect(&config).await;
    let grants = format!(
        "REVOKE ALL ON ALL FUNCTIONS IN SCHEMA locks FROM PUBLIC; CREATE ROLE granted LOGIN;
         CREATE ROLE reader; GRANT SELECT ON locks.keys TO reader; {}",
        privileges("granted", "locks")
    );
    admin.batch_execute(&grants).await.unwrap();
    let privileges = "SELECT concat_ws(' ', proname, proacl) FROM pg_proc
                      WHERE pronamespace = 'locks'::regnamespace
                      UNION ALL SELECT concat_ws(' ', relname, relacl) FROM pg_class
                      WHERE relnamespace = 'locks'::regnamespace ORDER BY 1";
    let before = strings(&admin, privileges).await;
    admin.batch_execute(&schema_sql("locks").unwrap()).await.unwrap();
    assert_eq!(version(&admin).await, NEWEST);
    let after = strings(&admin, privileges).await;
    let (old, new): (Vec<_>, Vec<_>) = after.into_iter().partition(|one| before.contains(one));
    assert_eq!(old, before);
    let granted = |name| format!("{name} {{postgres=X/postgres,granted=X/postgres}}");
    let keys = before.iter().find(|one| one.starts_with("keys ")).unwrap();
    assert!(keys.contains("reader=r/") && keys.contains("granted=arwd/"), "{keys}");
    let table = [keys.replace("keys", "fenced_values")];
    let indexes = ["fenced_values_ends", "fenced_values_pkey"].map(str::to_owned);
    let functions = "apply_batch fingerprint is_listening prefer_lz4 read_value renew_batch \
        renew_unblocked swap_value";
    let functions: Vec<_> = functions.split(' ').map(granted).collect();
    let mut expected = [&table[..], &indexes, &functions].concat();
    expected.sort();
    assert_eq!(new, expected);
    let locks = patient(PostgresConfig::new(config.user("granted").clone())).await;
    let guard = locks.lock("k").acquire().await.unwrap();
    guard.set_value(&guard.value().await.unwrap(), "page 1", PATIENCE).await.unwrap();
    released(guard).await;
}

/// The warnings logged by all tests in this process.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Returns the lines with this text.
    fn with(&self, text: &str) -> Vec<String> {
        let log = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

static LOG: LazyLock<Log> = LazyLock::new(|| {
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    // A timestamp could contain the digits that a test searches for.
    let subscriber = subscriber.without_time().with_ansi(false).with_writer(move || writer.clone());
    // Unlike `init`, this leaves the logger of the `log` crate to the tests of values.
    tracing::subscriber::set_global_default(subscriber.finish()).unwrap();
    // Callsites that other tests have already hit are cached as disabled.
    tracing::callsite::rebuild_interest_cache();
    log
});

/// Acquires and releases a lock.
async fn works(config: PostgresConfig) {
    let locks = LockClient::new(PostgresProvider::connect(config).await.unwrap());
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn client_works_on_an_older_schema_and_logs_what_is_missing() {
    let database = old_database("older").await;
    let mut config = database.config();
    let admin = connect(&config).await;
    let role = format!("CREATE ROLE older LOGIN; {}", privileges("older", "older"));
    admin.batch_execute(&role).await.unwrap();
    let config = PostgresConfig::new(config.user("older").clone()).schema("older");
    let log = &*LOG;
    for (times, migrates) in [(1, false), (2, true)] {
        works(config.clone().migrate(migrates)).await;
        let warnings = log.with("`older`");
        assert_eq!(warnings.len(), times, "{warnings:?}");
        let warning = warnings.last().unwrap();
        assert!(warning.contains("stopped clients") && warning.contains("migrate=on"), "{warning}");
        assert_eq!(warning.contains("permission denied"), migrates, "{warning}");
    }
}

/// Covers T3.
#[tokio::test]
async fn only_an_upgraded_schema_gets_batches() {
    let database = old_database("locks").await;
    for (migrates, has_batches) in [(false, false), (true, true), (false, true)] {
        let config = PostgresConfig::new(database.config()).migrate(migrates);
        let provider = PostgresProvider::connect(config).await.unwrap();
        assert_eq!(provider.as_renew_batch().is_some(), has_batches);
        assert_eq!(provider.as_batch().is_some(), has_batches);
    }
    // Schema 8 lacks the function that this client prefers.
    let eighth = "DROP FUNCTION locks.renew_unblocked;
        CREATE OR REPLACE FUNCTION locks.version() RETURNS int LANGUAGE sql AS 'SELECT 8'";
    database.run(eighth).await;
    let provider = PostgresProvider::connect(PostgresConfig::new(database.config())).await.unwrap();
    let claims = full_batch(&provider).await;
    assert!(confirmed(&provider, &claims).await.iter().all(|is_renewed| *is_renewed));

    let sixth = "CREATE OR REPLACE FUNCTION locks.version() RETURNS int LANGUAGE sql AS 'SELECT 6'";
    database.run(sixth).await;
    let provider = PostgresProvider::connect(PostgresConfig::new(database.config())).await.unwrap();
    assert!(provider.as_renew_batch().is_some() && provider.as_batch().is_none());
}

#[tokio::test]
async fn client_works_on_a_newer_schema_without_changing_it() {
    let database = old_database("locks").await;
    let config = database.config();
    let admin = connect(&config).await;
    let newer = "CREATE OR REPLACE FUNCTION locks.version() RETURNS int LANGUAGE sql IMMUTABLE AS
                 'SELECT 1000'";
    admin.batch_execute(newer).await.unwrap();
    let functions = "SELECT md5(string_agg(prosrc, '' ORDER BY oid)) FROM pg_proc
                     WHERE pronamespace = 'locks'::regnamespace";
    let before = strings(&admin, functions).await;
    let log = &*LOG;
    works(PostgresConfig::new(config).migrate(true)).await;
    admin.batch_execute(&schema_sql("locks").unwrap()).await.unwrap();
    assert_eq!(strings(&admin, functions).await, before);
    assert_eq!(log.with("1000"), [""; 0]);
}

/// The owner of a schema needs no privilege on the database.
#[tokio::test]
async fn schema_owner_can_install_and_upgrade() {
    let database = Database::create().await;
    let admin = connect(&database.config()).await;
    let roles = "CREATE ROLE owning LOGIN; CREATE SCHEMA locks AUTHORIZATION owning";
    admin.batch_execute(roles).await.unwrap();
    let config = database.config().user("owning").clone();
    works(PostgresConfig::new(config.clone()).migrate(true)).await;
    downgrade(&connect(&config).await).await;
    assert_eq!(version(&admin).await, 1);
    works(PostgresConfig::new(config.clone()).migrate(true)).await;
    assert_eq!(version(&admin).await, NEWEST);
    downgrade(&connect(&config).await).await;
    run(&config, &upgrade_sql("locks").unwrap()).await;
    assert_eq!(version(&admin).await, NEWEST);
}

/// The manual's other ways to install the schema: each grant is necessary, and is enough.
#[tokio::test]
async fn create_privilege_is_enough_to_install() {
    let database = Database::create().await;
    database.run("CREATE ROLE installer LOGIN; REVOKE ALL ON SCHEMA public FROM PUBLIC").await;
    let user = database.config().user("installer").clone();

    let on_database = format!("CREATE ON DATABASE {}", database.name);
    for (schema, grant) in [("public", "USAGE, CREATE ON SCHEMA public"), ("locks", &on_database)] {
        let config = PostgresConfig::new(user.clone()).schema(schema).migrate(true);
        let error = PostgresProvider::connect(config.clone()).await.unwrap_err();
        assert!(error.is_denied(), "{error}");

        database.run(&format!("GRANT {grant} TO installer")).await;
        works(config).await;
    }

    // An upgrade needs the owner of the tables and functions, who need not own the schema.
    let session = connect(&user).await;
    downgrade(&session).await;
    database.run("ALTER SCHEMA locks OWNER TO postgres").await;
    database.run("GRANT USAGE, CREATE ON SCHEMA locks TO installer").await;
    works(PostgresConfig::new(user).migrate(true)).await;
    assert_eq!(version(&session).await, NEWEST);
}

/// Some tools run one statement at a time, without a transaction around them.
#[tokio::test]
async fn statements_can_run_separately_and_repeatedly() {
    let database = Database::create().await;
    let admin = connect(&database.config()).await;
    let sql = schema_sql("locks").unwrap();
    let (first, second) = sql.split_once(';').unwrap();
    for _ in 0..2 {
        // The extended protocol accepts only one statement at a time.
        admin.execute(first, &[]).await.unwrap();
        admin.execute(second, &[]).await.unwrap();
    }
    works(PostgresConfig::new(database.config())).await;
}
