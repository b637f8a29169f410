//! Sharing a sqlx pool with the application. `suites.rs` tests the locks themselves.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Release, Renewal, Ttl};
use lock_core::{Lease, Lock, LockClient, LockProvider as _};
use lock_harness::Proxy;
use lock_harness::postgres::Pooler;
use lock_harness::proxy::{Action, Direction};
use lock_postgres::{PostgresConfig, PostgresProvider, fence_sql, schema_sql};
use sqlx_core::executor::Executor as _;
use sqlx_core::row::Row as _;
use sqlx_postgres::{PgPool, PgPoolOptions};
use tokio::runtime::Handle;

use super::driver::{SqlxConfig, fence, fence_reader, fence_resource, sqlx_postgres};
use super::pools::{options, pool};
use super::{VERSION, sqlx_core};
use crate::support::subject::elsewhere;
use crate::support::{Admin as _, Database, PATIENCE, connect, privileges, soon, until};

const TTL: Duration = Duration::from_secs(600);

async fn provider(pool: &PgPool) -> PostgresProvider {
    SqlxConfig::new(pool.clone()).migrate(true).connect().await.unwrap()
}

fn client(provider: PostgresProvider) -> LockClient {
    LockClient::builder(provider).ttl(TTL).request_timeout(PATIENCE).build().unwrap()
}

fn lock(provider: &PostgresProvider, key: &str) -> Arc<dyn Lock> {
    provider.lock(Claim::mint(key, TTL).unwrap())
}

/// Acquires a free key, waiting for the pool if the machine is slow.
async fn acquire(provider: &PostgresProvider, key: &str) -> Arc<dyn Lock> {
    let lock = lock(provider, key);
    until(async || matches!(lock.try_acquire().await, Ok(Attempt::Granted(_)))).await;
    lock
}

async fn text(pool: &PgPool, sql: &'static str) -> String {
    soon(pool.fetch_one(sql)).await.unwrap().get(0)
}

/// Covers E1.
#[tokio::test]
async fn both_drivers_share_locks_and_notifications() {
    let database = Database::create().await;
    let sqlx = provider(&pool(&database.config(), 1)).await;
    let native = PostgresProvider::connect(PostgresConfig::new(database.config())).await.unwrap();
    assert!(sqlx.info().store_id().is_some());
    assert_eq!(sqlx.info().store_id(), native.info().store_id());

    let held = acquire(&native, "k").await;
    let waiter = lock(&sqlx, "k");
    let mut subscription = waiter.as_hints().unwrap().subscribe().await.unwrap();
    let attempt = waiter.as_queue().unwrap().try_acquire_or_enqueue().await.unwrap();
    assert!(!matches!(attempt, Attempt::Granted(_)));
    assert_eq!(held.release().await.unwrap(), Release::Released);
    assert!(soon(subscription.next()).await.is_some());
    assert_matches!(waiter.try_acquire().await.unwrap(), Attempt::Granted(_));
}

/// The user has its privileges only through `after_connect`, which the reserve must run too.
///
///
#[tokio::test]
async fn renewals_and_releases_bypass_an_exhausted_pool() {
    let database = Database::create().await;
    let locker = format!("locker_{VERSION}");
    let app = format!("app_{VERSION}");
    let roles = format!("CREATE ROLE {locker}; CREATE ROLE {app} LOGIN NOINHERIT IN ROLE {locker}");
    let schema = schema_sql("locks").unwrap();
    let grants = privileges(&locker, "locks");
    database.run(&format!("{schema}; {roles}; {grants}")).await;
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .acquire_timeout(Duration::from_millis(400))
        .after_connect(move |db, _| {
            let set_role = sqlx_core::query::query("SELECT set_config('role', $1, false)");
            let set_role = set_role.bind(locker.clone());
            Box::pin(async { db.execute(set_role).await.map(drop) })
        })
        .connect_lazy_with(options(&database.config()).username(&app));
    let provider = provider(&pool).await;
    let held = acquire(&provider, "held").await;

    let mut taken = None;
    until(async || {
        taken = pool.acquire().await.ok();
        taken.is_some()
    })
    .await;
    let error = lock(&provider, "other").try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("exhausted"), "{error}");
    let renewal = soon(held.renew(Ttl::new(TTL).unwrap())).await.unwrap();
    assert_matches!(renewal, Renewal::Renewed(_));
    assert_eq!(soon(held.release()).await.unwrap(), Release::Released);
}

