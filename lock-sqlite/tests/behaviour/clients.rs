//! The client suite on a database file.

use lock_testkit::client_conformance;

client_conformance!(sqlite, crate::support::client_subject(true));
