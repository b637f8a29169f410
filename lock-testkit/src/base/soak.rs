//! Soak runs, which have the machine to themselves and therefore make no allowance for its load.

use std::time::Duration;

use lock_core::ClientBuilder;

/// Returns whether `LOCK_TESTKIT_SOAK` is set.
pub(crate) fn is_soak() -> bool {
    std::env::var_os("LOCK_TESTKIT_SOAK").is_some()
}

/// Gives a client a request timeout that allows for a busy machine, except in a soak run.
pub(crate) fn allow_for_load(builder: ClientBuilder, timeout: Duration) -> ClientBuilder {
    if is_soak() { builder } else { builder.request_timeout(timeout) }
}
