//! Databases on the shared test server.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lock_harness::postgres::Server;
use lock_postgres::tokio_postgres::Config;

use super::{Admin as _, common_server, run};

/// An empty database for one test, on the common server.
pub(crate) struct Database {
    pub(crate) server: Arc<Server>,
    pub(crate) name: String,
}

impl Database {
    pub(crate) async fn create() -> Self {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let server = common_server();
        let name = format!("test_{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        server.run(&format!("CREATE DATABASE {name}")).await;
        Self { server, name }
    }

    /// Returns the superuser's configuration.
    pub(crate) fn config(&self) -> Config {
        let mut config = self.server.config();
        config.dbname(&self.name);
        config
    }

    /// Runs statements as the superuser.
    pub(crate) async fn run(&self, sql: &str) {
        run(&self.config(), sql).await;
    }
}

/// Returns the statements that grant a user the documented privileges.
pub(crate) fn privileges(name: &str, schema: &str) -> String {
    format!(
        "GRANT USAGE ON SCHEMA {schema} TO {name};
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {name};
         GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} TO {name}"
    )
}
