//! Fenced transactions, which reject writes from a stale holder.

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, FencingToken, Result};
use mysql_async::prelude::Queryable;
use mysql_async::{Row, Transaction};

use crate::error::{is_conflict, read_only_error, translate};
use crate::statement::{Parameter, Response, Statement};

/// The length of the `resource` column.
const MAX_RESOURCE_LEN: usize = 1024;

/// Raises the highest token of any writer, and the highest token overall.
///
/// The server does not replicate an update that changes nothing, so a cluster with several
/// primaries would miss the conflict between a repeated token and a newer one on another node. The
/// first of the two rows therefore maps `latest` to `-1 - latest`, and the second maps it back.
const RECORD: &str = "
    INSERT INTO lock_resources (resource, writer, latest) VALUES (?, 0, ?), (?, ?, ?)
    ON DUPLICATE KEY UPDATE writer = GREATEST(writer, VALUES(writer)),
        latest = IF(VALUES(latest) < 0, -1 - latest, GREATEST(-1 - latest, VALUES(latest)))";

/// Only `read_only` needs checking. The other read-only modes reject the write for every user.
const READ: &str = "
    SELECT writer, latest, CAST(@@read_only AS CHAR) IN ('0', 'OFF')
    FROM lock_resources WHERE resource = ?";

/// After a plain rollback, the caller's next statements would run in autocommit mode, unfenced.
const ABORT: &str = "ROLLBACK AND NO CHAIN NO RELEASE; START TRANSACTION READ ONLY";

/// Records a fencing token for a resource, or fails if a later holder has already done so.
///
/// **`fence` does not check that you still hold the lock.** An old holder can write until the next
/// holder calls `fence`. Call it first in the transaction, and then read anything your write
/// depends on with `FOR UPDATE`, since plain reads may see an older snapshot.
///
/// The resource's row stays locked until the transaction ends, so no later holder can write in
/// between.
///
/// `resource` is any name for the data that the lock protects. For a
/// [semaphore](lock_core::LockClient::semaphore), use `key#seat`, with the
/// [seat](lock_core::Lease::seat), in every writer. The token can come from any store.
///
/// # With another driver
///
/// These statements record a token in the same way as `fence`, so writers can mix the two forms.
/// Run them first in the transaction. `:token` is the token as a signed 64-bit integer,
/// `i64::from(token)`. `:writer` is the same number, or 0 for the holder of a shared lock.
///
/// ```sql
/// INSERT INTO lock_resources (resource, writer, latest)
/// VALUES (:resource, 0, -1 - :token), (:resource, :writer, :token)
/// ON DUPLICATE KEY UPDATE writer = GREATEST(writer, VALUES(writer)),
///     latest = IF(VALUES(latest) < 0, -1 - latest, GREATEST(-1 - latest, VALUES(latest)));
///
/// SELECT writer, latest, @@read_only FROM lock_resources WHERE resource = :resource FOR UPDATE;
/// ```
///
/// **You must check the result and roll back yourself.** A writer is stale if its token is below
/// `latest`, and a reader if its token is below `writer`. Also roll back if `@@read_only` is on,
/// because a demoted primary lacks the newest tokens.
///
/// The first of the two rows flips `latest` and the second restores it, so that the row is written
/// even for a repeated token. A cluster with several primaries needs that write to detect a
/// conflict.
///
/// # Errors
///
/// * [`Lost`](ErrorKind::Lost) if the token is stale.
/// * [`Unavailable`](ErrorKind::Unavailable) after a deadlock or a similar conflict. Retry the
///   whole transaction.
/// * [`Invalid`](ErrorKind::Invalid) if `resource` is longer than 1,024 bytes. Nothing is sent to
///   the server in this case.
///
/// After any error but `Invalid`, the transaction has been rolled back and replaced with a
/// read-only one. Further writes fail, and `commit` has nothing to commit.
///
/// # Cancel safety
///
/// Roll the transaction back if you drop the future, because the token has not been checked.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_mysql as mysql; }
/// # use lock_core::LockGuard;
/// # use lock_mysql::mysql_async::{Conn, TxOpts, prelude::Queryable};
/// async fn pay(db: &mut Conn, guard: &LockGuard) -> Result<(), Box<dyn std::error::Error>> {
///     let token = guard.fencing_token().ok_or("this store has no fencing tokens")?;
///     let mut transaction = db.start_transaction(TxOpts::default()).await?;
///     leasehold::mysql::fence(&mut transaction, "invoice/42", token).await?;
///     transaction.query_drop("UPDATE invoices SET paid = true WHERE id = 42").await?;
///     transaction.commit().await?;
///     Ok(())
/// }
/// ```
pub async fn fence(
    transaction: &mut Transaction<'_>,
    resource: &str,
    token: FencingToken,
) -> Result<()> {
    Fence { resource, token: token.into(), is_reader: false }.apply(transaction).await
}

