//! The optional trait for listing held keys.

use async_trait::async_trait;

use super::Occupancy;
use crate::error::Result;
use crate::value::LockKey;

/// Lists held keys (guarantee I2).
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
/// let page = provider.as_list().expect("supported").list("invoice/", None).await?;
/// assert_eq!((page.held.len(), page.next), (1, None));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait List: Send + Sync {
    /// Returns one page of the held keys that start with `prefix`, along with their holders.
    ///
    /// `page` is `None` on the first call, and the previous response's [`Page::next`] after that.
    ///
    /// # For implementors
    ///
    /// * A key that is held throughout the listing must appear on at least one page. It may appear
    ///   on several, since the client removes duplicates.
    /// * A page may be empty even if more pages follow.
    /// * Scan roughly a thousand keys per page, so that other clients are not blocked for long and
    ///   the request finishes within its timeout.
    /// * Omit unrelated data. That includes other libraries' locks, which cannot be told apart from
    ///   it.
    /// * Skip a record that cannot be read, and log a warning.
    ///
    /// # Errors
    ///
    /// Returns any error from the store, including [`ErrorKind::Denied`](crate::ErrorKind::Denied)
    /// if the user lacks permission to list keys.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, since it only reads.
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page>;
}

/// The response to [`List::list`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys and their holders.
    pub held: Vec<(LockKey, Occupancy)>,
    /// A store-specific token for the next page, or `None` on the last page.
    pub next: Option<String>,
}
