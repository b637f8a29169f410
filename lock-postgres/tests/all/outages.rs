//! Servers that restart, crash, freeze, fail or lose sessions while locks are held.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::contest::Contest;
use crate::support::{
    Admin as _, Database, NO_TLS, common_server, connect, inspected, patient, privileges, released,
    renewed, soon, unhurried, until,
};
use lock_core::backend::{Attempt, Claim, Effect, Release};
use lock_core::loss::Loss;
use lock_core::{Backoff, LockClient, LockKey, LockProvider as _};
use lock_harness::postgres::Server;
use lock_harness::{Signal, signal};
use lock_postgres::tokio_postgres::Client;
use lock_postgres::{PostgresConfig, PostgresProvider, deadpool_postgres, schema_sql};
use tokio::task::JoinSet;

/// Longer than any test takes.
const TTL: Duration = Duration::from_secs(300);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Creates a schema and a user with this name.
async fn schema_and_user(name: &str) -> (Arc<Server>, PostgresConfig) {
    let server = common_server();
    server.run(&schema_sql(name).unwrap()).await;
    server.run(&format!("CREATE ROLE {name} LOGIN; {}", privileges(name, name))).await;
    let mut config = server.config();
    config.user(name);
    (server, PostgresConfig::new(config).schema(name))
}

/// Returns the configuration for a server that belongs to one test.
fn own(server: &Server) -> PostgresConfig {
    PostgresConfig::new(server.config()).migrate(true)
}

/// Covers E1, R-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_and_its_waiter_survive_a_restart() {
    let mut server = Server::start();
    let locks = patient(own(&server)).await;
    let others = patient(own(&server)).await;
    let guard = locks.lock("k").ttl(TTL).renew_every(ms(20)).acquire().await.unwrap();
    let first = guard.fencing_token();
    let waiter = tokio::spawn(others.lock("k").wait_forever().acquire());
    until(async || locks.inspect("k").await.unwrap().waiting() == Some(1)).await;
    server.stop(Signal::INT);
    soon(guard.at_risk()).await.expect("it is still held");
    server.start_again();
    renewed(&guard).await;
    assert_eq!(inspected(&locks, "k").await.holder().unwrap().fencing(), first);
    assert!(!waiter.is_finished(), "the waiter got a held key");
    released(guard).await;
    let next = soon(waiter).await.unwrap().unwrap();
    assert!(next.fencing_token() > first);
    released(next).await;
}

/// With these settings, the server flushes its WAL only for transactions that wait for the flush.
const LAZY: [&str; 2] = ["fsync=on", "wal_writer_delay=10s"];

/// Covers E1, R-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_reported_grant_survives_a_crash() {
    let mut server = Server::with(&LAZY);
    let locks = patient(own(&server)).await;
    let others = patient(own(&server)).await;
    let mut guards = Vec::new();
    for number in 0..10 {
        let acquire = locks.lock(format!("k{number}")).ttl(TTL).no_renewal();
        guards.push(acquire.acquire().await.unwrap());
    }
    server.stop(Signal::QUIT);
    server.start_again();
    for guard in guards {
        let key = guard.key().as_str();
        let holder = inspected(&others, key).await.holder().cloned().expect("a holder");
        assert_eq!(holder.fencing(), guard.fencing_token());
        let error = soon(others.lock(key).no_wait().acquire()).await.unwrap_err();
        assert!(error.is_contended(), "{error:#}");
        released(guard).await;
    }
}

/// Covers T1, R-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ttl_frees_a_key_whose_release_was_lost_in_a_crash() {
    let mut server = Server::with(&LAZY);
    let locks = patient(own(&server)).await;
    let ttl = Duration::from_secs(4);
    let guard = locks.lock("k").ttl(ttl).no_renewal().acquire().await.unwrap();
    let granted = Instant::now();
    let first = guard.fencing_token();
    guard.release().await.unwrap();
    server.stop(Signal::QUIT);
    server.start_again();
    let age = granted.elapsed();
    let left = inspected(&locks, "k").await.holder().and_then(|holder| holder.remaining());
    assert!(left.is_none_or(|left| left + age <= ttl), "{left:?} are left after {age:?}");
    let next = soon(locks.lock("k").wait_forever().acquire()).await.unwrap();
    assert!(next.fencing_token() > first);
    released(next).await;
}