#[tokio::test]
async fn rejected_login_is_temporary_until_the_pool_gets_new_options() {
    let database = Database::create().await;
    let user = format!("rotated_{VERSION}");
    database.run(&format!("CREATE ROLE {user} LOGIN SUPERUSER")).await;
    let pool = pool(database.config().user(&user), 1);
    let provider = provider(&pool).await;
    let held = acquire(&provider, "k").await;
    database.run(&format!("ALTER ROLE {user} NOLOGIN")).await;
    pool.acquire().await.unwrap().close().await.unwrap();
    let error = held.renew(Ttl::new(TTL).unwrap()).await.unwrap_err();
    assert!(error.is_unavailable() && error.is_login_pending(), "{error:#}");

    pool.set_connect_options(options(&database.config()));
    let _taken = pool.acquire().await.unwrap();
    let _subscription = soon(held.as_hints().unwrap().subscribe()).await.unwrap();
    assert_eq!(soon(held.release()).await.unwrap(), Release::Released);
}

/// sqlx would wait forever for the response, and the pool would lose the connection's slot.
#[tokio::test]
async fn request_cancelled_on_a_silent_connection_frees_its_slot() {
    let database = Database::create().await;
    let proxy = Proxy::to(database.server.port);
    let pool = pool(&elsewhere(&database.config(), proxy.port), 1);
    let provider = provider(&pool).await;
    let admin = connect(&database.config()).await;
    admin.batch_execute("BEGIN; LOCK TABLE locks.keys").await.unwrap();
    let lock = lock(&provider, "k");
    tokio::select! {
        attempt = lock.try_acquire() => panic!("the table is locked, but got {attempt:?}"),
        () = until(async || is_blocked(&admin).await) => proxy.mute(true),
    }
    until(async || pool.size() == 0).await;
}

/// Waits until the database has no session, as `DROP DATABASE` requires.
async fn until_unused(database: &Database) {
    let admin = connect(&database.server.config()).await;
    let sessions = "SELECT FROM pg_stat_activity WHERE datname = $1";
    until(async || admin.query(sessions, &[&database.name]).await.unwrap().is_empty()).await;
}

#[tokio::test]
async fn closing_the_pool_closes_the_reserve() {
    let database = Database::create().await;
    let pool = pool(&database.config(), 1);
    let provider = provider(&pool).await;
    let held = acquire(&provider, "k").await;
    let taken = pool.acquire().await.unwrap();
    assert_matches!(soon(held.renew(Ttl::new(TTL).unwrap())).await, Ok(Renewal::Renewed(_)));

    taken.close().await.unwrap();
    soon(pool.close()).await;
    until_unused(&database).await;
}

/// sqlx 0.8 would keep that connection, since it checks only beforehand whether the pool is closed.
#[tokio::test]
async fn closing_the_pool_closes_a_connection_that_is_being_returned() {
    let database = Database::create().await;
    let gate = Arc::new(tokio::sync::Mutex::new(()));
    let hook_gate = Arc::clone(&gate);
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .after_release(move |_, _| {
            let gate = Arc::clone(&hook_gate);
            Box::pin(async move {
                drop(gate.lock().await);
                Ok(true)
            })
        })
        .connect_lazy_with(options(&database.config()));
    let provider = provider(&pool).await;
    until(async || pool.num_idle() == 1).await;
    let shut = gate.lock().await;
    acquire(&provider, "k").await;
    // The hook has the third reference while it waits.
    until(async || Arc::strong_count(&gate) == 3).await;

    let closing = pool.close();
    drop(shut);
    soon(closing).await;
    until_unused(&database).await;
}

async fn is_blocked(admin: &lock_postgres::tokio_postgres::Client) -> bool {
    let sql = "SELECT FROM pg_locks WHERE NOT granted AND relation = 'locks.keys'::regclass
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
    !admin.query(sql, &[]).await.unwrap().is_empty()
}

