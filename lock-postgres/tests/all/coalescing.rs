//! Batches of acquisitions and releases.

use std::time::Duration;

use lock_core::backend::BatchOperation::{Acquire, Release};
use lock_core::backend::{BatchOperation, BatchResponse, Claim, MAX_BATCH, Mode};
use lock_core::{LockGuard, LockProvider as _};
use lock_harness::Signal;
use lock_harness::postgres::{Pooler, Server};
use lock_postgres::tokio_postgres::Config;
use lock_postgres::{PostgresConfig, PostgresProvider};
use tokio::task::JoinSet;

use crate::support::subject::elsewhere;
use crate::support::{Admin as _, Database, connect, patient, soon, until};

/// Longer than any test takes.
const TTL: Duration = Duration::from_hours(1);

async fn provider(config: Config) -> PostgresProvider {
    PostgresProvider::connect(PostgresConfig::new(config).migrate(true)).await.unwrap()
}

fn claim(key: &str) -> Claim {
    Claim::mint(key, TTL).unwrap()
}

/// Sends a batch, and names the response to each operation.
async fn outcomes(provider: &PostgresProvider, batch: &[BatchOperation]) -> Vec<&'static str> {
    let responses = soon(provider.as_batch().unwrap().apply_batch(batch)).await.unwrap();
    let name = |response| match response {
        Some(BatchResponse::Granted(_)) => "granted",
        Some(BatchResponse::Held(_)) => "held",
        Some(BatchResponse::Released) => "released",
        None => "skipped",
    };
    responses.into_iter().map(name).collect()
}

/// The batch also has a release, which by itself would not wait for the WAL flush.
///
/// Covers T4, R-4.
#[tokio::test]
async fn batch_is_one_commit_that_survives_a_crash() {
    let mut server = Server::with(&["synchronous_commit=off", "wal_writer_delay=10s"]);
    let provider = provider(server.config()).await;
    let old = claim("old");
    assert_eq!(outcomes(&provider, &[Acquire(old.clone())]).await, ["granted"]);
    let acquisitions = (1..MAX_BATCH).map(|n| Acquire(claim(&format!("k{n}"))));
    let batch: Vec<_> = acquisitions.chain([Release(old)]).collect();
    outcomes(&provider, &batch).await;
    server.stop(Signal::QUIT);
    server.start_again();
    let held = "SELECT sum(cardinality(holders)), count(DISTINCT xmin::text) FROM locks.keys";
    let row = connect(&server.config()).await.query_one(held, &[]).await.unwrap();
    assert_eq!((row.get(0), row.get(1)), (63_i64, 1_i64));
}

/// Covers T4.
#[tokio::test]
async fn batch_works_through_a_pooler_with_each_driver() {
    let server = Server::start();
    let pooler = Pooler::to(&server);
    let pooled = elsewhere(&server.config(), pooler.port);
    let providers = [
        provider(pooled.clone()).await,
        #[cfg(feature = "sqlx08")]
        lock_postgres::sqlx08::SqlxConfig::new(crate::support::sqlx::sqlx08::pool(&pooled, 2))
            .connect()
            .await
            .unwrap(),
        #[cfg(all(feature = "sqlx08", feature = "sqlx09"))]
        lock_postgres::sqlx09::SqlxConfig::new(crate::support::sqlx::sqlx09::pool(&pooled, 2))
            .connect()
            .await
            .unwrap(),
    ];
    for provider in providers {
        let first = claim("first");
        let second = claim("second");
        assert_eq!(outcomes(&provider, &[Acquire(first.clone())]).await, ["granted"]);
        let batch = [Acquire(second.clone()), Release(first)];
        assert_eq!(outcomes(&provider, &batch).await, ["granted", "released"]);
        assert_eq!(outcomes(&provider, &[Release(second)]).await, ["released"]);
    }
}

/// Covers T4.
#[tokio::test]
async fn batch_skips_what_an_open_transaction_has_locked() {
    let database = Database::create().await;
    let provider = provider(database.config()).await;
    let admin = connect(&database.config()).await;
    let claims = ["key", "row", "other"].map(claim);
    assert_eq!(outcomes(&provider, &claims.clone().map(Acquire)).await, ["granted"; 3]);
    let releases = claims.map(Release);
    let block = "BEGIN; SELECT locks.open_key('key', NULL);
                 SELECT FROM locks.keys WHERE key = 'row' FOR UPDATE";
    admin.batch_execute(block).await.unwrap();
    assert_eq!(outcomes(&provider, &releases).await, ["skipped", "skipped", "released"]);
    admin.batch_execute("LOCK TABLE locks.keys").await.unwrap();
    assert_eq!(outcomes(&provider, &[Acquire(claim("new"))]).await, ["skipped"]);
    admin.batch_execute("COMMIT").await.unwrap();
    assert_eq!(outcomes(&provider, &releases[..1]).await, ["released"]);
}

