//! sqlx pools for the test servers.

use lock_postgres::tokio_postgres::Config;
use sqlx_postgres::{PgConnectOptions, PgPool, PgPoolOptions, PgSslMode};

pub(crate) fn options(server: &Config) -> PgConnectOptions {
    let options = PgConnectOptions::new_without_pgpass().ssl_mode(PgSslMode::Disable);
    // PgBouncer rejects the startup parameter `extra_float_digits` by default.
    let options = options.host("127.0.0.1").port(server.get_ports()[0]).extra_float_digits(None);
    options.username(server.get_user().unwrap()).database(server.get_dbname().unwrap())
}

pub(crate) fn pool(server: &Config, size: u16) -> PgPool {
    PgPoolOptions::new().max_connections(size.into()).connect_lazy_with(options(server))
}