/// Like [`fence`], for the holder of a [shared lock](lock_core::Acquire::shared).
///
/// Readers do not make each other's tokens stale, but their transactions on the same resource run
/// one at a time.
///
/// # Errors
///
/// The same as for [`fence`].
pub async fn fence_reader(
    transaction: &mut Transaction<'_>,
    resource: &str,
    token: FencingToken,
) -> Result<()> {
    Fence { resource, token: token.into(), is_reader: true }.apply(transaction).await
}

/// One call of [`fence`] or [`fence_reader`].
///
/// Its statements are sent as text. Prepared ones would leak on an application's connection that
/// has no statement cache.
struct Fence<'a> {
    resource: &'a str,
    token: i64,
    is_reader: bool,
}

impl Fence<'_> {
    async fn apply(&self, transaction: &mut Transaction<'_>) -> Result<()> {
        let length = self.resource.len();
        if length > MAX_RESOURCE_LEN {
            let message =
                format!("the resource name has {length} bytes; the limit is {MAX_RESOURCE_LEN}");
            return Err(Error::new(ErrorKind::Invalid, message));
        }

        let (rejection, had_conflict) = match self.record(transaction).await {
            Ok(rows) => match self.check(rows) {
                Ok(()) => return Ok(()),
                Err(error) => (error, false),
            },
            Err(error) if is_conflict(&error) => (translate(error), true),
            Err(error) => (translate(error), false),
        };

        // This fails only if the connection is gone, and then nothing can be committed either.
        let aborted = transaction.query_drop(ABORT).await;

        // With snapshot isolation, a later holder's token shows up as a conflict. The new
        // transaction can see it.
        if had_conflict
            && aborted.is_ok()
            && let Ok(rows) = transaction.query(self.read()).await
            && let Err(stale) = self.check(rows)
            && stale.is_lost()
        {
            return Err(stale);
        }
        Err(rejection)
    }

    /// Records the token, and returns the resource's row.
    async fn record(&self, transaction: &mut Transaction<'_>) -> mysql_async::Result<Vec<Row>> {
        let resource = Parameter::from(self.resource);
        let token = self.token;
        let writer = if self.is_reader { 0 } else { token };
        let [flipped, writer, token] = [-1 - token, writer, token].map(Parameter::Signed);
        let record =
            Statement::new(RECORD, vec![resource.clone(), flipped, resource, writer, token]);
        transaction.query_drop(record.to_text()).await?;
        transaction.query(self.read() + " FOR UPDATE").await
    }

    fn read(&self) -> String {
        Statement::new(READ, vec![self.resource.into()]).to_text()
    }

    fn check(&self, rows: Vec<Row>) -> Result<()> {
        let Self { resource, token, is_reader } = *self;
        let row = Response { rows, affected: 0 }.decode()?.pop();
        let (writer, latest, is_writable): (i64, i64, bool) = row.ok_or_else(|| {
            Error::new(ErrorKind::Corrupt, "the resource's row is missing from `lock_resources`")
        })?;
        if token < if is_reader { writer } else { latest } {
            let message =
                format!("fencing token {token} is stale: a later holder has used `{resource}`");
            return Err(Error::new(ErrorKind::Lost, message).with_effect(Effect::NotApplied));
        }
        // A demoted primary does not know the tokens that were recorded after the switchover.
        if is_writable { Ok(()) } else { Err(translate(read_only_error())) }
    }
}