/// Covers G3, R-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_a_freeze_shorter_than_the_ttl() {
    let server = Server::start();
    let locks = patient(own(&server)).await;
    let mut guards = Vec::new();
    for number in 0..5 {
        let acquire = locks.lock(format!("k{number}")).ttl(TTL).renew_every(ms(20));
        guards.push(acquire.renewal_timeout(ms(200)).acquire().await.unwrap());
    }
    server.freeze();
    for guard in &guards {
        soon(guard.at_risk()).await.expect("it is still held");
    }
    server.thaw();
    for guard in guards {
        renewed(&guard).await;
        let holder = inspected(&locks, guard.key().as_str()).await.holder().cloned();
        assert_eq!(holder.expect("a holder").fencing(), guard.fencing_token());
        released(guard).await;
    }
}

/// Covers G2, U1, R-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_requests_lock_nothing_after_a_long_freeze() {
    let server = Server::start();
    let provider = PostgresProvider::connect(own(&server)).await.unwrap();
    let locks = LockClient::builder(provider)
        .request_timeout(ms(500))
        .unavailable_after(TTL)
        .build()
        .unwrap();
    let others = patient(own(&server)).await;
    let keys = ["k0", "k1", "k2", "k3", "k4"];
    // Later requests find open connections, so they reach the frozen server.
    let mut opening = JoinSet::new();
    for key in keys {
        opening.spawn(locks.lock(key).acquire());
    }
    for opened in opening.join_all().await {
        released(opened.unwrap()).await;
    }
    let held = locks.lock("held").ttl(ms(2_000)).renew_every(ms(50)).acquire().await.unwrap();
    server.freeze();
    let mut late = JoinSet::new();
    for key in keys {
        late.spawn(locks.lock(key).ttl(TTL).try_acquire());
    }
    while let Some(attempt) = late.join_next().await {
        assert!(attempt.unwrap().unwrap_err().is_unavailable());
    }
    let loss = soon(held.lost()).await;
    assert_matches!(loss, Some(Loss::Expired { .. }));
    server.thaw();
    let next = soon(others.lock("held").wait_forever().acquire()).await.unwrap();
    assert!(next.fencing_token() > held.fencing_token());
    for key in keys {
        let guard = soon(others.lock(key).wait_forever().acquire()).await.unwrap();
        released(guard).await;
    }
    released(next).await;
}

/// Covers E1, F1, R-14.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_clients_get_turns_while_sessions_are_terminated() {
    let (server, config) = schema_and_user("terminated").await;
    let mut contest = Contest::default();
    for _ in 0..4 {
        contest.enter(patient(config.clone()).await);
    }
    let admin = connect(&server.config()).await;
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'terminated'";
    let began = Instant::now();
    while began.elapsed() < ms(1_500) {
        for _ in 0..5 {
            admin.batch_execute(end).await.unwrap();
            tokio::time::sleep(ms(20)).await;
        }
        contest.until_all_held().await;
    }
    contest.end().await;
}

/// Covers N1, R-41.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_wakes_a_waiter_whose_session_was_terminated() {
    let (server, config) = schema_and_user("cut").await;
    let locks = patient(config.clone()).await;
    let others = unhurried(config).await;
    let guard = locks.lock("k").ttl(TTL).acquire().await.unwrap();
    // The waiter polls too rarely to notice the release in time.
    let acquire = others.lock("k").wait_forever().retry(Backoff::fixed(TTL));
    let waiter = tokio::spawn(acquire.acquire());
    let admin = connect(&server.config()).await;
    // A subscription that ends within its first second is not reopened immediately. That second
    // starts with the response to `LISTEN`, which arrives before the client queues.
    until(async || inspected(&locks, "k").await.waiting() == Some(1)).await;
    tokio::time::sleep(ms(1_100)).await;
    let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
               WHERE usename = 'cut' AND query LIKE '%LISTEN%'";
    assert_eq!(admin.query(cut, &[]).await.unwrap().len(), 1);
    released(guard).await;
    let next = soon(waiter).await.unwrap().unwrap();
    released(next).await;
}

