//! `NOWAIT`, with which a waiter backs off in its client instead of lining up for a row.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::{is_lock_timeout, is_unknown_syntax};

/// Remembers whether the server, or a proxy in front of it, has rejected `NOWAIT`.
#[derive(Default)]
pub(crate) struct Nowait {
    is_unsupported: AtomicBool,
}

impl Nowait {
    pub(crate) fn is_unsupported(&self) -> bool {
        self.is_unsupported.load(Ordering::Relaxed)
    }

    /// Returns `true` if a statement with `NOWAIT` has failed because of that clause.
    pub(crate) fn is_refusal(&self, error: &mysql_async::Error) -> bool {
        let is_unknown = is_unknown_syntax(error);
        self.is_unsupported.fetch_or(is_unknown, Ordering::Relaxed);
        is_unknown || is_lock_timeout(error)
    }
}
