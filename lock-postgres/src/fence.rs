//! Fenced transactions, which reject writes from a stale holder.

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, FencingToken, Result};
use tokio_postgres::Transaction;
use tokio_postgres::types::Type;

use crate::error::translate;

/// The SQLSTATE of a stale token.
const STALE: &str = "LK002";

/// Whether a fenced transaction runs on behalf of a reader or a writer.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// Records a fencing token for a resource, or fails if a later holder has already recorded its own.
///
/// **`fence` does not check whether you still hold the lock.** An old holder can write until the
/// next holder calls `fence`. Call it first in the transaction, and read whatever the write depends
/// on after it.
///
/// The resource's row stays locked until the transaction ends, so no later holder can write in
/// between.
///
/// `resource` is a name of your choice for everything that the lock protects. For a
/// [semaphore](lock_core::LockClient::semaphore), use `key#seat`, with the
/// [seat](lock_core::Lease::seat), in every writer. The token may come from any store.
///
/// This uses the schema `locks` in the transaction's database, which
/// [`fence_sql`](crate::fence_sql) can create.
///
/// [`FencingGate`](lock_core::fencing::FencingGate) explains which tokens are stale. Unlike the
/// gate, this function does not compare owners, so an equal token is never stale.
///
/// # With another driver or schema
///
/// These statements do the same as `fence` and [`fence_reader`], so writers can mix the two forms.
/// Run one of them first in the transaction, with your own schema in place of `locks`. Pass the
/// token as a signed 64-bit integer, `i64::from(token)`.
///
/// ```sql
/// SELECT locks.fence($1, $2);        -- resource, token
/// SELECT locks.fence($1, $2, true);  -- for the holder of a shared lock
/// ```
///
/// A stale token raises an error with SQLSTATE `LK002`, which aborts the transaction.
///
/// # Errors
///
/// [`Lost`](ErrorKind::Lost) if the token is stale. After any error, the transaction can only be
/// rolled back.
///
/// # Cancel safety
///
/// Dropping the future leaves the transaction in an unknown state. Roll it back.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_postgres as postgres; }
/// # use lock_core::LockGuard;
/// # use lock_postgres::tokio_postgres::Client;
/// async fn pay(db: &mut Client, guard: &LockGuard) -> Result<(), Box<dyn std::error::Error>> {
///     let token = guard.fencing_token().ok_or("this store has no fencing")?;
///     let transaction = db.transaction().await?;
///     leasehold::postgres::fence(&transaction, "invoice/42", token).await?;
///     transaction.execute("UPDATE invoices SET paid = true WHERE id = 42", &[]).await?;
///     transaction.commit().await?;
///     Ok(())
/// }
/// ```
pub async fn fence(
    transaction: &Transaction<'_>,
    resource: &str,
    token: FencingToken,
) -> Result<()> {
    admit(transaction, resource, token, Access::Write).await
}

/// Like [`fence`], for the holder of a [shared lock](lock_core::Acquire::shared).
///
/// Readers do not make each other's tokens stale, but their transactions on one resource wait for
/// each other.
///
/// # Errors
///
/// The same as [`fence`].
///
/// # Cancel safety
///
/// The same as [`fence`].
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_postgres as postgres; }
/// # use lock_core::FencingToken;
/// # use lock_postgres::tokio_postgres::Transaction;
/// # async fn example(transaction: Transaction<'_>, token: FencingToken) -> lock_core::Result<()> {
/// leasehold::postgres::fence_reader(&transaction, "ledger", token).await?;
/// # Ok(())
/// # }
/// ```
pub async fn fence_reader(
    transaction: &Transaction<'_>,
    resource: &str,
    token: FencingToken,
) -> Result<()> {
    admit(transaction, resource, token, Access::Read).await
}

async fn admit(
    transaction: &Transaction<'_>,
    resource: &str,
    token: FencingToken,
    access: Access,
) -> Result<()> {
    let token = i64::from(token);
    let is_reader = access == Access::Read;
    let arguments =
        [(&resource as _, Type::TEXT), (&token as _, Type::INT8), (&is_reader as _, Type::BOOL)];
    let fenced = transaction.query_typed("SELECT locks.fence($1, $2, $3)", &arguments).await;

    fenced.map(drop).map_err(|error| match error.as_db_error() {
        Some(report) if report.code().code() == STALE => {
            Error::new(ErrorKind::Lost, report.message().to_owned())
                .with_effect(Effect::NotApplied)
                .with_source(error)
        }
        _ => translate(error),
    })
}
