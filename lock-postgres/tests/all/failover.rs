//! Standbys that take over from a primary while locks are held.

use std::assert_matches;
use std::time::Duration;

use crate::support::{Admin as _, connect, inspected, patient, released, renewed, soon, until};
use lock_core::loss::Loss;
use lock_harness::Signal;
use lock_harness::postgres::Server;
use lock_postgres::PostgresConfig;
use lock_postgres::tokio_postgres::{Client, Config};

/// Longer than any test takes.
const TTL: Duration = Duration::from_secs(300);

/// A primary, its standby, and a configuration that names both.
struct Pair {
    primary: Server,
    standby: Server,
    primary_admin: Client,
    standby_admin: Client,
}

impl Pair {
    async fn start() -> Self {
        let primary = Server::start();
        let standby = primary.standby();
        let primary_admin = connect(&primary.config()).await;
        let standby_admin = connect(&standby.config()).await;
        Self { primary, standby, primary_admin, standby_admin }
    }

    fn config(&self) -> PostgresConfig {
        let mut both = Config::new();
        both.host("127.0.0.1").port(self.primary.port);
        both.host("127.0.0.1").port(self.standby.port);
        both.user("postgres").dbname("postgres").connect_timeout(Duration::from_secs(2));
        PostgresConfig::new(both).migrate(true)
    }

    /// Waits until the standby has replayed everything that the primary has written so far.
    async fn until_replayed(&self) {
        let end = "SELECT pg_current_wal_flush_lsn()::text";
        let end: String = self.primary_admin.query_one(end, &[]).await.unwrap().get(0);
        let replayed = format!("pg_last_wal_replay_lsn() >= '{end}'");
        until(async || is(&self.standby_admin, &replayed).await).await;
    }

    /// Promotes the standby to primary.
    async fn promote(&self) {
        let promote = "SELECT pg_promote(wait_seconds => 60)";
        assert!(soon(self.standby_admin.query_one(promote, &[])).await.unwrap().get::<_, bool>(0));
    }
}

async fn is(admin: &Client, condition: &str) -> bool {
    admin.query_one(&format!("SELECT {condition}"), &[]).await.unwrap().get(0)
}

/// Covers E1, F1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_grant_survives_a_synchronous_failover() {
    let mut pair = Pair::start().await;
    let admin = &pair.primary_admin;
    admin.batch_execute("ALTER SYSTEM SET synchronous_standby_names = '*'").await.unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let synchronous = "EXISTS (SELECT FROM pg_stat_replication WHERE sync_state = 'sync')";
    until(async || is(admin, synchronous).await).await;
    let locks = patient(pair.config()).await;
    let others = patient(pair.config()).await;
    let mut guards = Vec::new();
    for number in 0..10 {
        let acquire = locks.lock(format!("k{number}")).ttl(TTL);
        guards.push(acquire.acquire().await.unwrap());
    }
    let busy = locks.lock("busy").ttl(TTL).acquire().await.unwrap();
    let waiter = tokio::spawn(others.lock("busy").wait_forever().acquire());
    until(async || inspected(&locks, "busy").await.waiting() == Some(1)).await;
    pair.primary.stop(Signal::QUIT);
    pair.promote().await;
    // The waiter joins the queue on the new primary.
    until(async || inspected(&locks, "busy").await.waiting() == Some(1)).await;
    released(busy).await;
    released(soon(waiter).await.unwrap().unwrap()).await;
    for guard in guards {
        let key = guard.key().as_str().to_owned();
        let token = guard.fencing_token();
        let holder = inspected(&others, &key).await.holder().cloned().expect("a holder");
        assert_eq!(holder.fencing(), token);
        renewed(&guard).await;
        released(guard).await;
        let next = soon(others.lock(&key).wait_forever().acquire()).await.unwrap();
        assert!(next.fencing_token() > token);
        released(next).await;
    }
}

/// Covers G2, F1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_learns_that_a_promoted_standby_lacks_its_grant() {
    let mut pair = Pair::start().await;
    let locks = patient(pair.config()).await;
    let others = patient(pair.config()).await;
    let early = locks.lock("early").ttl(TTL).acquire().await.unwrap();
    pair.until_replayed().await;
    // From now on, the standby receives nothing.
    let standby = &pair.standby_admin;
    standby.batch_execute("ALTER SYSTEM SET primary_conninfo = ''").await.unwrap();
    standby.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    until(async || is(standby, "NOT EXISTS (SELECT FROM pg_stat_wal_receiver)").await).await;
    // A failed renewal is retried after a twentieth of the TTL.
    let acquire = locks.lock("late").ttl(Duration::from_secs(40));
    let acquire = acquire.renew_every(Duration::from_millis(50));
    let late = acquire.acquire().await.unwrap();
    pair.primary.stop(Signal::QUIT);
    assert!(late.is_held());
    pair.promote().await;
    let loss = soon(late.lost()).await;
    assert_matches!(loss, Some(Loss::NotYours));
    let next = soon(others.lock("late").wait_forever().acquire()).await.unwrap();
    assert!(next.fencing_token() > late.fencing_token());
    released(next).await;
    released(early).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_find_the_new_primary_while_the_old_one_hangs() {
    let pair = Pair::start().await;
    let locks = patient(pair.config()).await;
    let guard = locks.lock("k").ttl(Duration::from_secs(60)).acquire().await.unwrap();
    pair.until_replayed().await;
    // It still accepts connections, but never responds.
    pair.primary.freeze();
    pair.promote().await;
    renewed(&guard).await;
    released(guard).await;
}
