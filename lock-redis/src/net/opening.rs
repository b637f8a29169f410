//! Lets concurrent requests share one new connection.

use std::sync::Arc;

use lock_core::__private::is_in_background;
use tokio::sync::Mutex;

/// The mutex that is held while connecting.
///
/// Renewals on the background runtime have their own, because the application's runtime may have
/// been blocked while it was connecting.
#[derive(Default)]
pub(super) struct Opening {
    application: Arc<Mutex<()>>,
    background: Arc<Mutex<()>>,
}

impl Opening {
    /// Returns the mutex for the current runtime.
    pub(super) fn mutex(&self) -> Arc<Mutex<()>> {
        Arc::clone(if is_in_background() { &self.background } else { &self.application })
    }
}