/// Covers T4, E1, U1.
#[tokio::test]
async fn batch_leaves_unusual_operations_to_the_single_path() {
    let database = Database::create().await;
    let provider = provider(database.config()).await;
    let admin = connect(&database.config()).await;
    let awaited = claim("awaited");
    let undone = claim("undone");
    let repeated = claim("repeated");
    let twice = claim("twice");
    let first = [awaited.clone(), repeated.clone(), twice.clone(), claim("held"), claim("stolen")];
    assert_eq!(outcomes(&provider, &first.map(Acquire)).await, ["granted"; 5]);
    let _ = provider.lock(undone.clone()).release().await.unwrap();
    let others = "
        SELECT pg_advisory_lock(1);
        UPDATE locks.keys SET waiters = ARRAY[('w', 0, 1000000, '', true, 1, 1)::locks.waiter]
        WHERE key = 'awaited';
        INSERT INTO locks.keys SELECT 'queued', 1, '{}', waiters, changed FROM locks.keys
        WHERE key = 'awaited';
        INSERT INTO locks.keys VALUES ('read', 2, ARRAY[
            ('expired', -1, NULL, 1, 1, ''), ('live', -1, NULL, 2, locks.now() + 3600e6, '')
        ]::locks.holder[], '{}', locks.now())";
    admin.batch_execute(others).await.unwrap();
    let (batch, expected): (Vec<_>, Vec<_>) = [
        (Release(awaited), "skipped"),
        (Acquire(claim("queued")), "skipped"),
        (Release(twice), "released"),
        (Acquire(claim("twice")), "skipped"),
        (Release(claim("absent")), "skipped"),
        (Acquire(claim("absent")), "skipped"),
        (Acquire(undone), "skipped"),
        (Acquire(claim("held")), "held"),
        (Acquire(repeated), "skipped"),
        (Release(claim("stolen")), "skipped"),
        (Acquire(claim("read")), "skipped"),
        (Acquire(claim("shared").with_mode(Mode::Shared)), "skipped"),
    ]
    .into_iter()
    .unzip();
    assert_eq!(outcomes(&provider, &batch).await, expected);
}

/// Both counters are far ahead of the clock, which would otherwise provide a larger token.
///
/// Covers T4, F1.
#[tokio::test]
async fn batch_continues_the_fencing_counters() {
    const AHEAD: u64 = 1 << 60;
    let database = Database::create().await;
    let provider = provider(database.config()).await;
    let counters = format!(
        "INSERT INTO locks.keys VALUES ('idle', {AHEAD} + 10, '{{}}', '{{}}', 0);
         UPDATE locks.swept SET fencing = {AHEAD}"
    );
    database.run(&counters).await;
    let batch = ["swept", "idle"].map(claim).map(Acquire);
    let responses = provider.as_batch().unwrap().apply_batch(&batch).await.unwrap();
    let tokens = responses.into_iter().map(|response| match response {
        Some(BatchResponse::Granted(grant)) => grant.fencing.unwrap().as_u64(),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(tokens), [AHEAD + 1, AHEAD + 11]);
}

#[tokio::test]
async fn batched_release_starts_a_sweep() {
    let database = Database::create().await;
    let provider = provider(database.config()).await;
    let admin = connect(&database.config()).await;
    database.run("INSERT INTO locks.keys VALUES ('idle', 1, '{}', '{}', 0)").await;
    let claim = claim("k");
    assert_eq!(outcomes(&provider, &[Acquire(claim.clone())]).await, ["granted"]);
    assert_eq!(outcomes(&provider, &[Release(claim)]).await, ["released"]);
    let idle = "SELECT FROM locks.keys WHERE key = 'idle'";
    until(async || admin.query(idle, &[]).await.unwrap().is_empty()).await;
}

/// Covers T4, U1.
#[tokio::test]
async fn batch_is_rejected_after_its_deadline() {
    let database = Database::create().await;
    provider(database.config()).await;
    let late = "SELECT locks.apply_batch(locks.now() - 1, '{k}', '{me}', '{1000}', '{note}')";
    let error = connect(&database.config()).await.batch_execute(late).await.unwrap_err();
    assert_eq!(error.code().unwrap().code(), "LK001");
}

/// Covers T4.
#[tokio::test]
async fn releases_do_not_wait_for_the_replication_of_other_grants() {
    let server = Server::start();
    let locks = patient(PostgresConfig::new(server.config()).migrate(true)).await;
    let admin = connect(&server.config()).await;
    let mut guards = Vec::new();
    for number in 0..12 {
        guards.push(locks.lock(format!("held{number}")).ttl(TTL).acquire().await.unwrap());
    }
    admin.batch_execute("ALTER SYSTEM SET synchronous_standby_names = 'absent'").await.unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let mut grants = JoinSet::new();
    let mut start_a_grant = || {
        grants.spawn(locks.lock(format!("new{}", grants.len())).try_acquire());
    };
    // The server applies the setting to commits a moment after its sessions show it.
    until(async || {
        let is_stuck = !admin.query(waiting, &[]).await.unwrap().is_empty();
        if !is_stuck {
            start_a_grant();
        }
        is_stuck
    })
    .await;
    soon(locks.inspect("held0")).await.unwrap();

    (0..4).for_each(|_| start_a_grant());
    let releases: JoinSet<_> = guards.into_iter().map(LockGuard::release).collect();
    assert!(soon(releases.join_all()).await.iter().all(Result::is_ok));
}

/// The clients have had no response since the setting changed, so they still send batches.
///
/// Covers T4.
#[tokio::test]
async fn batch_locks_no_key_while_a_standby_is_missing() {
    let server = Server::start();
    let holder = provider(server.config()).await;
    let rival = provider(server.config()).await;
    let admin = connect(&server.config()).await;
    let held = claim("held");
    assert_eq!(outcomes(&holder, &[Acquire(held.clone())]).await, ["granted"]);
    admin.batch_execute("ALTER SYSTEM SET synchronous_standby_names = 'absent'").await.unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    until(async || server.psql("SHOW synchronous_standby_names") == "absent").await;

    let tries = ["held", "free"].map(claim).map(Acquire);
    assert_eq!(soon(outcomes(&rival, &tries)).await, ["skipped"; 2]);
    let mixed = [Release(held.clone()), Acquire(claim("other"))];
    assert_eq!(soon(outcomes(&holder, &mixed)).await, ["skipped"; 2]);
    assert!(holder.as_batch().is_none());
    let released = soon(holder.lock(held).release()).await.unwrap();
    assert_eq!(released, lock_core::backend::Release::Released);
}
