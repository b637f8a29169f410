//! Administrative operations: listing held keys, checking the server, and revoking grants.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use super::lock_client::LockClient;
use crate::backend::{Finding, Occupancy, Release};
use crate::engine::Engine;
use crate::error::{Error, Operation, Result};
use crate::value::{FencingToken, LockKey};

impl LockClient {
    /// Lists the held keys that start with `prefix`, along with their holders.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let _guard = locks.lock("invoice/42").metadata("billing@host-3").acquire().await?;
    ///
    /// let mut listing = locks.list("invoice/");
    /// while let Some(page) = listing.next_page().await? {
    ///     for (key, occupancy) in page {
    ///         println!("{key}: {:?}", occupancy.holder());
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list(&self, prefix: impl Into<String>) -> Listing {
        let next = NextPage::First;
        let seen = HashSet::new();
        Listing { engine: Arc::clone(&self.engine), prefix: prefix.into(), next, seen }
    }

    /// Reports on the configuration of the store's server, flagging anything unsafe for locks.
    ///
    /// Returns an empty list if the store has no such checks.
    ///
    /// # Errors
    ///
    /// Returns any error from the store. The checks take several requests, so they time out only
    /// after 15 times the [request timeout](crate::ClientBuilder::request_timeout).
    pub async fn examine(&self) -> Result<Vec<Finding>> {
        self.engine.examine().await
    }

    /// Forcibly releases the grant of `key` that has this fencing token. Returns whether there was
    /// such a grant.
    ///
    /// **The holder may still be running.** It finds out about the loss at its next renewal, or
    /// when its TTL expires. Until then, only fencing keeps its writes out.
    ///
    /// Use [`inspect`](Self::inspect) to find the token. If the key has since passed to another
    /// holder, nothing happens.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the provider lacks
    /// [`Capability::Revoke`](crate::Capability::Revoke), or any error from the store. The grant
    /// may have been revoked despite an error, and it is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the grant may or may not have been revoked.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let stuck = locks.lock("invoice/42").acquire().await?;
    ///
    /// let occupancy = locks.inspect("invoice/42").await?;
    /// let token = occupancy.holder().and_then(|holder| holder.fencing()).expect("the key is held");
    /// assert!(locks.revoke("invoice/42", token).await?);
    /// assert!(stuck.release().await.unwrap_err().is_lost());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn revoke<K>(&self, key: K, fencing: FencingToken) -> Result<bool>
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        let name = self.info().name_arc();
        let unkeyed = |error: Error| error.in_operation(Operation::Revoke, None, name);
        let key = key.try_into().map_err(|error| unkeyed(Error::from(error)))?;
        Ok(self.engine.revoke(&key, fencing).await? != Release::NotHeld)
    }
}

/// A paginated listing of held keys, created by [`LockClient::list`].
///
/// A key that is held for the whole duration of the listing appears exactly once. Keys that are
/// acquired or released in the meantime may be missing.
#[must_use = "nothing is listed until `next_page` is called"]
pub struct Listing {
    engine: Arc<Engine>,
    prefix: String,
    next: NextPage,
    /// The keys from all earlier pages, since a store may return a key twice.
    seen: HashSet<LockKey>,
}

#[derive(Debug)]
enum NextPage {
    First,
    Page(String),
    None,
}

impl Listing {
    /// Returns the next page of keys and their holders, or `None` at the end. A page may be empty.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the provider lacks
    /// [`Capability::List`](crate::Capability::List), or any error from the store. After an error,
    /// the next call requests the same page again.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The next call requests the same page again.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(LockKey, Occupancy)>>> {
        let page = match &self.next {
            NextPage::First => None,
            NextPage::Page(page) => Some(page.as_str()),
            NextPage::None => return Ok(None),
        };
        let mut found = self.engine.list(&self.prefix, page).await?;
        self.next = found.next.map_or(NextPage::None, NextPage::Page);
        found.held.retain(|(key, occupancy)| !occupancy.is_free() && self.seen.insert(key.clone()));
        Ok(Some(found.held))
    }
}

impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listing")
            .field("prefix", &self.prefix)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}
