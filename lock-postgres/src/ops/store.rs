//! Calls the database functions over pooled connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use lock_core::Result;
use tokio_postgres::types::Type;

use crate::driver::{Argument, Driver, Row, column, is_late, is_lock_timeout, only_row};
use crate::error::read_only;
use crate::net::lender::{Lender, Purpose};
use crate::net::waiters::Listener;
use crate::schema::Prepared;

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

/// A column that shows whether commits wait for a standby, which a reload can change at any time.
const HAS_STANDBY: &str =
    "pg_catalog.current_setting('synchronous_standby_names') <> '' AS has_standby";

/// The keys of a batch, or none if the server has been given a synchronous standby since the last
/// response.
const KEYS_WITHOUT_STANDBY: &str =
    "CASE WHEN pg_catalog.current_setting('synchronous_standby_names') = '' THEN $2 ELSE '{}' END";

/// How long after being sent a request may still take effect. Tombstones outlive it.
const MAX_REQUEST_AGE: Duration = Duration::from_secs(20);

/// The interval between sweeps, which delete idle rows.
const SWEEP: Duration = Duration::from_secs(300);

/// How long after a release its sweep starts. A program that is about to exit would otherwise send
/// the request and hang up, which the server logs as an error.
const SWEEP_DELAY: Duration = Duration::from_secs(1);

/// One in this many providers sweeps while it connects, and waits this long for that at most.
const SWEEP_AT_START_ODDS: u8 = 16;
const SWEEP_AT_START_TIMEOUT: Duration = Duration::from_secs(1);

/// What connecting has established, with either driver.
pub(crate) struct Setup {
    pub(crate) driver: Arc<dyn Driver>,
    /// Whether the application uses the pool too.
    pub(crate) is_shared: bool,
    /// Whether statements may be prepared, which rules out a pooler.
    pub(crate) prepares: bool,
    pub(crate) prepared: Prepared,
    pub(crate) listener: Option<Listener>,
    pub(crate) schema: String,
    pub(crate) idle_ttl: Duration,
}

/// The database that stores the locks.
pub(crate) struct Store {
    pub(crate) driver: Arc<dyn Driver>,
    pub(crate) prepares: bool,
    /// The schema's version when the provider connected.
    pub(crate) version: usize,
    /// Why the schema could not be upgraded then, if that was attempted.
    pub(crate) upgrade_failure: Option<String>,
    pub(crate) listener: Option<Listener>,
    pub(crate) schema: String,
    /// Whether the last response named a synchronous standby.
    pub(crate) has_standby: AtomicBool,
    idle_ttl: Duration,
    clock: ServerClock,
    lender: Arc<Lender>,
}

