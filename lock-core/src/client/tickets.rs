//! Passing a lock on to another process with a [`Ticket`].

use tracing::Instrument as _;

use super::guard::LockGuard;
use super::lock_client::LockClient;
use super::release_error::ReleaseError;
use crate::error::{Operation, Result};
use crate::holding::takeover;
use crate::value::Ticket;

impl LockGuard {
    /// Exchanges an exclusive lock for a [`Ticket`], with which one other holder can take it over.
    ///
    /// The key stays locked, but nothing renews it. The ticket lasts for this lock's
    /// [TTL](crate::Lease::ttl), so choose one that covers the time until a worker
    /// [redeems](LockClient::redeem) it, or call [`renew_to`](Self::renew_to) first. Leases of this
    /// guard stop being valid, as after a release.
    ///
    /// # Errors
    ///
    /// | kind | when | the lock |
    /// |---|---|---|
    /// | [`Unsupported`](crate::ErrorKind::Unsupported) | the store is etcd or a quorum, or another that does not implement the [`HandOver`](crate::backend::HandOver) trait | is still held, and [in the error](ReleaseError::into_guard) |
    /// | [`Invalid`](crate::ErrorKind::Invalid) | the lock is shared or a permit | the same |
    /// | [`Lost`](crate::ErrorKind::Lost) | the lock was lost, so another holder may have run concurrently, or it has reached its [`max_hold`](crate::Acquire::max_hold) | is gone |
    /// | any other | the store denied the request, or kept failing for the [configured time](crate::ClientBuilder::unavailable_after) | is released in the background |
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the lock is released in the background.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use std::time::Duration;
    ///
    /// async fn begin_export(locks: &leasehold::LockClient) -> leasehold::Result<String> {
    ///     let lock = locks.lock("export/7").ttl(Duration::from_mins(10));
    ///     let ticket = lock.try_acquire().await?.pass_on().await?;
    ///     Ok(ticket.expose()) // goes into the message for the worker
    /// }
    /// ```
    pub async fn pass_on(self) -> Result<Ticket, ReleaseError> {
        let hold = self.lease().hold;
        let explain = |error| hold.bound.explain(error, Operation::PassOn);
        let owner = match takeover::prepare_ticket(&hold) {
            Ok(owner) => owner,
            Err(error) => {
                return Err(ReleaseError { guard: Some(Box::new(self)), error: explain(error) });
            }
        };

        // Dropping `self` releases the lock if this fails.
        let passed = hold.pass_on(&owner).await;
        passed.map_err(|error| ReleaseError { guard: None, error: explain(error) })?;
        let claim = &owner.claim;
        Ok(Ticket { key: claim.key().clone(), owner: *claim.owner_token(), ttl: claim.ttl() })
    }
}

impl LockClient {
    /// Takes over the lock that a [`Ticket`] stands for, unless the ticket has been used.
    ///
    /// The caller becomes a new owner with a larger fencing token, and the key is not free in
    /// between (guarantee H1). The lease has the ticket's TTL and this client's
    /// [metadata](crate::ClientBuilder::metadata), and is renewed in the background.
    ///
    /// This client must use the same store and prefix as the one that made the ticket.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`Lost`](crate::ErrorKind::Lost) | the ticket has been used or has expired, and nothing was changed |
    /// | [`Unavailable`](crate::ErrorKind::Unavailable) | the store kept failing for the [configured time](crate::ClientBuilder::unavailable_after) |
    /// | [`Unsupported`](crate::ErrorKind::Unsupported) | the store has no tickets |
    ///
    /// **`Lost` does not mean that the work was done.** The first worker may still be running or
    /// have died, or there may have been none. If the work must happen, acquire the key in the
    /// usual way, and then check whether it is still needed.
    ///
    /// After `Unavailable`, you can try again with the same ticket. If a request may have reached
    /// the store, however, it is undone, which can use up the ticket and free the key. A Redis
    /// server that is out of memory does the same.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, any request in flight is undone in the same way.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// async fn export(locks: &leasehold::LockClient, message: &str) -> leasehold::Result<()> {
    ///     let guard = locks.redeem(&message.parse()?).await?;
    ///     guard.run(async |lease| println!("exporting {}", lease.key())).await
    /// }
    /// ```
    pub async fn redeem(&self, ticket: &Ticket) -> Result<LockGuard> {
        let key = ticket.key();
        let plan = self.lock(key.clone()).ttl(ticket.ttl()).plan()?;
        let span = tracing::debug_span!("redeem", %key, provider = %plan.provider());
        let redeemed = plan.redeem(ticket).instrument(span).await;
        redeemed.map_err(|error| self.engine.explain(error, Operation::Redeem, key))
    }
}