/// Covers W3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_that_fails_after_its_write_has_no_effect() {
    let (server, config) = schema_and_user("failing").await;
    let provider = PostgresProvider::connect(config).await.unwrap();
    let lock = provider.lock(Claim::mint("k", TTL).unwrap());
    server
        .run(
            "CREATE FUNCTION failing.fail() RETURNS trigger LANGUAGE plpgsql AS
             $$ BEGIN RAISE EXCEPTION 'write rejected'; END $$",
        )
        .await;
    for trigger in [
        "CREATE TRIGGER fail AFTER INSERT OR UPDATE ON failing.keys",
        // This one fails during the commit, after the function has returned.
        "CREATE CONSTRAINT TRIGGER fail AFTER INSERT OR UPDATE ON failing.keys
         DEFERRABLE INITIALLY DEFERRED",
    ] {
        server.run(&format!("{trigger} FOR EACH ROW EXECUTE FUNCTION failing.fail()")).await;
        let error = lock.try_acquire().await.unwrap_err();
        assert!(error.is_misconfigured() && error.effect() == Effect::NotApplied, "{error:?}");
        server.run("DROP TRIGGER fail ON failing.keys").await;
        let key = LockKey::new("k").unwrap();
        assert!(provider.as_inspect().unwrap().inspect(&key).await.unwrap().is_free());
        assert_matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_));
        assert_eq!(lock.release().await.unwrap(), Release::Released);
    }
}

/// Locks the key `k` of a schema, as a slow operation would. Returns the session, which keeps the
/// key locked until it is dropped, and a function that counts the requests that wait for it.
async fn stalled(server: &Server, schema: &str) -> (Client, impl AsyncFn() -> i64) {
    let stalling = connect(&server.config()).await;
    let admin = connect(&server.config()).await;
    let key = format!("hashtextextended('k', '{schema}.keys'::regclass::oid::bigint)");
    stalling.batch_execute(&format!("SELECT pg_advisory_lock({key})")).await.unwrap();
    let waiting = format!(
        "SELECT count(*) FROM pg_stat_activity
         WHERE usename = '{schema}' AND wait_event_type = 'Lock'"
    );
    (stalling, async move || admin.query_one(&waiting, &[]).await.unwrap().get(0))
}

/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_requests_leave_the_key_free() {
    let (server, config) = schema_and_user("dropped").await;
    let locks = patient(config.connections(40)).await; // one key may use a fifth of them
    let (stalling, waiting) = stalled(&server, "dropped").await;
    let mut attempts = JoinSet::new();
    for _ in 0..8 {
        attempts.spawn(locks.lock("k").ttl(TTL).try_acquire());
    }
    until(async || waiting().await == 8).await;
    attempts.shutdown().await;
    let admin = connect(&server.config()).await;
    let undos =
        "SELECT FROM pg_stat_activity WHERE usename = 'dropped' AND query LIKE '%.release(%'";
    until(async || !admin.query(undos, &[]).await.unwrap().is_empty()).await;
    drop(stalling);
    soon(locks.drain()).await;
    // Once no request is left, nothing can lock the key.
    until(async || waiting().await == 0).await;
    assert!(inspected(&locks, "k").await.is_free());
    released(soon(locks.lock("k").try_acquire()).await.unwrap()).await;
}

