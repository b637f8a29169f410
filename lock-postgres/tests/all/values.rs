//! What is specific to fenced values on PostgreSQL. The conformance suite covers the contract.

use std::sync::Mutex;

use lock_core::backend::{Claim, Effect, RenewBatch as _, Ttl, ValueWrite};
use lock_core::{FencedValue, FencingToken, LockKey, LockProvider as _, OwnerToken, ValueVersion};
use lock_harness::postgres::{Pooler, Server};
use lock_harness::{Proxy, Signal};
use lock_postgres::tokio_postgres::{Client, Config};
use lock_postgres::{PostgresConfig, PostgresProvider, schema_sql};

use crate::support::subject::elsewhere;
use crate::support::{Admin as _, Database, connect, released, unhurried, until};
use crate::upgrade::{FIRST, old_database};

const SECRET: &str = "card 4242";

struct Key {
    provider: PostgresProvider,
    key: LockKey,
}

impl Key {
    async fn connect(config: PostgresConfig, key: &str) -> Self {
        let provider = PostgresProvider::connect(config).await.unwrap();
        Self { provider, key: LockKey::new(key).unwrap() }
    }

    async fn migrate(config: Config) -> Self {
        Self::connect(PostgresConfig::new(config).migrate(true), "k").await
    }

    /// Returns the nonce of the stored value.
    async fn read(&self) -> lock_core::Result<Option<u64>> {
        let snapshot = self.provider.as_values().unwrap().read_value(&self.key).await?;
        Ok(snapshot.version().map(|version| version.nonce))
    }

    async fn swap(&self, from: Option<u64>, to: u64) -> lock_core::Result<ValueWrite> {
        let version = |nonce| ValueVersion::new(FencingToken::new(7).unwrap(), nonce);
        let values = self.provider.as_values();
        let new = FencedValue::new(version(to), SECRET);
        values.unwrap().swap_value(&self.key, from.map(version), &new, Ttl::MAX).await
    }

    async fn write(&self, from: Option<u64>, to: u64) {
        assert_eq!(self.swap(from, to).await.unwrap(), ValueWrite::Written);
    }
}

async fn count(admin: &Client, table: &str) -> i64 {
    admin.query_one(&format!("SELECT count(*) FROM locks.{table}"), &[]).await.unwrap().get(0)
}

/// Returns the ways in which the server and the driver print the bytes of [`SECRET`].
fn spellings() -> [String; 3] {
    let hex: Vec<_> = SECRET.bytes().map(|byte| format!("{byte:02x}")).collect();
    [SECRET.to_owned(), hex.concat(), format!("{:?}", SECRET.as_bytes())]
}

#[tokio::test]
async fn values_are_unsupported_until_the_schema_is_upgraded() {
    let database = old_database("locks").await;
    let pooler = Pooler::to(&database.server);
    let direct = database.config();
    let pooled = elsewhere(&database.config(), pooler.port);
    let keys = [
        Key::connect(PostgresConfig::new(direct), "direct").await,
        Key::connect(PostgresConfig::new(pooled), "pooled").await,
    ];
    for key in &keys {
        for error in [key.read().await.unwrap_err(), key.swap(None, 1).await.unwrap_err()] {
            assert!(error.is_unsupported() && error.effect() == Effect::NotApplied, "{error:#}");
            assert!(error.to_string().contains("`migrate=on` as the user who owns"), "{error}");
        }
    }
    database.run(&schema_sql("locks").unwrap()).await;
    for key in &keys {
        key.write(None, 1).await;
        assert_eq!(key.read().await.unwrap(), Some(1));
    }

    // A caller that took this for an old schema would carry on without values.
    database.run("DROP SCHEMA locks CASCADE; CREATE SCHEMA locks").await;
    for key in &keys {
        assert!(key.read().await.unwrap_err().is_misconfigured());
    }
}

/// Covers V3.
#[tokio::test]
async fn value_survives_a_crash_of_a_server_with_asynchronous_commits() {
    let mut server = Server::with(&["fsync=off", "wal_writer_delay=10s"]);
    server.psql(&schema_sql("locks").unwrap());
    let mut config = server.config();
    config.options("-c synchronous_commit=off");
    Key::migrate(config.clone()).await.write(None, 1).await;
    server.stop(Signal::QUIT);
    server.start_again();
    assert_eq!(Key::migrate(config).await.read().await.unwrap(), Some(1));
}

/// Only a transaction that writes waits for a synchronous standby.
#[tokio::test]
async fn repeat_commits_a_write_but_a_conflict_does_not() {
    let database = Database::create().await;
    Key::migrate(database.config()).await.write(None, 1).await;
    let admin = connect(&database.config()).await;
    let swap = "SELECT written, pg_current_xact_id_if_assigned() IS NOT NULL
                FROM locks.swap_value(locks.now() + 600000000, 'k', NULL, NULL, 7, $1, '', 1000)";
    for (nonce, expected) in [(1_i64, true), (2, false)] {
        let row = admin.query_one(swap, &[&nonce]).await.unwrap();
        assert_eq!((row.get(0), row.get(1)), (expected, expected));
    }
}

