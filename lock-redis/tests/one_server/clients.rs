//! The client suite, including the recipes and processes that are killed and stopped.

use lock_testkit::client_conformance;

use crate::support::proxied::{connect, subject, url};

client_conformance!(
    redis,
    subject(async |[port]| connect(&url(port)).await)
        .url_with(lock_redis::factory(), |[one]| one.server.url())
        .pin_skips("a_blocked_key_delays_no_other_key")
);