/// Without a statement cache, each request runs in an explicit transaction.
#[tokio::test]
async fn requests_leave_nothing_in_the_session() {
    const SESSION: &str = "SELECT concat_ws(' ', now() = statement_timestamp(),
        (SELECT string_agg(name || '=' || setting, ' ') FROM pg_settings WHERE name NOT LIKE 'plpgsql%'),
        (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
        (SELECT count(*) FROM pg_listening_channels()))";
    for cache in [100, 0] {
        let database = Database::create().await;
        let options = options(&database.config()).statement_cache_capacity(cache);
        let pool = PgPoolOptions::new().max_connections(1).connect_lazy_with(options);
        let before = text(&pool, SESSION).await;
        let provider = provider(&pool).await;
        let lock = acquire(&provider, "k").await;
        let _subscription = lock.as_hints().unwrap().subscribe().await.unwrap();
        assert_eq!(text(&pool, SESSION).await, before);

        let admin = connect(&database.config()).await;
        admin.batch_execute("BEGIN; LOCK TABLE locks.keys").await.unwrap();
        tokio::select! {
            attempt = lock.try_acquire() => panic!("the table is locked, but got {attempt:?}"),
            () = until(async || is_blocked(&admin).await) => {}
        }
        assert_eq!(text(&pool, SESSION).await, before, "after a cancelled request");
        if cache == 0 {
            assert_eq!(text(&pool, "SELECT count(*)::text FROM pg_prepared_statements").await, "0");
        }
    }
}

/// sqlx leaves a transaction open like this if `begin` is cancelled.
///
/// Covers E1.
#[tokio::test]
async fn grant_is_committed_although_the_application_left_a_transaction_open() {
    let database = Database::create().await;
    let pool = pool(&database.config(), 1);
    let provider = provider(&pool).await;
    pool.execute("BEGIN").await.unwrap();
    acquire(&provider, "k").await;
    let committed = connect(&database.config()).await.query("SELECT FROM locks.keys", &[]).await;
    assert_eq!(committed.unwrap().len(), 1);
}

