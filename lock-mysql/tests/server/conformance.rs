//! The conformance suite and the client suite, on MariaDB.

use lock_testkit::{client_conformance, conformance};

conformance!(mariadb, || async {
    crate::subjects::subject(false).await.pin_skips(include_str!("../skips/mariadb.txt"))
});

client_conformance!(mariadb_clients, crate::subjects::client_subject(false));
