//! One connection: its settings, and how statements and transactions run on it.

use std::borrow::Cow;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use lock_core::Result;
use lock_core::connection::Secrets;
use mysql_async::consts::StatusFlags;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Opts, Pool, Row, Value};
use tokio::task::unconstrained;

use crate::error::{
    is_broken, is_out_of_statements, login_panicked, read_only_error, translate_connecting,
};
use crate::statement::{IS_WRITABLE, Proof, Response, Statement};

/// The timeouts for row locks, and for table, metadata and backup locks. The server does not
/// notice that a waiting client has gone, so without them abandoned statements would pile up.
const LOCK_TIMEOUTS: [&str; 2] = ["innodb_lock_wait_timeout", "lock_wait_timeout"];

/// The timeouts that end the session, and so its transaction, if the client stalls between
/// requests, while sending one, or while receiving a response.
const STALL_TIMEOUTS: [&str; 3] = ["wait_timeout", "net_read_timeout", "net_write_timeout"];

/// The value of all these timeouts, which is the smallest that both servers accept.
pub(crate) const TIMEOUT_SECONDS: u32 = 1;

/// Spelled out because `completion_type` can change what a plain `COMMIT` does.
const COMMIT: &str = "COMMIT AND NO CHAIN NO RELEASE";

/// Returns a row whose second column is empty, `NO` or `DISABLED` if the server has no TLS. Each
/// server runs one of the comments, since MySQL 8.4 has no `have_ssl`.
const ASK_ABOUT_TLS: &str = "/*M! SELECT 'have_ssl', @@have_ssl */ \
    /*!80000 SHOW GLOBAL STATUS LIKE 'Ssl_server_not_after' */";

/// Configures a new connection. Returns the format of the binary log, and any answer about TLS.
async fn set_up(
    connection: &mut Conn,
    asks_about_tls: bool,
) -> mysql_async::Result<(Option<Value>, Option<String>)> {
    let timeouts = LOCK_TIMEOUTS.map(|name| format!("{name} = {TIMEOUT_SECONDS}")).join(", ");
    let mut sql = format!("SET SESSION autocommit = 1, {timeouts}; SELECT @@binlog_format");
    if asks_about_tls {
        sql = format!("{sql}; {ASK_ABOUT_TLS}");
    }

    let mut results = connection.query_iter(sql).await?;
    results.collect::<Row>().await?;
    let format = results.collect().await?.pop();
    // A server that only imitates MySQL may reject the question.
    let answer: Option<Row> = match results.collect().await {
        Err(mysql_async::Error::Server(_)) => None,
        rows => rows?.pop(),
    };
    results.drop_result().await?;
    Ok((format, answer.and_then(|row| row.get_opt(1)?.ok())))
}

/// An open connection.
pub(crate) struct Session {
    connection: Conn,
    /// Whether the connection belongs to the application's pool, so no setting may outlast a
    /// request.
    is_borrowed: bool,
    /// Whether writes may be replicated as SQL text. A read-only replica would then evaluate
    /// [`IS_WRITABLE`] itself and skip them, whereas user variables are replicated by value.
    may_log_statements: bool,
    /// `false` from the start of a request until the session is back in its initial state.
    is_clean: bool,
    /// The [frequent](Statement::frequent) statements, which stay prepared until the connection
    /// closes. Looking them up in the driver's cache would parse their SQL on every request.
    /// `None` marks one for which the server had no room.
    prepared: Vec<(Cow<'static, str>, Option<mysql_async::Statement>)>,
    /// Whether the link is fast enough to use them.
    pub(crate) may_prepare: bool,
    /// What a dedicated connection logged in with.
    pub(crate) secrets: Option<Secrets>,
    /// Whether the server has TLS, if it was asked and has said so.
    pub(crate) offers_tls: Option<bool>,
}

impl Session {
    /// Opens a dedicated connection, and sets it up with one request.
    pub(crate) async fn open(server: Opts, asks_about_tls: bool) -> Result<Self> {
        log_in(async {
            let mut connection = Conn::new(server).await?;
            let (format, answer) = match set_up(&mut connection, asks_about_tls).await {
                // A proxy may reject the whole request because of the question.
                Err(mysql_async::Error::Server(_)) if asks_about_tls => {
                    let asks_about_tls = false;
                    set_up(&mut connection, asks_about_tls).await?
                }
                settings => settings?,
            };
            let may_log_statements = format != Some("ROW".into()) && format != Some("MIXED".into());

            Ok(Self {
                connection,
                is_borrowed: false,
                may_log_statements,
                is_clean: true,
                prepared: Vec::new(),
                may_prepare: true,
                secrets: None,
                offers_tls: answer.map(|answer| !matches!(&*answer, "" | "NO" | "DISABLED")),
            })
        })
        .await
    }

