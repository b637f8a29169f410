//! The optional trait of stores that list the keys that are held.

use async_trait::async_trait;

use super::Occupancy;
use crate::error::Result;
use crate::value::LockKey;

/// Lists the keys that are held (law I2).
///
/// # Examples
///
/// ```
/// use lock_core::LockProvider;
/// use lock_core::backend::Claim;
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = lock_memory::MemoryProvider::new();
/// let claim = Claim::mint("invoice/42", Duration::from_secs(30))?;
/// let _ = provider.lock(claim).try_acquire().await?;
///
/// let page = provider.as_list().expect("this store can").list("invoice/", None).await?;
/// assert_eq!((page.held.len(), page.next), (1, None));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait List: Send + Sync {
    /// Returns some of the keys that begin with `prefix` and are held, with their holders.
    ///
    /// `page` is `None` at first, and then [`Page::next`] of the answer before.
    ///
    /// # For implementors
    ///
    /// * A key that is held during the whole listing is on one page at least. It may be on several, because core
    ///   removes the copies.
    /// * A page may be empty although more follow.
    /// * Look at a thousand keys per page, or so. Other clients must not wait for long, and core sets a time limit.
    /// * Leave out data of others. A lock of another library cannot be told apart from it.
    ///
    /// # Errors
    ///
    /// Those of the store. [`ErrorKind::Denied`](crate::ErrorKind::Denied) if this user may not
    /// list keys.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing but the answer.
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page>;
}

/// Answers [`List::list`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys, each with its holders.
    pub held: Vec<(LockKey, Occupancy)>,
    /// Says where the next page begins, in the words of the store. `None` on the last page.
    pub next: Option<String>,
}
