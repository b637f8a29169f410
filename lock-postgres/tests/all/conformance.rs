//! The conformance suite with every hook. `tests/behind_a_pooler.rs` runs it through PgBouncer.

use lock_testkit::conformance;

use crate::support::subject::with_every_hook;

conformance!(postgres_with_every_hook, || async {
    with_every_hook().await.pin_skips(include_str!("../skips/postgres.txt"))
});