    /// Borrows a connection from the application's pool.
    pub(crate) async fn borrow(pool: &Pool) -> Result<Self> {
        let connection = log_in(pool.get_conn()).await?;
        Ok(Self {
            connection,
            is_borrowed: true,
            may_log_statements: true,
            is_clean: true,
            prepared: Vec::new(),
            may_prepare: true,
            secrets: None,
            offers_tls: None,
        })
    }

    pub(crate) fn options(&self) -> &Opts {
        self.connection.opts()
    }

    pub(crate) fn is_borrowed(&self) -> bool {
        self.is_borrowed
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.is_clean
    }

    /// Returns whether the session is in autocommit mode with no open transaction, or `None` if the
    /// last statement failed and so reported no status.
    pub(crate) fn autocommits(&self) -> Option<bool> {
        self.connection.last_ok_packet().map(|packet| {
            let status = packet.status_flags();
            status.contains(StatusFlags::SERVER_STATUS_AUTOCOMMIT)
                && !status.contains(StatusFlags::SERVER_STATUS_IN_TRANS)
        })
    }

    /// Runs a statement in autocommit mode.
    pub(crate) async fn execute(&mut self, statement: Statement) -> mysql_async::Result<Response> {
        // The pool discards prepared statements whenever it resets a connection.
        if self.is_borrowed {
            let before = shorten(&LOCK_TIMEOUTS);
            let after = restore(&LOCK_TIMEOUTS);
            let response = self.script(&[&before], Some(&statement), &[], Some(&after)).await;
            return self.recover(response, &after).await;
        }

        self.is_clean = false;
        let response = match self.prepare(&statement).await {
            Ok(Some(prepared)) => self.execute_prepared(prepared, statement).await,
            Ok(None) => self.script(&[], Some(&statement), &[], None).await,
            Err(error) => Err(error),
        };
        self.is_clean = !response.as_ref().is_err_and(is_broken);
        response
    }

    /// Returns the prepared form of a statement, or `None` if it should be sent as text.
    async fn prepare(
        &mut self,
        Statement { sql, proof, is_frequent, .. }: &Statement,
    ) -> mysql_async::Result<Option<mysql_async::Statement>> {
        let has_condition = *proof == Proof::Condition;
        if !is_frequent || !self.may_prepare || (self.may_log_statements && has_condition) {
            return Ok(None);
        }
        if let Some((_, prepared)) = self.prepared.iter().find(|(known, _)| known == sql) {
            return Ok(prepared.clone());
        }

        let checked =
            if has_condition { format!("{sql} AND {IS_WRITABLE}") } else { sql.to_string() };
        let prepared = match self.connection.prep(checked).await {
            Err(error) if is_out_of_statements(&error) => None,
            prepared => Some(prepared?),
        };
        self.prepared.push((sql.clone(), prepared.clone()));
        Ok(prepared)
    }

    async fn execute_prepared(
        &mut self,
        prepared: mysql_async::Statement,
        Statement { parameters, proof, .. }: Statement,
    ) -> mysql_async::Result<Response> {
        let values: Vec<_> = parameters.into_iter().map(Value::from).collect();
        let rows = self.connection.exec(prepared, values).await?;
        check_writable(proof, Response { rows, affected: self.connection.affected_rows() })
    }

    /// Starts a transaction and runs its first statement, in one request.
    ///
    /// Until [`commit`](Self::commit), the server closes the connection if the client stalls.
    pub(crate) async fn begin(&mut self, first: &Statement) -> mysql_async::Result<Response> {
        let before = shorten(&self.transaction_timeouts());
        let response = self.script(&[&before, "START TRANSACTION"], Some(first), &[], None).await;
        self.recover(response, &restore(&self.transaction_timeouts())).await
    }

    /// Runs the transaction's last statement, if any, and commits, in one request.
    pub(crate) async fn commit(
        &mut self,
        last: Option<&Statement>,
    ) -> mysql_async::Result<Response> {
        let after = restore(&self.transaction_timeouts());
        let response = self.script(&[], last, &[COMMIT], Some(&after)).await;
        self.recover(response, &after).await
    }

    /// Runs a whole transaction in one request, and returns the response to its last statement.
    pub(crate) async fn transact(
        &mut self,
        first: &Statement,
        last: &Statement,
    ) -> mysql_async::Result<Response> {
        let before = shorten(&self.transaction_timeouts());
        let after = restore(&self.transaction_timeouts());
        let begin = [&before, "START TRANSACTION", &first.to_text()];
        let response = self.script(&begin, Some(last), &[COMMIT], Some(&after)).await;
        self.recover(response, &after).await
    }