impl Store {
    pub(crate) fn new(setup: Setup) -> Self {
        let Setup { driver, is_shared, prepares, prepared, listener, schema, idle_ttl } = setup;
        let Prepared { version, upgrade_failure } = prepared;
        let lender = Lender::new(Arc::clone(&driver), is_shared);
        let clock = ServerClock::new();
        let has_standby = AtomicBool::new(false);
        Self {
            driver,
            prepares,
            version,
            upgrade_failure,
            listener,
            schema,
            has_standby,
            idle_ttl,
            clock,
            lender,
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
        self.call_for(function, key, function != "acquire", arguments).await
    }

    /// Like [`call`](Self::call), for a function that serves a holder only in some calls.
    pub(crate) async fn call_for(
        &self,
        function: &str,
        key: Option<&str>,
        is_for_holder: bool,
        arguments: &[Argument<'_>],
    ) -> Result<Row> {
        // A lock must not be lost or stay held because the application is using the whole pool. The
        // holder may even be what would free the pool.
        let releases = is_for_holder && matches!(function, "release" | "hand_over" | "apply_batch");
        let renews = matches!(function, "renew" | "renew_batch" | "renew_unblocked");
        let purpose = Purpose { key, is_for_holder, renews, releases, is_blocked: false };

        let mut is_retry = false;
        loop {
            // The server rejects a request that arrives after the deadline in its first argument.
            let deadline = self.clock.now() + micros(MAX_REQUEST_AGE);
            let mut all: Vec<Argument<'_>> = vec![(&deadline, Type::INT8)];
            all.extend_from_slice(arguments);
            let sql = self.invocation(function, all.len());

            // The keys of a batch are sent individually rather than wait for a blocked row.
            let rows = match key {
                Some(_) => self.run(&sql, &all, purpose).await,
                None => self.run_once(&sql, &all, purpose).await,
            };

            match rows {
                // Either the server's clock has jumped or the request was delayed.
                Err(error) if is_late(&error) && !is_retry => {
                    self.set_clock().await?;
                    // A member of the batch may have left, and its tombstone may have expired.
                    if function == "apply_batch" {
                        return Err(error);
                    }
                }
                rows => {
                    let row = only_row(rows?)?;
                    self.clock.set(column(&row, "present")?);
                    return Ok(row);
                }
            }
            is_retry = true;
        }
    }

    /// Asks the server for the time.
    pub(crate) async fn set_clock(&self) -> Result<()> {
        let now = only_row(self.read("now", &[]).await?)?;
        self.clock.set(column(&now, "f")?);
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
        self.run(sql, arguments, Purpose::default()).await
    }

    /// Builds the statement that calls a function.
    ///
    /// It sets the lock timeout for its own transaction, which also works through a pooler and on
    /// an application's connections. Doing so in an argument makes it precede the call. A scalar
    /// result is in the column `f`.
    fn invocation(&self, function: &str, arguments: usize) -> String {
        let schema = &self.schema;
        let mut arguments = ARGUMENTS[..arguments].join(", ");
        if function == "apply_batch" {
            arguments = arguments.replace("$2", KEYS_WITHOUT_STANDBY);
        }

        // The function's `held` is also true if only the next owner has the key. This subquery uses
        // the statement's snapshot, so it sees the holders from before the call.
        let extra = match function {
            "hand_over" => format!(
                ", EXISTS (SELECT FROM unnest((SELECT holders FROM \"{schema}\".keys \
                 WHERE key BETWEEN $2 AND $2 ORDER BY key DESC LIMIT 1)) WHERE owner = $3) AS was_held"
            ),
            _ => String::new(),
        };

        format!(
            "SELECT f.*, {READ_ONLY}, {HAS_STANDBY}{extra} FROM \"{schema}\".{function}({arguments}) f"
        )
    }

    /// Runs a statement, repeating it while it is rolled back by the lock timeout. Other requests
    /// can take the connection in between.
    async fn run(
        &self,
        sql: &str,
        arguments: &[Argument<'_>],
        mut purpose: Purpose<'_>,
    ) -> Result<Vec<Row>> {
        loop {
            match self.run_once(sql, arguments, purpose).await {
                Err(error) if is_lock_timeout(&error) => purpose.is_blocked = true,
                rows => return rows,
            }
        }
    }

    /// Runs a statement on a borrowed connection.
    async fn run_once(
        &self,
        sql: &str,
        arguments: &[Argument<'_>],
        purpose: Purpose<'_>,
    ) -> Result<Vec<Row>> {
        let mut connection = self.lender.lend(purpose).await?;
        let rows = connection.connection()?.query(sql, arguments, self.prepares).await;

        // The first row may also report the server's state.
        let first = rows.as_ref().ok().and_then(|rows| rows.first());
        if first.is_some_and(|row| column(row, "read_only").unwrap_or(false)) {
            // The next connection may reach the primary.
            connection.close();
            return Err(read_only());
        }
        if let Some(Ok(has_standby)) = first.map(|row| column(row, "has_standby")) {
            self.has_standby.store(has_standby, Ordering::Relaxed);
        }

        if rows.as_ref().err().is_none_or(|error| !error.is_disconnected()) {
            connection.put_back();
        } else {
            connection.close();
            self.lender.suspect_idle();
        }
        rows
    }

    /// Occasionally sweeps before the first lock, because a short program exits before a sweep in
    /// the background can finish. Doing so every time would make each run scan the table.
    pub(crate) async fn sweep_at_start(&self) {
        if fastrand::u8(..SWEEP_AT_START_ODDS) == 0 {
            // A failure must not prevent connecting, and a sweep in the background reports it.
            let _ = tokio::time::timeout(SWEEP_AT_START_TIMEOUT, self.sweep()).await;
        }
    }

    /// Starts a sweep in the background, if one is due.
    pub(crate) fn sweep_if_due(self: &Arc<Self>) {
        if self.clock.begin_sweep() {
            let store = Arc::downgrade(self);
            tokio::spawn(async move {
                tokio::time::sleep(SWEEP_DELAY).await;
                let Some(store) = store.upgrade() else { return };

                // The timeout frees a silent connection. A disconnect is normal at shutdown.
                if let Ok(Err(error)) = tokio::time::timeout(SWEEP, store.sweep()).await
                    && !error.is_disconnected()
                {
                    tracing::warn!(%error, "failed to delete idle rows; retrying in five minutes");
                }
            });
        }
    }

    /// Deletes idle rows in batches, because requests for their keys block meanwhile.
    async fn sweep(&self) -> Result<()> {
        let keep = micros(self.idle_ttl);
        while column(&only_row(self.read("sweep", &[(&keep, Type::INT8)]).await?)?, "f")? {}
        Ok(())
    }
}

/// An estimate of the server's time, based on its last response.
struct ServerClock {
    start: Instant,
    /// The server's time at `start`, in microseconds.
    at_start: AtomicI64,
    /// The time of the last sweep, in microseconds after `start`.
    swept: AtomicI64,
}

impl ServerClock {
    /// Creates a clock that must be set before use.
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

    /// Returns whether a sweep is due, and if so restarts the interval.
    fn begin_sweep(&self) -> bool {
        let now = micros(self.start.elapsed());
        let last = self.swept.load(Ordering::Relaxed);
        let due = now - last >= micros(SWEEP);
        due && self.swept.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}

/// Converts to whole microseconds, the unit of all times in the database.
pub(crate) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
