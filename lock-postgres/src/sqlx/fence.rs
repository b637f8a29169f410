//! Fenced sqlx transactions, which reject writes from a stale holder.

use lock_core::{Error, ErrorKind, FencingToken, Lease, Result};
use sqlx_core::executor::Executor as _;
use sqlx_postgres::{PgTransaction, Postgres};

use super::error::translate;
use super::{sqlx_core, sqlx_postgres};
use crate::fence::Access;

/// Records the lease's fencing token, or fails if a later holder has already recorded its own.
///
/// **`fence` does not check whether you still hold the lock.** An old holder can write until the
/// next holder calls `fence`. Call it first in the transaction, and only then read the data that
/// the write depends on. Other holders' calls wait until the transaction ends.
///
/// The lease may come from any store. The resource is named after its key, without the store's
/// prefix, and a permit appends `#` and its [seat](Lease::seat). Use [`fence_resource`] to choose
/// the name, and [`fence_reader`] for a shared lock.
///
/// This uses the schema `locks` in the transaction's database, which
/// [`fence_sql`](crate::fence_sql) can create. For another schema, run
/// `SELECT schema.fence(resource, token)`.
///
/// # Errors
///
/// [`Lost`](ErrorKind::Lost) if the token is stale. The server then aborts the transaction, so even
/// `commit` rolls it back. [`Unsupported`](ErrorKind::Unsupported) if the lease has no token.
///
/// # Cancel safety
///
/// Dropping the future leaves the transaction in an unknown state. Roll it back.
///
/// # Examples
///
/// See the [module documentation](super).
pub async fn fence(transaction: &mut PgTransaction<'_>, lease: &Lease) -> Result<()> {
    record(transaction, &resource(lease), token(lease)?, Access::Write).await
}

/// Like [`fence`], for the holder of a [shared lock](lock_core::Acquire::shared).
///
/// Readers do not make each other stale, but their transactions on one resource wait for each
/// other.
///
/// # Errors
///
/// The same as [`fence`].
pub async fn fence_reader(transaction: &mut PgTransaction<'_>, lease: &Lease) -> Result<()> {
    record(transaction, &resource(lease), token(lease)?, Access::Read).await
}

/// Like [`fence`], with an explicit resource name and token.
///
/// Use it if the token came from another process, or if unrelated locks have the same key. All
/// tokens for one resource must come from the same lock.
///
/// # Errors
///
/// [`Lost`](ErrorKind::Lost) if the token is stale, which aborts the transaction.
pub async fn fence_resource(
    transaction: &mut PgTransaction<'_>,
    resource: &str,
    token: FencingToken,
) -> Result<()> {
    record(transaction, resource, token, Access::Write).await
}

/// Permit holders work concurrently, so each seat is a separate resource.
fn resource(lease: &Lease) -> String {
    match lease.seat() {
        Some(seat) => format!("{}#{seat}", lease.key().as_str()),
        None => lease.key().as_str().to_owned(),
    }
}

fn token(lease: &Lease) -> Result<FencingToken> {
    let message = "the lease has no fencing token; use a store that issues them";
    lease.fencing_token().ok_or_else(|| Error::new(ErrorKind::Unsupported, message))
}

async fn record(
    transaction: &mut PgTransaction<'_>,
    resource: &str,
    token: FencingToken,
    access: Access,
) -> Result<()> {
    let is_reader = access == Access::Read;
    // Inside a transaction, an unnamed statement works behind any pooler.
    let query = sqlx_core::query::query::<Postgres>("SELECT locks.fence($1, $2, $3)");
    let query = query.persistent(false).bind(resource).bind(i64::from(token)).bind(is_reader);
    transaction.execute(query).await.map(drop).map_err(translate)
}