    /// Makes the session clean again after a statement has failed. Closing it would give up a
    /// connection that a full server may not grant again.
    async fn recover(
        &mut self,
        response: mysql_async::Result<Response>,
        cleanup: &str,
    ) -> mysql_async::Result<Response> {
        if response.as_ref().is_err_and(|error| !is_broken(error)) {
            let rollback = ["ROLLBACK AND NO CHAIN NO RELEASE"];
            let _ = self.script(&rollback, None, &[], Some(cleanup)).await;
        }
        response
    }

    fn transaction_timeouts(&self) -> Vec<&'static str> {
        let locks: &[_] = if self.is_borrowed { &LOCK_TIMEOUTS } else { &[] };
        [&STALL_TIMEOUTS, locks].concat()
    }

    /// Sends several statements in one request, and returns the response to `main`.
    ///
    /// The session is clean afterwards only if `cleanup` ran. A failure of `cleanup` is not an
    /// error, because the other statements have taken effect by then.
    async fn script(
        &mut self,
        before: &[&str],
        main: Option<&Statement>,
        after: &[&str],
        cleanup: Option<&str>,
    ) -> mysql_async::Result<Response> {
        self.is_clean = false;
        let mut statements: Vec<String> = before.iter().map(|&sql| sql.to_owned()).collect();
        let mut main_index = None;
        if let Some(main) = main {
            let mut sql = main.to_text();
            if main.proof == Proof::Condition && self.may_log_statements {
                statements.push(format!("SET @lock_writable = {IS_WRITABLE}"));
                sql += " AND @lock_writable";
            } else if main.proof == Proof::Condition {
                sql = format!("{sql} AND {IS_WRITABLE}");
            }
            main_index = Some(statements.len());
            statements.push(sql);
        }
        statements.extend(after.iter().map(|&sql| sql.to_owned()));
        let required = statements.len();
        statements.extend(cleanup.map(str::to_owned));

        let mut results = self.connection.query_iter(statements.join("; ")).await?;
        let mut response = Response::default();
        for index in 0..required {
            // Collecting moves on to the next result, so the count has to be read first.
            let affected = results.affected_rows();
            let rows = results.collect().await?;
            if Some(index) == main_index {
                response = Response { rows, affected };
            }
        }
        let is_restored = results.drop_result().await.is_ok() && cleanup.is_some();
        let response = check_writable(main.map_or(Proof::None, |main| main.proof), response)?;
        self.is_clean = is_restored;
        Ok(response)
    }

    /// Closes the connection, even a borrowed one, without waiting for the server.
    ///
    /// A single poll normally sends `COM_QUIT`, which keeps an "aborted connection" warning out of
    /// the server's log. The driver would spawn a task for that, which never runs at process exit.
    pub(crate) fn close(self) {
        let _ = unconstrained(self.connection.disconnect()).now_or_never();
    }
}

/// Awaits a new connection. The driver panics on some logins, such as a password that is too long
/// for the server's RSA key, and the client cannot know in advance which method the server picks.
async fn log_in<T>(connecting: impl Future<Output = mysql_async::Result<T>>) -> Result<T> {
    let outcome = AssertUnwindSafe(connecting).catch_unwind().await;
    outcome.map_err(|panic| login_panicked(&*panic))?.map_err(translate_connecting)
}

/// Builds a statement that saves the session's timeouts and then shortens them.
fn shorten(timeouts: &[&str]) -> String {
    let assign =
        |name| format!("@lock_{name} = @@session.{name}, SESSION {name} = {TIMEOUT_SECONDS}");
    format!("SET {}", timeouts.iter().map(assign).collect::<Vec<_>>().join(", "))
}

/// Builds the statement that undoes [`shorten`].
fn restore(timeouts: &[&str]) -> String {
    let assign = |name| format!("SESSION {name} = @lock_{name}");
    format!("SET {}", timeouts.iter().map(assign).collect::<Vec<_>>().join(", "))
}

fn check_writable(proof: Proof, response: Response) -> mysql_async::Result<Response> {
    let is_unproven = |row: &Row| matches!(row.as_ref(0), None | Some(Value::NULL));
    let rows = &response.rows;
    if proof == Proof::FirstColumn && (rows.is_empty() || rows.iter().any(is_unproven)) {
        return Err(read_only_error());
    }
    Ok(response)
}
