//! Writes that refuse a stale holder, inside a transaction of the application.

use lock_core::{Error, ErrorKind, FencingToken, Result};
use mysql_async::Transaction;
use mysql_async::prelude::Queryable;

use crate::error::translate;

const RECORD: &str = "
    INSERT INTO lock_resources (resource, writer, latest) VALUES (?, ?, ?)
    ON DUPLICATE KEY UPDATE writer = GREATEST(writer, VALUES(writer)), latest = GREATEST(latest, VALUES(latest))";
/// The length of the column.
const LONGEST: usize = 1024;
const READ: &str = "SELECT writer, latest FROM lock_resources WHERE resource = ? FOR UPDATE";

/// Fails if a later holder has already called this function for the resource. Otherwise records the
/// token.
///
/// **`fence` does not check whether you still hold the lock.** An old holder can write until the
/// next holder calls `fence`. Call it first in the transaction, and read whatever the write depends
/// on after it, with `FOR UPDATE`: other reads show what was there when the transaction first read.
///
/// The row of the resource stays locked until the transaction ends, so that no later holder can
/// write in between.
///
/// `resource` is a name of your choice for everything that the lock protects. For a
/// [semaphore](lock_core::LockClient::semaphore), append the [seat](lock_core::Lease::seat). The
/// token may come from any store.
///
/// # Errors
///
/// [`Lost`](ErrorKind::Lost) if the token is stale. After any error, roll the transaction back.
///
/// # Examples
///
/// ```no_run
/// # use lock_core::LockGuard;
/// # use lock_mysql::mysql_async::{Conn, TxOpts, prelude::Queryable};
/// async fn pay(db: &mut Conn, guard: &LockGuard) -> Result<(), Box<dyn std::error::Error>> {
///     let token = guard.fencing_token().ok_or("this store has no fencing")?;
///     let mut transaction = db.start_transaction(TxOpts::default()).await?;
///     lock_mysql::fence(&mut transaction, "invoice/42", token).await?;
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
    admit(transaction, resource, token, false).await
}

/// Does the same as [`fence`] for a reader, that is, the holder of a [shared
/// lock](lock_core::Acquire::shared).
///
/// Readers do not make each other's tokens stale, but their transactions on one resource wait for
/// each other.
///
/// # Errors
///
/// The same as [`fence`].
pub async fn fence_reader(
    transaction: &mut Transaction<'_>,
    resource: &str,
    token: FencingToken,
) -> Result<()> {
    admit(transaction, resource, token, true).await
}

async fn admit(
    transaction: &mut Transaction<'_>,
    resource: &str,
    token: FencingToken,
    reads: bool,
) -> Result<()> {
    if resource.len() > LONGEST {
        let message = format!(
            "the name of the resource has {} bytes; the limit is {LONGEST}",
            resource.len()
        );
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    let token = i64::from(token);
    let writer = if reads { 0 } else { token };
    transaction.exec_drop(RECORD, (resource, writer, token)).await.map_err(translate)?;
    let row = transaction.exec_first(READ, (resource,)).await.map_err(translate)?;
    let (writer, latest): (i64, i64) = row.ok_or_else(|| {
        Error::new(ErrorKind::Corrupt, "the row of the resource is gone; roll the transaction back")
    })?;
    if token >= if reads { writer } else { latest } {
        return Ok(());
    }
    let message =
        format!("a later holder has used `{resource}`, so the fencing token {token} is stale");
    Err(Error::new(ErrorKind::Lost, message))
}
