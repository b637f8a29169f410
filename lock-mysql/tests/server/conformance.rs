//! The lock, client and slow-link suites, on MariaDB.

use lock_testkit::{client_conformance, conformance, slow_link_conformance};

conformance!(mariadb, || async {
    crate::subjects::subject(true).await.pin_skips(include_str!("../skips/mariadb.txt"))
});

client_conformance!(mariadb_clients, crate::subjects::client_subject(true));

slow_link_conformance!(mariadb_links, crate::subjects::client_subject(true));

slow_link_conformance!(mariadb_pool_links, crate::subjects::pool_subject(10));

slow_link_conformance!(mariadb_small_pool_links, crate::subjects::pool_subject(1));