/// Covers U1, R-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_executed_after_its_undo_is_rejected() {
    let (server, config) = schema_and_user("late").await;
    let locks = patient(config).await;
    // This prepares the statement in the session, so the next request is a single message.
    let other = locks.lock("other").ttl(TTL).no_renewal().acquire().await.unwrap();
    let sessions = "SELECT pid FROM pg_stat_activity WHERE usename = 'late'";
    let admin = connect(&server.config()).await;
    let sessions = async || -> Vec<i32> {
        admin.query(sessions, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
    };
    let before = sessions().await;
    before.iter().for_each(|session| signal(Signal::STOP, session.cast_unsigned()));
    // The request stays in the socket of a stopped session. The undo goes to a new one.
    let error = locks.lock("k").ttl(TTL).try_acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error:#}");
    soon(locks.drain()).await;
    let now: String = admin.query_one("SELECT now()::text", &[]).await.unwrap().get(0);
    before.iter().for_each(|session| signal(Signal::CONT, session.cast_unsigned()));
    // The session executes what it has received.
    let busy = format!(
        "SELECT count(*) FROM pg_stat_activity
         WHERE pid = ANY ($1) AND (state_change < '{now}' OR state = 'active')"
    );
    until(async || admin.query_one(&busy, &[&before]).await.unwrap().get::<_, i64>(0) == 0).await;
    assert!(inspected(&locks, "k").await.is_free());
    released(other).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_request_in_a_pool_of_one_delays_no_renewal() {
    let (server, config) = schema_and_user("single").await;
    let locks = unhurried(config.connections(1)).await;
    let held = locks.lock("held").ttl(ms(30_000)).no_renewal().acquire().await.unwrap();
    let (stalling, waiting) = stalled(&server, "single").await;
    let hanging = tokio::spawn(locks.lock("k").ttl(TTL).try_acquire());
    until(async || waiting().await == 1).await;
    soon(held.renew()).await.unwrap();
    drop(stalling);
    released(soon(hanging).await.unwrap().unwrap()).await;
    released(held).await;
}

/// Covers G5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_session_keeps_waiting_after_its_client_is_gone() {
    let (server, config) = schema_and_user("gone").await;
    let (stalling, waiting) = stalled(&server, "gone").await;
    let client = tokio::runtime::Runtime::new().unwrap();
    client.spawn({
        let config = config.clone().connections(40); // one key may use a fifth of them
        async move {
            let locks = patient(config).await;
            let mut attempts = JoinSet::new();
            for _ in 0..8 {
                attempts.spawn(locks.lock("k").ttl(TTL).try_acquire());
            }
            attempts.join_all().await
        }
    });
    until(async || waiting().await == 8).await;
    client.shutdown_background();
    until(async || waiting().await == 0).await;
    drop(stalling);
    let locks = patient(config).await;
    assert!(inspected(&locks, "k").await.is_free());
    released(soon(locks.lock("k").try_acquire()).await.unwrap()).await;
}

/// The application holds the only connection of its pool.
///
/// Covers G3, R-25.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_is_renewed_while_the_pool_is_exhausted() {
    let database = Database::create().await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).max_size(1).build().unwrap();
    let locks = patient(PostgresConfig::pool(pool.clone()).migrate(true)).await;
    let guard = locks.lock("k").ttl(TTL).acquire().await.unwrap();
    let busy = pool.get().await.unwrap();
    renewed(&guard).await;
    drop(busy);
    released(guard).await;
}

/// The pool has one connection. The next request must not wait behind the one that was dropped.
///
/// Covers W2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_with_a_pending_response_is_not_reused() {
    let (server, config) = schema_and_user("pending").await;
    let provider = PostgresProvider::connect(config.connections(1)).await.unwrap();
    let (stalling, waiting) = stalled(&server, "pending").await;
    let hanging = provider.lock(Claim::mint("k", TTL).unwrap());
    let attempt = tokio::spawn(async move { hanging.try_acquire().await });
    until(async || waiting().await == 1).await;
    attempt.abort();
    assert!(attempt.await.unwrap_err().is_cancelled());
    let other = provider.lock(Claim::mint("other", TTL).unwrap());
    let attempt = tokio::time::timeout(ms(20_000), other.try_acquire()).await;
    let attempt = attempt.expect("the request waits behind the dropped one").unwrap();
    assert_matches!(attempt, Attempt::Granted(_));
    drop(stalling);
}
