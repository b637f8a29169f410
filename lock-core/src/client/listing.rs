//! What operators do: listing the keys that are held, and ending a grant in place of its holder.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use super::lock_client::LockClient;
use crate::backend::{Finding, Occupancy, Release};
use crate::engine::Engine;
use crate::error::{Error, Operation, Result};
use crate::value::{FencingToken, LockKey};

impl LockClient {
    /// Lists the keys that begin with `prefix` and are held, with their holders.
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
        let (next, seen) = (Next::First, HashSet::new());
        Listing { engine: Arc::clone(&self.engine), prefix: prefix.into(), next, seen }
    }

    /// Reports how the server of the store is set up, and what of that is wrong for locks.
    ///
    /// The list is empty for a store that does not know.
    ///
    /// # Errors
    ///
    /// Those of the store.
    pub async fn examine(&self) -> Result<Vec<Finding>> {
        self.engine.examine().await
    }

    /// Ends the grant of a key that has this fencing token, in place of its holder. Returns whether
    /// there was one.
    ///
    /// **The holder may still be at work.** It learns of its loss at its next renewal, or when its
    /// ttl ends. Until then, only the fencing token keeps its writes out.
    ///
    /// [`inspect`](Self::inspect) shows the token. If the key has passed on to another holder
    /// meanwhile, nothing happens.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the provider lacks
    /// [`Capability::Revoke`](crate::Capability::Revoke), and those of the store. After an error,
    /// the grant may have been ended. Calling it again is safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the grant may have been ended.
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

/// Lists the keys that are held, page by page. [`LockClient::list`] begins it.
///
/// A key that is held during the whole listing is listed once. One that is acquired or released
/// meanwhile may be missing.
#[must_use = "nothing is listed until `next_page` is called"]
pub struct Listing {
    engine: Arc<Engine>,
    prefix: String,
    next: Next,
    /// The keys of all pages before, because a store may list a key twice.
    seen: HashSet<LockKey>,
}

#[derive(Debug)]
enum Next {
    First,
    Page(String),
    None,
}

impl Listing {
    /// Returns the next keys, each with its holders, or `None` if there are no more. A page can be
    /// empty.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the provider lacks
    /// [`Capability::List`](crate::Capability::List), and those of the store. Calling it again
    /// after an error asks for the same page.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing. The next call asks for the same page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(LockKey, Occupancy)>>> {
        let page = match &self.next {
            Next::First => None,
            Next::Page(page) => Some(page.as_str()),
            Next::None => return Ok(None),
        };
        let mut found = self.engine.list(&self.prefix, page).await?;
        self.next = found.next.map_or(Next::None, Next::Page);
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
