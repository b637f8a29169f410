//! Calls the functions in the database, on connections of the pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use deadpool_postgres::ClientWrapper;
use lock_core::Result;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, Row};

use crate::config::{PostgresConfig, Source};
use crate::connect::Connections;
use crate::error::{is_late, is_lock_timeout, is_of_a_statement, read_only, translate};
use crate::lender::{Lender, Purpose};
use crate::listener::Listener;

/// An argument of a function. With explicit types, a statement can run without being prepared
/// first.
pub(crate) type Argument<'a> = (&'a (dyn ToSql + Sync), Type);

/// The arguments of a function call. The first one also sets the lock timeout, so that the server
/// ends a blocked statement even if its client has given up on it.
const ARGUMENTS: [&str; 10] = [
    "CASE WHEN pg_catalog.set_config('lock_timeout', '1s', true) IS NOT NULL THEN $1 END",
    "$2",
    "$3",
    "$4",
    "$5",
    "$6",
    "$7",
    "$8",
    "$9",
    "$10",
];

/// A column that reveals a standby or a demoted primary, whose data may be stale. An address can
/// lead to one at any time, and only writes would fail there by themselves.
const READ_ONLY: &str = "pg_catalog.current_setting('transaction_read_only')::bool AS read_only";

/// The time limit for a request to take effect after it was sent. Tombstones are kept for longer.
const LATEST: Duration = Duration::from_secs(20);

/// The time between two sweeps, which delete idle rows.
const SWEEP: Duration = Duration::from_secs(300);

/// The database that stores the locks.
pub(crate) struct Store {
    pub(crate) connections: Connections,
    pub(crate) schema: String,
    idle_ttl: Duration,
    pub(crate) listener: Option<Listener>,
    clock: ServerClock,
    lender: Arc<Lender>,
}

impl Store {
    pub(crate) fn new(
        connections: Connections,
        listener: Option<Listener>,
        config: &PostgresConfig,
    ) -> Self {
        Self {
            lender: Lender::new(connections.pool.clone(), matches!(config.source, Source::Pool(_))),
            connections,
            schema: config.schema.clone(),
            idle_ttl: config.idle_ttl,
            listener,
            clock: ServerClock::new(),
        }
    }

