//! The full conformance suite on a database file.

use lock_testkit::conformance;

conformance!(sqlite, || async {
    crate::support::subject(true).await.pin_skips(include_str!("../skips/sqlite.txt"))
});