#[tokio::test]
async fn write_that_arrives_after_its_deadline_is_rejected() {
    let database = Database::create().await;
    let key = Key::migrate(database.config()).await;
    let late = "SELECT locks.swap_value(locks.now() - 1, 'k', NULL, NULL, 7, 1, '', 600000000)";
    let error = connect(&database.config()).await.batch_execute(late).await.unwrap_err();
    assert_eq!(error.code().unwrap().code(), "LK001");
    assert_eq!(key.read().await.unwrap(), None);
}

/// Covers V3.
#[tokio::test]
async fn sweep_deletes_expired_values_and_keeps_those_of_idle_keys() {
    let database = Database::create().await;
    let key = Key::migrate(database.config()).await;
    key.write(None, 1).await;
    let admin = connect(&database.config()).await;
    let rows = "INSERT INTO locks.keys VALUES ('k', 7, '{}', '{}', 0);
                INSERT INTO locks.fenced_values SELECT n, 7, n, n, '' FROM generate_series(1, 2500) n";
    admin.batch_execute(rows).await.unwrap();

    // The first release starts a sweep, which needs three batches.
    let locks = unhurried(PostgresConfig::new(database.config())).await;
    released(locks.lock("other").acquire().await.unwrap()).await;
    until(async || count(&admin, "fenced_values").await <= 1).await;
    assert_eq!(count(&admin, "keys WHERE key = 'k'").await, 0);
    assert_eq!(key.read().await.unwrap(), Some(1));
}

/// The address leads to a standby after the provider has checked the server. At first the standby
/// even lacks the upgrade, which must not be mistaken for a store without values.
///
/// Covers V1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_serves_no_value() {
    let primary = Server::start();
    primary.run(&format!("CREATE SCHEMA locks; {}", FIRST.replace("{schema}", "locks"))).await;
    let standby = primary.standby();
    standby.psql("SELECT pg_wal_replay_pause()");
    until(async || standby.psql("SELECT pg_get_wal_replay_pause_state()") == "paused").await;
    let proxy = Proxy::to(primary.port);
    let key = Key::migrate(elsewhere(&primary.config(), proxy.port)).await;
    key.write(None, 1).await;
    proxy.redirect(standby.port);
    proxy.cut();

    let rejects_requests = async || {
        // The first request may only find out that its connection was cut.
        assert!(key.read().await.unwrap_err().is_unavailable());
        for error in [key.read().await.unwrap_err(), key.swap(Some(8), 9).await.unwrap_err()] {
            assert!(error.is_unavailable() && error.to_string().contains("standby"), "{error:#}");
        }
    };
    rejects_requests().await;
    standby.psql("SELECT pg_wal_replay_resume()");
    until(async || standby.psql("SELECT locks.version()") != "1").await;
    rejects_requests().await;
    proxy.redirect(primary.port);
    assert_eq!(key.read().await.unwrap(), Some(1));
}

#[tokio::test]
async fn contents_stay_out_of_errors() {
    let database = Database::create().await;
    let mut config = database.config();
    config.options("-c log_parameter_max_length_on_error=-1");
    let key = Key::migrate(config).await;
    database.run("ALTER TABLE locks.fenced_values ADD CONSTRAINT never CHECK (false)").await;
    let error = key.swap(None, 1).await.unwrap_err();
    let text = format!("{error:#} {error:?}");
    assert!(text.contains("never") && text.contains("23514"), "{text}");
    assert!(!spellings().iter().any(|secret| text.contains(secret)), "{text}");
}

/// Collects the driver's messages about one key.
struct DriverLog(Mutex<String>);

impl log::Log for DriverLog {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let line = record.args().to_string();
        if line.contains("logged key") {
            self.0.lock().unwrap().push_str(&line);
        }
    }

    fn flush(&self) {}
}

#[tokio::test]
async fn contents_stay_out_of_the_drivers_log() {
    static LOG: DriverLog = DriverLog(Mutex::new(String::new()));
    let database = Database::create().await;
    let key =
        Key::connect(PostgresConfig::new(database.config()).migrate(true), "logged key").await;
    log::set_logger(&LOG).unwrap();
    log::set_max_level(log::LevelFilter::Trace);
    // The driver logs arguments only once a statement is prepared, so each one runs twice.
    for (from, to) in [(None, 1), (Some(1), 2)] {
        key.write(from, to).await;
        key.read().await.unwrap();
    }

    // A single request, and a batch of renewals.
    let provider = PostgresProvider::connect(PostgresConfig::new(database.config())).await.unwrap();
    let owner = OwnerToken::mint().unwrap();
    let claim = Claim::new(LockKey::new("logged key 2").unwrap(), owner, Ttl::MIN);
    for _ in 0..2 {
        let _ = provider.lock(claim.clone()).try_acquire().await.unwrap();
        provider.renew_batch(std::slice::from_ref(&claim)).await.unwrap();
    }

    log::set_max_level(log::LevelFilter::Off);
    let text = LOG.0.lock().unwrap().clone();
    assert!(text.contains("<redacted>") && text.contains("[\"logged key 2\"]"), "{text}");
    assert!(!text.contains(owner.expose()), "{text}");
    assert!(!spellings().iter().any(|secret| text.contains(secret)), "{text}");
}