    /// Calls the function of a lock operation. Passes the request's deadline as the first argument,
    /// and reads the server's time from the column `present`.
    pub(crate) async fn call(
        &self,
        function: &str,
        key: Option<&str>,
        arguments: &[Argument<'_>],
    ) -> Result<Row> {
        // A lock must not be lost or stay held because the application is using the whole pool. The
        // holder may even be what would free the pool.
        let purpose = Purpose { key, is_for_holder: function != "acquire", is_blocked: false };
        let mut is_second = false;
        loop {
            let deadline = self.clock.now() + micros(LATEST);
            let mut all: Vec<Argument<'_>> = vec![(&deadline, Type::INT8)];
            all.extend_from_slice(arguments);
            let sql = self.invocation(function, all.len());
            // The keys of a batch are renewed individually rather than wait for a blocked row.
            let rows = match key {
                Some(_) => self.run(&sql, &all, purpose).await?,
                None => self.run_once(&sql, &all, purpose).await?,
            };
            match rows {
                // The server's clock was set, or the request was delayed.
                Err(error) if is_late(&error) && !is_second => self.set_clock().await?,
                rows => {
                    let row = only_row(rows.map_err(translate)?)?;
                    self.clock.set(row.try_get("present").map_err(translate)?);
                    return Ok(row);
                }
            }
            is_second = true;
        }
    }

    /// Asks the server for the time.
    pub(crate) async fn set_clock(&self) -> Result<()> {
        let now = only_row(self.read("now", &[]).await?)?;
        self.clock.set(now.try_get(0).map_err(translate)?);
        Ok(())
    }

    /// Calls a function that needs no deadline, because it only reads or cleans up.
    pub(crate) async fn read(
        &self,
        function: &str,
        arguments: &[Argument<'_>],
    ) -> Result<Vec<Row>> {
        self.select(&self.invocation(function, arguments.len()), arguments).await
    }

    /// Runs a query on the table of keys.
    pub(crate) async fn select_keys(
        &self,
        sql: &str,
        arguments: &[Argument<'_>],
    ) -> Result<Vec<Row>> {
        // The query may return no row that could show the server's role, and it locks the table
        // before it could set a lock timeout. A function call covers both.
        self.read("inspect", &[(&"", Type::TEXT)]).await?;
        self.select(&sql.replace("{schema}", &self.schema), arguments).await
    }

    /// Runs a query that only reads.
    pub(crate) async fn select(&self, sql: &str, arguments: &[Argument<'_>]) -> Result<Vec<Row>> {
        self.run(sql, arguments, Purpose::default()).await?.map_err(translate)
    }

    /// Builds the statement that calls a function.
    ///
    /// It sets the lock timeout for its own transaction, which also works through a pooler and on
    /// an application's connections. Doing so in an argument makes it precede the call.
    fn invocation(&self, function: &str, arguments: usize) -> String {
        let (schema, arguments) = (&self.schema, ARGUMENTS[..arguments].join(", "));
        format!("SELECT f.*, {READ_ONLY} FROM \"{schema}\".{function}({arguments}) f")
    }

    /// Runs a statement, repeating it while it is rolled back by the lock timeout. Other requests
    /// can take the connection in between.
    async fn run(
        &self,
        sql: &str,
        arguments: &[Argument<'_>],
        mut purpose: Purpose<'_>,
    ) -> Result<Result<Vec<Row>, Error>> {
        loop {
            match self.run_once(sql, arguments, purpose).await? {
                Err(error) if is_lock_timeout(&error) => purpose.is_blocked = true,
                rows => return Ok(rows),
            }
        }
    }

    /// Runs a statement. The outer error means that it had no effect.
    async fn run_once(
        &self,
        sql: &str,
        arguments: &[Argument<'_>],
        purpose: Purpose<'_>,
    ) -> Result<Result<Vec<Row>, Error>> {
        let connection = self.lender.lend(purpose).await?;
        let rows = self.ask(connection.client()?, sql, arguments).await;
        let first = rows.as_ref().ok().and_then(|rows| rows.first());
        if first.is_some_and(|row| row.try_get("read_only").unwrap_or(false)) {
            // The next connection may reach the primary.
            connection.close();
            return Err(read_only());
        }
        if rows.as_ref().err().is_none_or(is_of_a_statement) {
            connection.put_back();
        } else {
            connection.close();
            self.lender.suspect_idle();
        }
        Ok(rows)
    }

    async fn ask(
        &self,
        connection: &ClientWrapper,
        sql: &str,
        arguments: &[Argument<'_>],
    ) -> Result<Vec<Row>, Error> {
        if self.connections.pooled {
            return connection.query_typed(sql, arguments).await;
        }
        let (values, types): (Vec<_>, Vec<_>) = arguments.iter().cloned().unzip();
        let statement = connection.prepare_typed_cached(sql, &types).await?;
        connection.query(&statement, &values).await
    }

    /// Starts a sweep in the background, if one is due.
    pub(crate) fn sweep_if_due(self: &Arc<Self>) {
        if self.clock.begin_sweep() {
            let store = Arc::clone(self);
            tokio::spawn(async move {
                // The timeout frees a silent connection. A closed one is normal when the process ends.
                if let Ok(Err(error)) = tokio::time::timeout(SWEEP, store.sweep()).await
                    && !error.is_disconnected()
                {
                    tracing::warn!(%error, "idle rows stay until the next sweep, in five minutes");
                }
            });
        }
    }

    /// Deletes idle rows, a limited number at a time, because requests for their keys wait
    /// meanwhile.
    async fn sweep(&self) -> Result<()> {
        let keep = micros(self.idle_ttl);
        while only_row(self.read("sweep", &[(&keep, Type::INT8)]).await?)?
            .try_get(0)
            .map_err(translate)?
        {}
        Ok(())
    }
}

pub(crate) fn only_row(rows: Vec<Row>) -> Result<Row> {
    rows.into_iter().next().ok_or_else(|| {
        lock_core::Error::new(lock_core::ErrorKind::Corrupt, "the server's answer has no row")
    })
}

/// An estimate of the server's time, based on its last answer.
struct ServerClock {
    start: Instant,
    /// The server's time at `start`, in microseconds.
    at_start: AtomicI64,
    /// The time of the last sweep, in microseconds after `start`.
    swept: AtomicI64,
}

impl ServerClock {
    /// Creates a clock that has to be set.
    fn new() -> Self {
        // The first release sweeps, because the process may not live for long.
        let swept = AtomicI64::new(-micros(SWEEP));
        Self { start: Instant::now(), at_start: AtomicI64::new(0), swept }
    }

    fn now(&self) -> i64 {
        self.at_start.load(Ordering::Relaxed) + micros(self.start.elapsed())
    }

    fn set(&self, now: i64) {
        self.at_start.store(now - micros(self.start.elapsed()), Ordering::Relaxed);
    }

    /// Returns whether a sweep is due. If so, the next one is due later.
    fn begin_sweep(&self) -> bool {
        let (now, last) = (micros(self.start.elapsed()), self.swept.load(Ordering::Relaxed));
        let due = now - last >= micros(SWEEP);
        due && self.swept.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}

/// Converts to whole microseconds, the unit of all times in the database.
pub(crate) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
