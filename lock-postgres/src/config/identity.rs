//! Identifies the schema that a provider uses, so that a quorum never counts it twice.

use lock_core::backend::ProviderInfo;

use crate::config::{PostgresConfig, Source};

/// Adds the alias that is known without connecting.
pub(crate) fn with_alias(info: ProviderInfo, config: &PostgresConfig) -> ProviderInfo {
    match &config.source {
        Source::Server(server) => {
            let hosts = format!("{:?}", server.get_hosts());
            let address = (hosts, server.get_hostaddrs(), server.get_ports());
            // Poolers can choose the server by any of these.
            let login = (server.get_user(), server.get_password(), server.get_options());
            info.with_store_alias(("postgres", address, login, server.get_dbname(), &config.schema))
        }
        Source::Pool(pool) => {
            let pool = std::ptr::from_ref(pool.manager());
            info.with_store_alias(("postgres pool", pool, &config.schema))
        }
    }
}
