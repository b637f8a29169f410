//! How much stopped clients in the queue delay the waiters behind them.

use std::time::{Duration, Instant};

use lock_core::LockClient;
use lock_postgres::PostgresConfig;
use lock_postgres::tokio_postgres::Client;

use crate::support::{Database, connect, inspected, patient, released, soon, until};

const TTL: Duration = Duration::from_secs(300);

/// The key `k` of a database, which is held while stopped clients wait for it.
struct Queue {
    database: Database,
    locks: LockClient,
    /// The sessions in which the stopped clients listen.
    sessions: Vec<Client>,
}

impl Queue {
    /// Puts waiters of stopped clients into the queue. They never confirm a grant.
    async fn of_stopped_clients(clients: usize, waiters_each: usize) -> Self {
        let database = Database::create().await;
        let locks = patient(PostgresConfig::new(database.config()).migrate(true)).await;
        locks.lock("k").ttl(TTL).acquire().await.unwrap().forget();
        let mut sessions = Vec::new();
        for client in 1..=clients {
            let session = connect(&database.config()).await;
            session.batch_execute(&format!("SELECT pg_advisory_lock({client})")).await.unwrap();
            let wait = format!(
                "SELECT locks.acquire(locks.now() + 60000000, 'k', 'stopped ' || {client} || ' ' || n,
                                      0, 60000000, '', NULL, true, {client}, n)
                 FROM generate_series(1, {waiters_each}) n"
            );
            database.run(&wait).await;
            sessions.push(session);
        }
        Self { database, locks, sessions }
    }

    /// Releases the key, as its holder would.
    async fn release(&self) -> Instant {
        let release = "SELECT locks.release(locks.now() + 9000000, 'k', (holders[1]).owner, 0)
                       FROM locks.keys";
        self.database.run(release).await;
        Instant::now()
    }

    /// Returns how long a released key is idle before a live client behind the others gets it.
    async fn idle(self) -> Duration {
        let stopped = inspected(&self.locks, "k").await.waiting().unwrap();
        let live = tokio::spawn(self.locks.lock("k").wait_forever().acquire());
        until(async || inspected(&self.locks, "k").await.waiting() == Some(stopped + 1)).await;
        let began = self.release().await;
        let guard = soon(live).await.unwrap().unwrap();
        let idle = began.elapsed();
        released(guard).await;
        assert!(!self.sessions.iter().any(Client::is_closed), "a session has ended");
        idle
    }
}

/// Covers B-P5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_clients_delay_a_live_one_by_two_seconds() {
    let idle = Queue::of_stopped_clients(6, 2).await.idle().await;
    // The confirmation windows total 1,937 ms rather than twelve seconds. The rest is slack for a
    // loaded machine.
    assert!(idle < Duration::from_secs(4), "idle for {idle:?}");
}

/// Every waiter in the queue is stopped.
///
/// Covers B-P5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_does_not_queue_gets_past_stopped_ones() {
    let queue = Queue::of_stopped_clients(12, 1).await;
    let began = queue.release().await;
    until(async || queue.locks.lock("k").try_acquire().await.is_ok()).await;
    assert!(began.elapsed() < Duration::from_secs(4), "after {:?}", began.elapsed());
}
