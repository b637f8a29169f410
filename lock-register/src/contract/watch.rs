//! The optional trait for registers that can report changes to a record.

use std::fmt;

use async_trait::async_trait;
use lock_core::Result;
use tokio::sync::watch;

/// Streams the changes of one record, which gives a provider
/// [`Capability::Hints`](lock_core::Capability::Hints) and spares its waiters from polling.
#[async_trait]
pub trait Watch<V>: Send + Sync {
    /// Sends the current state of a record to `changes`, and then every later one, until the store
    /// ends the watch.
    ///
    /// The provider keeps one watch for each key that has waiters. It polls until the first state
    /// arrives, and starts a new watch if this one ends or stays silent for 45 seconds. States may
    /// be skipped, but never the latest.
    ///
    /// # Errors
    ///
    /// Returns any error from the store. After [`Denied`](lock_core::ErrorKind::Denied), the
    /// provider polls for a minute before it tries again.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future must end the watch.
    async fn watch(&self, name: &str, changes: &Changes<V>) -> Result<()>;
}

/// A record's version and content, or `None` if it does not exist.
pub(crate) type State<V> = Option<(V, Vec<u8>)>;

/// The destination of a [`Watch`]. It keeps only the latest state, so sending never blocks.
pub struct Changes<V>(
    /// `None` while no watch is working.
    pub(crate) watch::Sender<Option<State<V>>>,
);

impl<V> Changes<V> {
    /// Reports the record's version and content, or `None` if it was deleted.
    pub fn send(&self, record: Option<(V, Vec<u8>)>) {
        self.0.send_replace(Some(record));
    }
}

impl<V> fmt::Debug for Changes<V> {
    /// Omits the record, which contains owner tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Changes")
    }
}