#[tokio::test]
async fn waiters_behind_a_pooler_need_a_direct_address() {
    let database = Database::create().await;
    let pooler = Pooler::to(&database.server);
    let pooled = elsewhere(&database.config(), pooler.port);
    let pool = pool(&pooled, 2);
    assert!(acquire(&provider(&pool).await, "k").await.as_hints().is_none());

    let listen = async |to| SqlxConfig::new(pool.clone()).listen(options(&to)).connect().await;
    assert!(lock(&listen(database.config()).await.unwrap(), "k").as_hints().is_some());
    for (wrong, reason) in [(pooled, "a pooler"), (database.server.config(), "another server")] {
        let error = listen(wrong).await.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test]
async fn connecting_explains_what_is_wrong() {
    let database = Database::create().await;
    let good = options(&database.config());
    let port = lock_harness::Port::reserve();
    let proxy = Proxy::to(database.server.port);
    proxy.refuse(true);
    let strict = good.clone().options([("default_transaction_isolation", "serializable")]);
    for (options, expected) in [
        (good.clone().port(port.number()), "refused the connection"),
        (good.clone().port(proxy.port), "any proxy in between"),
        (good.clone().username("unknown"), "check the user name"),
        (strict, "READ COMMITTED"),
        (good, ".migrate(true)"),
    ] {
        let error = SqlxConfig::new(PgPool::connect_lazy_with(options)).connect().await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// Commits a fenced insert regardless of what `fence` returns, and returns whether it was stale.
async fn is_stale(pool: &PgPool, lease: &Lease, is_reader: bool) -> bool {
    let mut tx = pool.begin().await.unwrap();
    tx.execute("INSERT INTO writes DEFAULT VALUES").await.unwrap();
    let fenced =
        if is_reader { fence_reader(&mut tx, lease).await } else { fence(&mut tx, lease).await };
    tx.commit().await.unwrap();
    fenced.inspect_err(|error| assert!(error.is_lost(), "{error:#}")).is_err()
}

/// The locks are in another database, and the application's has only the fencing table.
///
/// Covers F1.
#[tokio::test]
async fn fence_rejects_stale_holders_but_not_concurrent_ones() {
    let store = Database::create().await;
    let data = Database::create().await;
    let locks = client(provider(&pool(&store.config(), 2)).await);
    data.run(&format!("{}; CREATE TABLE writes ()", fence_sql("locks").unwrap())).await;
    let pool = pool(&data.config(), 1);

    let guard = locks.lock("k").acquire().await.unwrap();
    let old = Lease::clone(&guard);
    assert!(!is_stale(&pool, &old, false).await);
    guard.release().await.unwrap();
    let first = locks.lock("k").shared().acquire().await.unwrap();
    let second = locks.lock("k").shared().acquire().await.unwrap();
    assert!(!is_stale(&pool, &second, true).await && !is_stale(&pool, &first, true).await);
    assert!(is_stale(&pool, &old, false).await);
    assert_eq!(text(&pool, "SELECT count(*)::text FROM writes").await, "3");

    let first = locks.semaphore("s", 2).acquire().await.unwrap();
    let second = locks.semaphore("s", 2).acquire().await.unwrap();
    assert!(!is_stale(&pool, &second, false).await && !is_stale(&pool, &first, false).await);

    let mut tx = pool.begin().await.unwrap();
    let token = old.fencing_token().unwrap();
    fence_resource(&mut tx, "another", token).await.unwrap();
    assert!(fence_resource(&mut tx, "k", token).await.unwrap_err().is_lost());
}

/// Before each of the client's requests, the proxy looks for locks that its session has kept.
///
/// Covers G6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unprepared_statements_lock_no_key_during_a_round_trip() {
    const LOCKED: &str = "SELECT FROM pg_locks WHERE locktype = 'advisory'
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
    let database = Database::create().await;
    provider(&pool(&database.config(), 1)).await; // migrating takes an advisory lock too
    let admin = Arc::new(connect(&database.config()).await);
    let runtime = Handle::current();
    let (found, locked) = std::sync::mpsc::channel();
    let proxy = Proxy::with_filter(Some(database.server.port), move |_| {
        let admin = Arc::clone(&admin);
        let runtime = runtime.clone();
        let found = found.clone();
        move |direction, _: &[u8]| {
            if direction == Direction::Request {
                let look = || runtime.block_on(admin.query(LOCKED, &[])).map(|rows| rows.len());
                let rows = std::thread::scope(|scope| scope.spawn(look).join());
                let _ = found.send(rows.ok().and_then(Result::ok));
            }
            Action::Forward
        }
    });
    let options = options(&elsewhere(&database.config(), proxy.port)).statement_cache_capacity(0);
    let pool = PgPoolOptions::new().max_connections(1).connect_lazy_with(options);
    let provider = SqlxConfig::new(pool).connect().await.unwrap();
    let held = acquire(&provider, "k").await;
    assert_matches!(soon(held.renew(Ttl::new(TTL).unwrap())).await, Ok(Renewal::Renewed(_)));
    let locked: Vec<_> = locked.try_iter().collect();
    assert!(locked.len() > 4 && locked.iter().all(|rows| *rows == Some(0)), "{locked:?}");
}

/// A renewal may take a third of the TTL. The client's clock stops after that time, so only its own
/// delays count, and not how long the machine takes to open a connection.
///
/// Covers G6, R-25.
#[tokio::test]
async fn exhausted_pool_costs_no_short_lease() {
    const SHORT: Duration = Duration::from_millis(750);
    let database = Database::create().await;
    let pool = pool(&database.config(), 1);
    let provider = provider(&pool).await;
    let held = acquire(&provider, "k").await;
    let _taken = pool.acquire().await.unwrap();

    // Paused time does not advance by itself while a blocking task runs.
    tokio::time::pause();
    let (_end, ended) = std::sync::mpsc::channel::<()>();
    let stopped = tokio::task::spawn_blocking(move || ended.recv_timeout(PATIENCE));
    let tick = async {
        for _ in 0..SHORT.as_millis() / 3 {
            tokio::time::advance(Duration::from_millis(1)).await;
        }
    };
    let renew = async { tokio::join!(held.renew(Ttl::new(SHORT).unwrap()), tick).0 };

    tokio::select! {
        renewal = renew => assert_matches!(renewal, Ok(Renewal::Renewed(_))),
        _ = stopped => panic!("the renewal is still waiting for the pool"),
    }
}
