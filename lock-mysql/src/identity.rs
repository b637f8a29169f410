//! Describes a provider, and identifies its database so that a quorum never counts it twice.

use std::sync::Arc;

use lock_core::backend::ProviderInfo;
use mysql_async::Opts;

use crate::config::MysqlConfig;
use crate::connections::Connections;
use crate::statement::Statement;

/// Identifies a running server and its database, without needing any privilege.
///
/// No single value is enough: only MySQL has `server_uuid` (MariaDB skips that comment), and copies
/// of a data directory share it, while containers can share everything else in their settings. The
/// upper bits of `UUID_SHORT()` hold the server id and start time, and `UUID()` ends with a number
/// that each process draws at random, followed by the MAC address.
const SERVER: &str = "
    CONCAT_WS(' ', @@hostname, @@port, @@datadir, /*!80000 @@server_uuid, */
        UUID_SHORT() >> 24, RIGHT(UUID(), 17), DATABASE())";

/// Describes the provider, with what only the server knows. A proxy may reject the query, which must
/// not prevent connecting.
pub(crate) async fn identified(
    config: &MysqlConfig,
    connections: &Arc<Connections>,
) -> Option<ProviderInfo> {
    let query = Statement::new(format!("SELECT {SERVER}"), vec![]);
    let response = connections.execute(query).await.ok()?;
    let server: String = response.decode().ok()?.pop()?;
    Some(info(config, connections.server()).with_store_id(format!("mysql {server}")))
}

/// Describes the provider, with the alias that is known without connecting.
///
/// Reads are never declared current, because a client cannot see whether a proxy sends them to a
/// replica, or whether the server is one of several primaries.
pub(crate) fn info(config: &MysqlConfig, server: Option<&Opts>) -> ProviderInfo {
    let info = ProviderInfo::new("mysql").with_max_requests(config.connections);
    let Some(server) = server else { return info };
    let address = (server.ip_or_hostname(), server.tcp_port(), server.socket());
    // Proxies can choose the server by the user.
    info.with_store_alias(("mysql", address, server.user(), server.pass(), server.db_name()))
}
