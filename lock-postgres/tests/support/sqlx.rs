//! sqlx pools for the test servers, in a module for each version of sqlx.

macro_rules! pools {
    ($feature:literal, $module:ident) => {
        #[cfg(feature = $feature)]
        pub(crate) mod $module {
            use lock_postgres::tokio_postgres::Config;
            use lock_postgres::$module::sqlx_postgres::{
                PgConnectOptions, PgPool, PgPoolOptions, PgSslMode,
            };

            pub(crate) fn options(server: &Config) -> PgConnectOptions {
                PgConnectOptions::new_without_pgpass()
                    .ssl_mode(PgSslMode::Disable)
                    .host("127.0.0.1")
                    .port(server.get_ports()[0])
                    // PgBouncer rejects this startup parameter by default.
                    .extra_float_digits(None)
                    .username(server.get_user().unwrap())
                    .database(server.get_dbname().unwrap())
            }

            pub(crate) fn pool(server: &Config, size: u16) -> PgPool {
                PgPoolOptions::new().max_connections(size.into()).connect_lazy_with(options(server))
            }
        }
    };
}

pools!("sqlx08", sqlx08);
pools!("sqlx09", sqlx09);
